//! DYN.ADMIN BACKUP. Each request has a thread, and its reply goes back to the client's core.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use annulus_net::resp::{Protocol, writer};

use super::catalog::{Catalog, RunSummary};
use super::run::RunMode;
use super::store::{LONG_RETRY, SHORT_RETRY};
use super::{BackupError, contents, schedule};
use crate::commands::fields::Fields;
use crate::config::backup::Target;
use crate::node::shared::admin_request::{BackupAction, Fulfilled};
use crate::node::{Node, Phase};
use crate::peers::core_inbox::CoreEvent;

const REQUESTS_MAX: usize = 4;
/// An error names so many damaged objects.
const FAULTS_SHOWN: usize = 20;

fn error(text: &str) -> Fulfilled {
    let mut reply = Vec::new();
    writer::error(&mut reply, text);
    Fulfilled::Reply(reply)
}

/// Begins a request. The error is its reply.
pub(crate) fn begin(
    node: Arc<Node>,
    core: u16,
    token: u64,
    action: BackupAction,
    protocol: Protocol,
) -> Result<(), Fulfilled> {
    let serve = move |node: &Node| {
        let mut out = Vec::new();
        let result = answer(node, action, protocol, &mut out);
        result.map_or_else(|why| error(&format!("ERR {why}")), |()| Fulfilled::Reply(out))
    };
    let deliver = move |node: &Node, reply: Fulfilled| {
        let inbox = node.inboxes[usize::from(core)].get().expect("a core that serves has one");
        let send = || inbox.send(CoreEvent::Operated { token, result: Ok(reply.clone()) });
        while send().is_err() && node.phase() == Phase::Ready {
            std::thread::sleep(Duration::from_millis(10));
        }
    };
    spawn_request(node, serve, deliver).map_err(|text| error(&text))
}

/// Gives a client's request a thread, or returns the text of an error reply. The request counts against the limit while
/// `serve` runs, so that a client may send its next one as soon as `deliver` has answered it.
pub(super) fn spawn_request<T>(
    node: Arc<Node>,
    serve: impl FnOnce(&Node) -> T + Send + 'static,
    deliver: impl FnOnce(&Node, T) + Send + 'static,
) -> Result<(), String> {
    let more = |requests| (requests < REQUESTS_MAX).then_some(requests + 1);
    if node.backups.requests.try_update(Ordering::Relaxed, Ordering::Relaxed, more).is_err() {
        return Err("BUSY too many backup requests are in progress: try again".to_owned());
    }
    let of_thread = Arc::clone(&node);
    let run = move || {
        let result = serve(&of_thread);
        of_thread.backups.requests.fetch_sub(1, Ordering::Relaxed);
        deliver(&of_thread, result);
    };
    std::thread::Builder::new().name("backup".into()).spawn(run).map(drop).map_err(|why| {
        node.backups.requests.fetch_sub(1, Ordering::Relaxed);
        format!("ERR a thread cannot be started: {why}")
    })
}

fn answer(node: &Node, action: BackupAction, protocol: Protocol, out: &mut Vec<u8>) -> Result<(), BackupError> {
    let target = node.config.backup.target.as_ref().expect("the command has checked it");
    let mode = match action {
        BackupAction::Now => RunMode::Incremental,
        BackupAction::Full => RunMode::Full,
        BackupAction::Force => RunMode::Forced,
        BackupAction::List => return list(target, protocol, out),
        BackupAction::Verify => return verify(target, protocol, out),
    };
    row(&schedule::run(node, target, mode)?, protocol).write(out);
    Ok(())
}

fn row(summary: &RunSummary, protocol: Protocol) -> Fields {
    Fields::new(protocol)
        .text("run", summary.run)
        .text("began", summary.run.time())
        .number("seconds", summary.ended_ms.saturating_sub(summary.run.began_ms).div_ceil(1000))
        .number("keys", summary.keys)
        .number("bytes", summary.bytes)
        .number("new_bytes", summary.new_bytes)
        .number("unreadable_keys", summary.unreadable_keys)
        .flag("consistent", summary.cut_ms.is_some())
        .flag("delta", summary.base.is_some())
}

/// A run whose manifest is damaged has the field `error` instead of its figures.
pub(crate) fn list(target: &Target, protocol: Protocol, out: &mut Vec<u8>) -> Result<(), BackupError> {
    let (store, mut rows) = (super::open_store(target, SHORT_RETRY)?, Vec::new());
    let catalog = Catalog::list(&store)?;
    for &run in catalog.runs() {
        match catalog.summary(run) {
            Err(error @ BackupError::Damaged(..)) => {
                rows.push(Fields::new(protocol).text("run", run).text("began", run.time()).text("error", error));
            }
            summary => rows.push(row(&summary?, protocol)),
        }
    }
    writer::array_header(out, rows.len());
    rows.into_iter().for_each(|row| row.write(out));
    Ok(())
}

pub(crate) fn verify(target: &Target, protocol: Protocol, out: &mut Vec<u8>) -> Result<(), BackupError> {
    let store = super::open_store(target, LONG_RETRY)?;
    let verified = contents::verify(&store)?;
    if verified.runs == 0 {
        return Err(BackupError::Refused(format!("{target} has no backup")));
    }
    if let count @ 1.. = verified.damage.errors().len() {
        let shown: Vec<_> = verified.damage.errors().take(FAULTS_SHOWN).map(|error| error.to_string()).collect();
        let advice = match verified.fault_of_newest {
            Some(BackupError::Damaged(..)) => "`annulus admin backup now full` makes a backup that needs none of them",
            _ => "the newest run needs none of them",
        };
        let mut text = format!("damaged objects: {count}; {}; {advice}", shown.join("; "));
        let catalog = Catalog::list(&store)?;
        if let Some(newest) = catalog.runs().last()
            && let Some((_, Some(intact))) = catalog.find_damaged_delta(*newest)?
        {
            text += &format!("; the newest run that needs no damaged delta is {intact}");
        }
        return Err(BackupError::Refused(text));
    }
    verified.fault_of_newest.map_or(Ok(()), Err)?;
    Fields::new(protocol).number("runs", verified.runs as u64).number("keys_of_newest", verified.keys).write(out);
    Ok(())
}

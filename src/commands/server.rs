//! Server commands: CONFIG, TIME, ROLE, DBSIZE, FLUSHALL, FLUSHDB and SHUTDOWN.

pub mod cluster;
pub mod describe;
pub mod info;
pub mod latency;
pub(crate) mod monitor;
pub mod sentinel;
pub mod slowlog;

use annulus_cluster::control_plane::membership::SettingChange;
use annulus_engine::Disk;
use annulus_net::resp::writer;
use annulus_object::Database;

use super::Args;
use super::acl::user::DEFAULT;
use super::data::{self, Outcome};
use super::session::{Answer, CorePart, SessionCommand, ok, syntax_error};
use super::table::{self, Gather};
use crate::commands::glob;
use crate::config::EventClasses;
use crate::config::runtime::parameters;
use crate::node::shared::admin_request::{AdminMode, AdminRequest};
use crate::node::view::coverage::PartitionSet;

/// CONFIG GET matches each of its patterns with the name of each parameter.
const PATTERN_BYTES_MAX: usize = 16 << 10;

/// CONFIG GET.
pub fn config_get(context: &mut SessionCommand<'_>, args: Args<'_>) {
    let patterns: Vec<_> = args[2..].iter().map(|pattern| glob::simplified_ignoring_case(pattern)).collect();
    if patterns.iter().map(|pattern| pattern.len().max(1)).sum::<usize>() > PATTERN_BYTES_MAX {
        let error = format!("ERR CONFIG GET takes at most {PATTERN_BYTES_MAX} bytes of parameters");
        return writer::error(context.out, &error);
    }
    let matches = |name: &str| patterns.iter().any(|pattern| glob::matches_ignoring_case(pattern, name.as_bytes()));
    // The password gives all rights of `default`.
    let shows_password = context.client.restricted_user().is_none_or(|user| user.may_run_acl(b"setuser"));
    let is_shown = |name: &str| match name {
        "requirepass" if !shows_password => false,
        // It is stored, and so not known yet.
        EventClasses::SETTING if context.node.loading.is_some() => false,
        _ => matches(name),
    };
    let found = parameters::get(&context.node.config, context.runtime, is_shown);
    writer::map_header(context.out, context.client.protocol, found.len());
    for (name, value) in found {
        writer::bulk(context.out, name.as_bytes());
        writer::bulk(context.out, value.as_bytes());
    }
}

/// The parameters and values of CONFIG SET; `None` when one has no value.
fn pairs<'a>(args: Args<'a>) -> Option<Vec<(&'a [u8], &'a [u8])>> {
    let (pairs, rest) = args[2..].as_chunks::<2>();
    rest.is_empty().then(|| pairs.iter().map(|[name, value]| (*name, *value)).collect())
}

/// CONFIG SET: checked here, then applied on every core.
pub fn config_set(context: &mut SessionCommand<'_>, args: Args<'_>) -> Answer {
    let Some(pairs) = pairs(args) else {
        let row = table::resolve_full_name(b"config|set").expect("it has a row");
        table::wrong_arity(context.out, row);
        return Answer::Done;
    };
    let sets_password = pairs.iter().any(|(name, _)| name.eq_ignore_ascii_case(b"requirepass"));
    if sets_password && context.users.table().rules(DEFAULT).is_some() {
        return context.refuse(
            "ERR CONFIG SET failed (possibly related to argument 'requirepass') - ACL has changed the user default, which \
             now belongs to the cluster: use ACL SETUSER default resetpass >PASSWORD",
        );
    }
    let sets_events = pairs.iter().any(|(name, _)| name.eq_ignore_ascii_case(EventClasses::SETTING.as_bytes()));
    match parameters::set(&context.node.config, context.runtime, &pairs) {
        Ok(changed) if sets_events => set_event_classes(context, changed.event_classes),
        Ok(_) => Answer::EveryCore(Gather::AllOk),
        Err(text) => context.refuse(&text),
    }
}

/// Libraries set `notify-keyspace-events` through one node, so the membership map holds it.
fn set_event_classes(context: &mut SessionCommand<'_>, classes: EventClasses) -> Answer {
    let view = context.node.view.get();
    if classes.has(EventClasses::NEW) && !view.is_standalone() {
        return context.refuse(
            "ERR CONFIG SET failed (possibly related to argument 'notify-keyspace-events') - a cluster has no class \
             'n', because its SET does not read the key",
        );
    }
    // Without the setting in the map, older versions may still join.
    if classes == EventClasses::NONE && view.routes.event_classes().is_none() {
        return Answer::EveryCore(Gather::AllOk);
    }
    let manner = AdminMode::Configure(SettingChange::EventClasses(classes.0));
    Answer::Operate(AdminRequest { changes: Vec::new(), manner })
}

/// CONFIG SET on one core.
pub fn config_set_part<D: Disk>(part: &mut CorePart<'_, D>, args: Args<'_>) {
    let pairs = pairs(args).expect("checked before it was sent to the cores");
    match parameters::set(&part.node.config, part.runtime, &pairs) {
        Ok(changed) => {
            if changed.requirepass != part.runtime.requirepass {
                part.node.users.note_requirepass_change();
            }
            *part.runtime = changed;
            part.node.users.log().entries_max = part.runtime.acl_log_entries_max as usize;
            part.slowlog.set_entries_max(part.runtime.slowlog_entries_max as usize);
            ok(part.out);
        }
        Err(text) => writer::error(part.out, &text),
    }
}

/// CONFIG RESETSTAT on one core, which has just published its metrics. It resets INFO's statistics, but not the
/// exported counters.
pub fn reset_statistics_part<D: Disk>(part: &mut CorePart<'_, D>) {
    part.latency.reset();
    part.node.metrics.cores()[usize::from(part.core)].forget();
    ok(part.out);
}

/// TIME.
pub fn time(context: &mut SessionCommand<'_>) {
    write_time(context.out, context.now_ms);
}

/// ROLE. Clients of Redis Sentinel ask it before they trust the node that they were sent to.
pub fn role(context: &mut SessionCommand<'_>) {
    writer::array_header(context.out, 3);
    writer::bulk(context.out, b"master");
    writer::integer(context.out, 0);
    writer::array_header(context.out, 0);
}

/// The reply of TIME.
pub fn write_time(out: &mut Vec<u8>, now_ms: u64) {
    writer::array_header(out, 2);
    for number in [now_ms / 1000, now_ms % 1000 * 1000] {
        writer::bulk(out, number.to_string().as_bytes());
    }
}

/// DBSIZE on one core: counts the keys of the partitions that it lists.
pub(crate) fn count_listed_keys<D: Disk>(part: &mut CorePart<'_, D>, named: Option<&[u8]>) {
    let (engine, is_only) = (&part.engine, part.database == Database::ZERO && !part.engine.has_databases());
    let keys = match PartitionSet::of_part(named, part.coverage) {
        None if is_only => engine.keys(),
        None => engine.keys_of(part.database, |_| true),
        Some(listed) => engine.keys_of(part.database, |partition| listed.contains(partition)),
    };
    writer::integer(part.out, i64::try_from(keys).unwrap_or(i64::MAX));
}

/// DBSIZE on one core: counts the keys of the partitions that it covers.
pub fn count_keys_part<D: Disk>(part: &mut CorePart<'_, D>) {
    count_listed_keys(part, None);
}

/// Whether the options of FLUSHALL or FLUSHDB are valid. A flush takes no longer than a write, so ASYNC and SYNC are
/// the same.
pub fn may_flush_with(options: Args<'_>) -> bool {
    match options {
        [] => true,
        [how] => how.eq_ignore_ascii_case(b"ASYNC") || how.eq_ignore_ascii_case(b"SYNC"),
        _ => false,
    }
}

/// FLUSHALL on one core of a standalone node. In a cluster the control planes coordinate it.
pub fn flush_part<D: Disk>(part: &mut CorePart<'_, D>, args: Args<'_>) -> Outcome {
    if !may_flush_with(&args[1..]) {
        syntax_error(part.out);
        return Outcome::Done(None);
    }
    flush(part, ok)
}

/// FLUSHDB of database 0 on one core of a standalone node. Replies 0 after deleting everything, or 1 without deleting
/// anything if other databases may have keys here.
pub fn flush_alone_part<D: Disk>(part: &mut CorePart<'_, D>) -> Outcome {
    // A redo record that a failing core has left here may hold keys of any database. Its chunks are pinned.
    if part.engine.has_databases() || part.engine.has_redo() && part.engine.pinned_count() > 0 {
        writer::integer(part.out, 1);
        return Outcome::Done(None);
    }
    flush(part, |out| writer::integer(out, 0))
}

fn flush<D: Disk>(part: &mut CorePart<'_, D>, done: impl FnOnce(&mut Vec<u8>)) -> Outcome {
    if part.coverage.is_some() {
        writer::error(part.out, "BUSY another node has joined this one just now: try again");
        return Outcome::Done(None);
    }
    match part.engine.flush_all(part.now_ms) {
        Ok(written) => {
            done(part.out);
            Outcome::Done(written.after)
        }
        Err(refusal) => data::refused(part.out, &refusal),
    }
}

/// The action that SHUTDOWN requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shutdown {
    Stop,
    Abort,
}

/// Parses SHUTDOWN's options. Most have no effect, because acknowledged writes are always made durable before exit.
fn parse_shutdown(options: Args<'_>) -> Option<Shutdown> {
    let is = |option: &&[u8], name: &str| option.eq_ignore_ascii_case(name.as_bytes());
    let has = |name: &str| options.iter().any(|option| is(option, name));
    let known = ["SAVE", "NOSAVE", "NOW", "FORCE", "ABORT"];
    if !options.iter().all(|option| known.iter().any(|name| is(option, name))) || (has("SAVE") && has("NOSAVE")) {
        return None;
    }
    match (has("ABORT"), options.len()) {
        (false, _) => Some(Shutdown::Stop),
        (true, 1) => Some(Shutdown::Abort),
        (true, _) => None,
    }
}

/// SHUTDOWN.
pub fn shutdown(context: &mut SessionCommand<'_>, args: Args<'_>) -> Answer {
    match parse_shutdown(&args[1..]) {
        Some(Shutdown::Stop) => return Answer::Shutdown,
        Some(Shutdown::Abort) => writer::error(context.out, "ERR No shutdown in progress."),
        None => syntax_error(context.out),
    }
    Answer::Done
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_of_shutdown() {
        let parse = |text: &str| {
            let args: Vec<&[u8]> = text.split_ascii_whitespace().map(str::as_bytes).collect();
            parse_shutdown(&args)
        };
        for good in ["", "nosave", "SAVE NOW FORCE", "NOW"] {
            assert_eq!(parse(good), Some(Shutdown::Stop), "{good}");
        }
        assert_eq!(parse("abort"), Some(Shutdown::Abort));
        for bad in ["SAVE NOSAVE", "ABORT NOW", "LATER"] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn pairs_of_config_set() {
        let args: [&[u8]; 4] = [b"CONFIG", b"SET", b"timeout", b"5"];
        assert_eq!(pairs(&args), Some(vec![(&b"timeout"[..], &b"5"[..])]));
        assert_eq!(pairs(&args[..3]), None);
    }
}

//! CLIENT TRACKING, CACHING, GETREDIR and TRACKINGINFO: a connection's settings for client-side caching.
//! `shard/tracking.rs` describes how its invalidations come about.

use std::collections::BTreeSet;
use std::sync::Arc;

use annulus_cluster::base::feature::Feature;
use annulus_cluster::placement::route::Routes;
use annulus_net::resp::writer;

use crate::commands::call::{NOT_AN_INTEGER, SYNTAX_ERROR};
use crate::commands::client_state::ClientState;
use crate::commands::consistency::ClientOptions;
use crate::commands::data::parse_integer;
use crate::commands::session::{SessionCommand, ok};
use crate::commands::table::refusals::OLD_TRACKING;
use crate::commands::table::{self, Command};
use crate::commands::{Args, transactions};
use crate::node::Node;
use crate::node::shared::tracking::{ClientRef, NodeTracking};

const CLIENT_PREFIXES_MAX: usize = 1024;
const PREFIX_BYTES_MAX: usize = 4096;
/// The memory for the prefixes of all clients of a node, and that of one beside its bytes.
const NODE_PREFIX_BYTES_MAX: usize = 8 << 20;
pub(crate) const PREFIX_OVERHEAD_BYTES: usize = 64;

pub(crate) type Prefixes = BTreeSet<Box<[u8]>>;

/// The tracking options that travel with a command to its key's core, and the client's core. Zero if none applies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct TrackingTag(pub(crate) u16);

impl TrackingTag {
    const READS: u16 = 1 << 14;
    const NOLOOP: u16 = 1 << 15;

    #[inline(always)]
    pub(crate) fn is_set(self) -> bool {
        self.0 != 0
    }

    pub(crate) fn is_noloop(self) -> bool {
        self.0 & Self::NOLOOP != 0
    }
}

impl ClientOptions {
    /// The client, if the keys that this command reads are tracked for it.
    #[inline]
    pub(crate) fn tracked_reader(self) -> Option<ClientRef> {
        let core = self.tracking.0 % TrackingTag::READS;
        (self.tracking.0 & TrackingTag::READS != 0).then_some(ClientRef { id: self.client, core })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    AllReads,
    OptIn,
    OptOut,
    Broadcast,
}

/// The settings of a connection that has tracking on.
#[derive(Debug)]
pub(crate) struct TrackingState {
    node: Arc<NodeTracking>,
    core: u16,
    mode: Mode,
    is_noloop: bool,
    /// CLIENT CACHING has made the next command an exception to the mode.
    has_exception: bool,
    pub(crate) redirect: Option<ClientRef>,
    pub(crate) is_redirect_broken: bool,
    pub(crate) prefixes: Prefixes,
    /// The client's count of commands, and the steady time in microseconds, when all its keys were last invalidated.
    pub(crate) last_flush: Option<(u64, u64)>,
}

fn memory_of<'a>(prefixes: impl IntoIterator<Item = &'a [u8]>) -> usize {
    prefixes.into_iter().map(|prefix| prefix.len() + PREFIX_OVERHEAD_BYTES).sum()
}

impl TrackingState {
    pub(crate) fn is_broadcast(&self) -> bool {
        self.mode == Mode::Broadcast
    }

    fn prefix_bytes(&self) -> usize {
        memory_of(self.prefixes.iter().map(|prefix| &**prefix))
    }

    fn tag(&self) -> TrackingTag {
        let tracks_reads = match self.mode {
            Mode::AllReads => true,
            Mode::OptIn => self.has_exception,
            Mode::OptOut => !self.has_exception,
            Mode::Broadcast => false,
        };
        let reads = if tracks_reads { TrackingTag::READS | self.core } else { 0 };
        TrackingTag(reads | if self.is_noloop { TrackingTag::NOLOOP } else { 0 })
    }
}

impl Drop for TrackingState {
    fn drop(&mut self) {
        self.node.clients.change_share(1, 0);
        self.node.prefix_bytes.change_share(self.prefix_bytes(), 0);
    }
}

impl ClientState {
    pub(crate) fn stop_tracking(&mut self) {
        self.tracking = None;
        self.tracking_tag = TrackingTag::default();
    }

    pub(crate) fn tracked_prefixes(&self) -> Prefixes {
        self.tracking.as_ref().map(|tracking| tracking.prefixes.clone()).unwrap_or_default()
    }

    /// The reply to CLIENT GETREDIR.
    pub(crate) fn redirect_id(&self) -> i64 {
        self.tracking.as_ref().map_or(-1, |tracking| tracking.redirect.map_or(0, |target| target.id.cast_signed()))
    }

    /// Ends the effect of CLIENT CACHING.
    pub(crate) fn reset_caching(&mut self) {
        if let Some(tracking) = &mut self.tracking {
            tracking.has_exception = false;
            self.tracking_tag = tracking.tag();
        }
    }

    /// CLIENT CACHING outlasts other CLIENT commands, and covers a whole transaction. A queued one would run only after the
    /// transaction's reads, so it opts them in here.
    #[cold]
    pub(super) fn end_tracked_command(&mut self) {
        let is_queued = transactions::open(self).is_some();
        let is_client_command = self.last_served.is_some() && self.last_command.starts_with("client|");
        let Some(tracking) = self.tracking.as_mut().filter(|_| is_queued || is_client_command) else {
            return self.reset_caching();
        };
        tracking.has_exception |=
            is_queued && tracking.mode == Mode::OptIn && self.last_served == Some(Command::ClientCaching);
        self.tracking_tag = tracking.tag();
    }
}

/// The options of CLIENT TRACKING.
#[derive(Default)]
struct Options<'a> {
    modes: Vec<Mode>,
    is_noloop: bool,
    redirect: Option<ClientRef>,
    prefixes: Vec<&'a [u8]>,
}

impl<'a> Options<'a> {
    fn parse(node: &Node, args: Args<'a>) -> Result<Self, &'static str> {
        let (mut options, mut args) = (Self::default(), args.iter().copied());
        while let Some(option) = args.next() {
            match option.to_ascii_uppercase().as_slice() {
                b"BCAST" => options.modes.push(Mode::Broadcast),
                b"OPTIN" => options.modes.push(Mode::OptIn),
                b"OPTOUT" => options.modes.push(Mode::OptOut),
                b"NOLOOP" => options.is_noloop = true,
                b"PREFIX" => options.prefixes.push(args.next().ok_or(SYNTAX_ERROR)?),
                b"REDIRECT" => {
                    let id = args.next().ok_or(SYNTAX_ERROR)?;
                    if options.redirect.is_some() {
                        return Err("ERR A client can only redirect to a single other client");
                    }
                    let target = node.tracking.find_client(parse_integer(id).ok_or(NOT_AN_INTEGER)?.cast_unsigned());
                    options.redirect = Some(target.ok_or("ERR The client ID you want redirect to does not exist")?);
                }
                _ => return Err(SYNTAX_ERROR),
            }
        }
        Ok(options)
    }

    fn mode(&self, before: Option<Mode>) -> Result<Mode, String> {
        let is_broadcast = self.modes.contains(&Mode::Broadcast);
        let mode = self.modes.first().copied().unwrap_or(Mode::AllReads);
        let is_ambiguous = self.modes.iter().any(|other| *other != mode);
        let switch = |what: &str| {
            format!(
                "ERR {what} before disabling tracking for this client, and then re-enabling it with a \
                 different mode."
            )
        };
        match (before, mode) {
            _ if !is_broadcast && !self.prefixes.is_empty() => {
                Err("ERR PREFIX option requires BCAST mode to be enabled".to_owned())
            }
            (Some(before), _) if (before == Mode::Broadcast) != is_broadcast => {
                Err(switch("You can't switch BCAST mode on/off"))
            }
            _ if is_ambiguous && is_broadcast => Err("ERR OPTIN and OPTOUT are not compatible with BCAST".to_owned()),
            _ if is_ambiguous => Err("ERR You can't specify both OPTIN mode and OPTOUT mode".to_owned()),
            (Some(Mode::OptIn), Mode::OptOut) | (Some(Mode::OptOut), Mode::OptIn) => {
                Err(switch("You can't switch OPTIN/OPTOUT mode"))
            }
            _ => Ok(mode),
        }
    }

    fn check_prefixes(&self, node: &Node, existing: &Prefixes) -> Result<(), String> {
        if existing.len() + self.prefixes.len() > CLIENT_PREFIXES_MAX
            || self.prefixes.iter().any(|prefix| prefix.len() > PREFIX_BYTES_MAX)
        {
            return Err(format!(
                "ERR a client tracks at most {CLIENT_PREFIXES_MAX} prefixes of at most {PREFIX_BYTES_MAX} bytes"
            ));
        }
        let added_bytes = memory_of(self.prefixes.iter().copied());
        if added_bytes > NODE_PREFIX_BYTES_MAX.saturating_sub(node.tracking.prefix_bytes.get()) {
            let most = NODE_PREFIX_BYTES_MAX >> 20;
            return Err(format!("ERR the prefixes of this node's clients would exceed {most} MiB: track fewer ones"));
        }
        for (at, prefix) in self.prefixes.iter().enumerate() {
            let existing = existing.iter().map(|other| ("an existing", &**other));
            let mut others = existing.chain(self.prefixes[at + 1..].iter().map(|other| ("another provided", *other)));
            if let Some((kind, other)) =
                others.find(|(_, other)| other.starts_with(prefix) || prefix.starts_with(other))
            {
                let [prefix, other] = [*prefix, other].map(String::from_utf8_lossy);
                return Err(format!(
                    "ERR Prefix '{prefix}' overlaps with {kind} prefix '{other}'. Prefixes for a single client must not overlap."
                ));
            }
        }
        Ok(())
    }
}

/// CLIENT TRACKING.
pub(crate) fn switch(context: &mut SessionCommand<'_>, args: Args<'_>) {
    let view = context.node.view.get();
    let result = match (Options::parse(context.node, &args[3..]), args[2].to_ascii_uppercase().as_slice()) {
        (Err(text), _) => Err(text.to_owned()),
        (Ok(options), b"ON") if view.is_standalone() || view.routes.supports(Feature::Tracking) => {
            enable(context, &options)
        }
        (Ok(_), b"ON") => return table::refuse(context.out, "CLIENT TRACKING", &OLD_TRACKING),
        (Ok(_), b"OFF") => {
            context.client.stop_tracking();
            Ok(())
        }
        (Ok(_), _) => Err(SYNTAX_ERROR.to_owned()),
    };
    match result {
        Ok(()) => ok(context.out),
        Err(text) => writer::error(context.out, &text),
    }
}

fn enable(context: &mut SessionCommand<'_>, options: &Options<'_>) -> Result<(), String> {
    let mode = options.mode(context.client.tracking.as_ref().map(|tracking| tracking.mode))?;
    let mut prefixes = context.client.tracked_prefixes();
    options.check_prefixes(context.node, &prefixes)?;
    prefixes.extend(options.prefixes.iter().copied().map(Box::from));
    if mode == Mode::Broadcast && options.prefixes.is_empty() {
        prefixes.insert(Box::default());
    }
    let tracking = TrackingState {
        node: Arc::clone(&context.node.tracking),
        core: context.core,
        mode,
        is_noloop: options.is_noloop,
        has_exception: false,
        redirect: options.redirect,
        is_redirect_broken: false,
        prefixes,
        last_flush: None,
    };
    // Counted before the old state is dropped: the cores clear their tables while no client has tracking on.
    tracking.node.clients.change_share(0, 1);
    tracking.node.prefix_bytes.change_share(0, tracking.prefix_bytes());
    context.client.tracking = Some(Box::new(tracking));
    Ok(())
}

/// CLIENT CACHING.
pub(crate) fn caching(context: &mut SessionCommand<'_>, args: Args<'_>) {
    let Some(tracking) = &mut context.client.tracking else {
        let text = "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled";
        return writer::error(context.out, text);
    };
    let text = match (args[2].to_ascii_uppercase().as_slice(), tracking.mode) {
        (b"YES", Mode::OptIn) | (b"NO", Mode::OptOut) => {
            tracking.has_exception = true;
            return ok(context.out);
        }
        (b"YES", _) => "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
        (b"NO", _) => "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
        _ => SYNTAX_ERROR,
    };
    writer::error(context.out, text);
}

/// CLIENT TRACKINGINFO.
pub(crate) fn info(context: &mut SessionCommand<'_>) {
    let (client, out) = (&*context.client, &mut *context.out);
    let flags = client.tracking.as_ref().map_or(vec!["off"], |tracking| {
        let marks = [
            (true, "on"),
            (tracking.mode == Mode::Broadcast, "bcast"),
            (tracking.mode == Mode::OptIn, "optin"),
            (tracking.mode == Mode::OptOut, "optout"),
            (tracking.has_exception, if tracking.mode == Mode::OptIn { "caching-yes" } else { "caching-no" }),
            (tracking.is_noloop, "noloop"),
            (tracking.is_redirect_broken, "broken_redirect"),
        ];
        marks.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect()
    });
    writer::map_header(out, client.protocol, 3);
    writer::bulk(out, b"flags");
    writer::set_header(out, client.protocol, flags.len());
    for flag in flags {
        writer::bulk(out, flag.as_bytes());
    }
    writer::bulk(out, b"redirect");
    writer::integer(out, client.redirect_id());
    let prefixes = client.tracked_prefixes();
    writer::bulk(out, b"prefixes");
    writer::array_header(out, prefixes.len());
    for prefix in prefixes {
        writer::bulk(out, &prefix);
    }
}

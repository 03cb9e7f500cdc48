//! A selector: a set of commands, keys and channels. A command is allowed if one selector allows all that it needs.
//!
//! Of the rules about commands, the last one that matches decides. Redis applies them in order to a bitmap, with the same
//! result.

use annulus_object::Database;

use super::foreign;
use super::pattern::{KeyPattern, Permissions, behind_prefix, head};
use super::user::{Denial, RuleError, Source};
use crate::commands::table::{self, Command, Route, Row, category, flag};
use crate::commands::{Args, glob, range};
use crate::node::shared::users::DenialReason;
use crate::node::telemetry::latency::COMMANDS_MAX;

/// The commands that a rule is about.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Target {
    Category(u32),
    /// A command with its subcommands, or one subcommand.
    Command(&'static str),
    /// A command with this first argument, such as `select|0`.
    FirstArgument(&'static str, Vec<u8>),
    /// A name that only a newer version knows, or Redis or Valkey.
    Unknown,
}

/// `+name`, `-name`, `+@category` or `-@category`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct CommandRule {
    allows: bool,
    /// In lower case, without the sign.
    name: Vec<u8>,
    target: Target,
}

/// The default allows nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Selector {
    /// The rules begin with `+@all`, not `-@all`.
    all_commands: bool,
    commands: Vec<CommandRule>,
    /// A bit for each [`Row::number`] that is allowed whatever its arguments, after [`Selector::compile`].
    allowed: [u64; COMMANDS_MAX.div_ceil(64)],
    all_keys: bool,
    keys: Vec<KeyPattern>,
    all_channels: bool,
    channels: Vec<Vec<u8>>,
}

/// The bit of a category, by its name in any case.
pub(super) fn category_named(name: &[u8]) -> Option<u32> {
    category::NAMES.iter().position(|known| known.as_bytes().eq_ignore_ascii_case(name)).map(|bit| 1 << bit)
}

/// Whether a name or pattern would not stay one word in ACL LIST.
pub(super) fn has_spaces(text: &[u8]) -> bool {
    text.iter().any(|byte| matches!(byte, 0 | b' ' | b'\t'..=b'\r'))
}

impl Target {
    fn parse(name: &[u8], allows: bool) -> Result<Self, RuleError> {
        if let Some(category) = name.strip_prefix(b"@") {
            return category_named(category).map(Self::Category).ok_or(RuleError::UnknownName);
        }
        if let Some(row) = table::resolve_full_name(name) {
            return Ok(Self::Command(row.name));
        }
        let bar = name.iter().rposition(|byte| *byte == b'|').filter(|_| allows).ok_or(RuleError::UnknownName)?;
        let (row, argument) = (table::resolve_full_name(&name[..bar]).ok_or(RuleError::UnknownName)?, &name[bar + 1..]);
        match row.name.contains('|') {
            true => Err(RuleError::ArgumentOfSubcommand),
            false if argument.is_empty() || has_spaces(argument) => Err(RuleError::Syntax),
            false if !row.subcommands.is_empty() => Err(RuleError::UnknownName),
            false => Ok(Self::FirstArgument(row.name, argument.to_vec())),
        }
    }

    /// `container` is the row itself unless it is a subcommand.
    fn matches(&self, row: &Row, container: &Row, args: Args<'_>) -> bool {
        match self {
            Self::Category(category) => (row.categories() | container.categories()) & category != 0,
            Self::Command(name) => *name == row.name || *name == container.name,
            Self::FirstArgument(name, argument) => {
                *name == row.name && args.get(1).is_some_and(|first| first.eq_ignore_ascii_case(argument))
            }
            Self::Unknown => false,
        }
    }
}

impl Selector {
    /// Applies one rule.
    pub(super) fn apply(&mut self, rule: &[u8], source: Source) -> Result<(), RuleError> {
        match (rule.to_ascii_lowercase().as_slice(), rule) {
            (b"allkeys" | b"~*", _) => (self.all_keys, self.keys) = (true, Vec::new()),
            (b"resetkeys", _) => (self.all_keys, self.keys) = (false, Vec::new()),
            (b"allchannels" | b"&*", _) => (self.all_channels, self.channels) = (true, Vec::new()),
            (b"resetchannels", _) => (self.all_channels, self.channels) = (false, Vec::new()),
            (b"allcommands" | b"+@all", _) => (self.all_commands, self.commands) = (true, Vec::new()),
            (b"nocommands" | b"-@all", _) => (self.all_commands, self.commands) = (false, Vec::new()),
            // Valkey writes it for every user.
            (b"alldbs", _) => {}
            (b"resetdbs" | [b'd', b'b', b'=', ..], _) => return Err(RuleError::Databases),
            (_, [b'~' | b'%', ..]) => self.add_key_pattern(rule)?,
            (_, [b'&', ..]) if self.all_channels => return Err(RuleError::AfterAllChannels),
            (_, [b'&', glob @ ..]) if !has_spaces(glob) => {
                self.channels.extend((!self.channels.iter().any(|known| known == glob)).then(|| glob.to_vec()));
            }
            ([sign @ (b'+' | b'-'), name @ ..], _) => {
                let target = match Target::parse(name, *sign == b'+') {
                    Err(RuleError::UnknownName) if source == Source::Stored || foreign::is_known(name) => {
                        Target::Unknown
                    }
                    target => target?,
                };
                let is_overridden = |earlier: &[u8]| matches!(earlier.strip_prefix(name), Some([] | [b'|', ..]));
                let is_command = !matches!(target, Target::FirstArgument(..));
                self.commands.retain(|earlier| earlier.name != name && !(is_command && is_overridden(&earlier.name)));
                self.commands.push(CommandRule { allows: *sign == b'+', name: name.to_vec(), target });
            }
            _ => return Err(RuleError::Syntax),
        }
        Ok(())
    }

    fn add_key_pattern(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        if self.all_keys {
            return Err(RuleError::AfterAllKeys);
        }
        let tilde = rule.iter().position(|byte| *byte == b'~').ok_or(RuleError::Syntax)?;
        let permissions = match rule[..tilde].to_ascii_uppercase().as_slice() {
            b"" | b"%RW" | b"%WR" => Permissions::BOTH,
            b"%R" => Permissions::READ,
            b"%W" => Permissions::WRITE,
            _ => return Err(RuleError::Syntax),
        };
        let glob = Some(&rule[tilde + 1..]).filter(|glob| !has_spaces(glob)).ok_or(RuleError::Syntax)?;
        match self.keys.iter_mut().find(|known| known.glob == glob) {
            Some(known) => known.permissions = known.permissions.with(permissions),
            None => self.keys.push(KeyPattern::new(glob, permissions)),
        }
        // This pattern is stored as `~*`, which means all keys.
        if self.keys.iter().any(|known| known.glob == b"*" && known.permissions == Permissions::BOTH) {
            (self.all_keys, self.keys) = (true, Vec::new());
        }
        Ok(())
    }

    /// Fills the bitmap that saves most checks the search of the rules.
    pub(super) fn compile(&mut self) {
        for container in table::served() {
            let rows = std::iter::once(container).chain(container.served_subcommands());
            for row in rows.filter(|row| !row.shares_number()) {
                self.allowed[row.number() / 64] |=
                    u64::from(self.rules_allow(row, container, &[])) << (row.number() % 64);
            }
        }
    }

    fn rules_allow(&self, row: &Row, container: &Row, args: Args<'_>) -> bool {
        let last = || self.commands.iter().rfind(|rule| rule.target.matches(row, container, args));
        row.has(flag::NO_AUTH) || last().map_or(self.all_commands, |rule| rule.allows)
    }

    #[inline]
    fn allows_command(&self, row: &Row, args: Args<'_>) -> bool {
        let is_set = |number: usize| self.allowed[number / 64] >> (number % 64) & 1 != 0;
        row.command().is_some() && is_set(row.number())
            || self.rules_allow(row, table::lookup(args[0]).expect("the row was found by this name"), args)
    }

    pub(super) fn allows_acl(&self, subcommand: &[u8]) -> bool {
        table::resolve(b"acl", Some(subcommand)).is_ok_and(|row| self.allows_command(row, &[b"acl", subcommand]))
    }

    pub(super) fn allows_everything(&self) -> bool {
        self.all_commands && self.commands.iter().all(|rule| rule.allows) && self.all_keys && self.all_channels
    }

    #[inline]
    pub(super) fn allows_key(&self, key: &[u8], needed: Permissions) -> bool {
        let head = head(key);
        self.all_keys
            || self.keys.iter().any(|pattern| pattern.matches(key, head) && pattern.permissions.include(needed))
    }

    fn allows_range(&self, start: &[u8], end: Option<&[u8]>, needed: Permissions) -> bool {
        self.all_keys
            || self.keys.iter().any(|pattern| pattern.permissions.include(needed) && pattern.covers(start, end))
    }

    pub(super) fn allows_prefix(&self, prefix: &[u8], needed: Permissions) -> bool {
        self.allows_range(prefix, behind_prefix(prefix).as_deref(), needed)
    }

    /// A subscription to a pattern needs a rule with exactly that pattern.
    pub(super) fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        self.all_channels
            || self.channels.iter().any(|glob| if is_pattern { glob == name } else { glob::matches(glob, name) })
    }

    /// Checks a command whose arity is right.
    #[inline]
    pub(super) fn check(&self, row: &Row, args: Args<'_>) -> Result<(), Denial> {
        if !self.allows_command(row, args) {
            return Err(Denial { reason: DenialReason::Command, argument: 0 });
        }
        match (row.route, row.keys) {
            (Route::OneKey, Some(keys)) => self.check_key(args, keys.first.into(), row.access_with(args)),
            _ => self.check_arguments(row, args),
        }
    }

    #[inline]
    fn check_key(&self, args: Args<'_>, argument: usize, access: u32) -> Result<(), Denial> {
        let is_allowed = self.allows_key(args[argument], Permissions::of_access(access));
        if is_allowed { Ok(()) } else { Err(Denial { reason: DenialReason::Key, argument }) }
    }

    fn check_arguments(&self, row: &Row, args: Args<'_>) -> Result<(), Denial> {
        let channels = |mut arguments: std::ops::Range<usize>, is_pattern| {
            let denied = arguments.find(|at| !self.allows_channel(args[*at], is_pattern));
            denied.map_or(Ok(()), |argument| Err(Denial { reason: DenialReason::Channel, argument }))
        };
        let keys =
            |is_allowed: bool, argument| is_allowed.then_some(()).ok_or(Denial { reason: DenialReason::Key, argument });
        let changes_user = match row.command() {
            Some(Command::DynAdminUsers) => args.len() > 2,
            Some(Command::ConfigSet) => {
                args[2..].iter().step_by(2).any(|name| name.eq_ignore_ascii_case(b"requirepass"))
            }
            _ => false,
        };
        match row.command() {
            _ if changes_user && !self.allows_acl(b"setuser") => Err(Denial::SETUSER),
            Some(Command::DynBackupKeys | Command::DynBackupVersions) => {
                keys(self.allows_prefix(b"", Permissions::READ), 3)
            }
            Some(Command::DynBackup) if args.len() > 1 => keys(self.allows_prefix(b"", Permissions::READ), 1),
            None if row.name == "sync" => keys(self.allows_prefix(b"", Permissions::READ), 0),
            Some(Command::Publish | Command::SPublish) => channels(1..2, false),
            Some(Command::Subscribe | Command::SSubscribe) => channels(1..args.len(), false),
            Some(Command::PSubscribe) => channels(1..args.len(), true),
            Some(Command::DynKeyspace) => self.check_key(args, 1, 0),
            Some(Command::DynAdminKey) => keys(self.allows_key(args[2], Permissions::READ), 2),
            Some(Command::DynAdminKeyspace) => keys(self.allows_prefix(args[3], Permissions::WRITE), 3),
            // The command itself reports wrong arguments.
            Some(Command::DynRange) => range::parse(Database::ZERO, args).map_or(Ok(()), |options| {
                keys(self.allows_range(&options.range.start, options.range.end.as_deref(), Permissions::READ), 1)
            }),
            _ => row.key_accesses(args).into_iter().try_for_each(|(at, access)| self.check_key(args, at, access)),
        }
    }

    pub(super) fn command_rules(&self) -> Vec<Vec<u8>> {
        let rule = |allows: bool, name: &[u8]| [if allows { b"+" } else { b"-" }, name].concat();
        let rules = self.commands.iter().map(|one| rule(one.allows, &one.name));
        std::iter::once(rule(self.all_commands, b"@all")).chain(rules).collect()
    }

    pub(super) fn key_rules(&self) -> Vec<Vec<u8>> {
        self.keys.iter().map(KeyPattern::rule).chain(self.all_keys.then(|| b"~*".to_vec())).collect()
    }

    pub(super) fn channel_rules(&self) -> Vec<Vec<u8>> {
        self.channels
            .iter()
            .map(|glob| [b"&", &glob[..]].concat())
            .chain(self.all_channels.then(|| b"&*".to_vec()))
            .collect()
    }

    /// The rules that make this selector of the default one.
    pub(super) fn rules(&self) -> Vec<Vec<u8>> {
        let reset = if self.all_channels { Vec::new() } else { vec![b"resetchannels".to_vec()] };
        [self.key_rules(), reset, self.channel_rules(), self.command_rules()].concat()
    }
}

//! A user: its passwords and selectors, and the rules of Redis 7.2 that change them.
//!
//! A user is stored as the rules that make it, one in each line, with passwords as SHA-256.
//!
//! Invariant: decoding the encoding of a user gives the same user.

use annulus_cluster::control_plane::users::{RULES_BYTES_MAX, UserLimit, UserName, UserVersion};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA256, digest};

use super::pattern::Permissions;
use super::selector::Selector;
use crate::commands::Args;
use crate::commands::table::{self, Row};
use crate::node::shared::users::{DenialReason, UserId};

/// The user of clients that name none.
pub(crate) const DEFAULT: &[u8] = b"default";
/// The most selectors beside the root. Each one costs every core a search of the command table.
const SELECTORS_MAX: usize = 256;
/// The most rules in one change. Each is compared with all earlier ones.
const RULES_MAX: usize = 10_000;

/// The SHA-256 of a password.
pub(crate) type PasswordHash = [u8; 32];

pub(crate) fn hash_password(password: &[u8]) -> PasswordHash {
    digest(&SHA256, password).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// Where rules come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Client,
    /// The table of users. A newer version may have written them.
    Stored,
}

/// Why a rule is refused, in Redis' words.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum RuleError {
    #[error("Syntax error")]
    Syntax,
    #[error("Unknown command or category name in ACL")]
    UnknownName,
    #[error("Allowing first-arg of a subcommand is not supported")]
    ArgumentOfSubcommand,
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. Try \
         'resetkeys' to start with an empty list of patterns"
    )]
    AfterAllKeys,
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. Try \
         'resetchannels' to start with an empty list of channels"
    )]
    AfterAllChannels,
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    #[error("The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters")]
    BadHash,
    #[error("A user has at most {SELECTORS_MAX} selectors")]
    TooManySelectors,
    #[error("Annulus cannot restrict a user to some databases: give it key patterns instead")]
    Databases,
}

/// Why a user may not run a command. Of several selectors' denials the greatest is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Denial {
    pub(crate) reason: DenialReason,
    /// The index of the key or channel among the arguments.
    pub(super) argument: usize,
}

impl Denial {
    /// The command changes a user, which needs the right to ACL SETUSER too.
    pub(super) const SETUSER: Self = Self { reason: DenialReason::Command, argument: 1 };

    /// The command, key or channel.
    pub(crate) fn object<'a>(&self, row: &Row, args: Args<'a>) -> &'a [u8] {
        match self.reason {
            _ if *self == Self::SETUSER => b"acl|setuser",
            DenialReason::Command => row.name.as_bytes(),
            _ => args[self.argument],
        }
    }

    fn noun(&self) -> &'static str {
        if self.reason == DenialReason::Key { "key" } else { "channel" }
    }

    /// The text of the error reply, without its code.
    pub(crate) fn text(&self, user: &[u8], row: &Row) -> String {
        match self.reason {
            DenialReason::Command => self.explain(user, row, &[]),
            _ => format!("No permissions to access a {}", self.noun()),
        }
    }

    /// The text for ACL DRYRUN, which names the key or channel.
    pub(super) fn explain(&self, user: &[u8], row: &Row, args: Args<'_>) -> String {
        let (user, object) = (String::from_utf8_lossy(user), String::from_utf8_lossy(self.object(row, args)));
        match self.reason {
            DenialReason::Command => format!("User {user} has no permissions to run the '{object}' command"),
            _ => format!("User {user} has no permissions to access the '{object}' {}", self.noun()),
        }
    }
}

/// A user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct User {
    pub(crate) name: UserName,
    /// [`UserId::UNRESTRICTED`] if it may do everything, after [`User::decode`].
    pub(crate) id: UserId,
    pub(super) version: UserVersion,
    pub(super) is_enabled: bool,
    pub(crate) has_nopass: bool,
    /// Redis' flag for RESTORE. It is only shown: every payload is checked.
    skips_sanitizing: bool,
    passwords: Vec<PasswordHash>,
    pub(super) root: Selector,
    pub(super) selectors: Vec<Selector>,
}

impl User {
    /// A new user: disabled, without passwords and rights.
    pub(super) fn new(name: UserName) -> Self {
        Self {
            id: UserId::of(&name),
            name,
            version: UserVersion::default(),
            is_enabled: false,
            has_nopass: false,
            skips_sanitizing: false,
            passwords: Vec::new(),
            root: Selector::default(),
            selectors: Vec::new(),
        }
    }

    /// The user of a connection that is being closed.
    pub(crate) fn without_rights(name: &[u8]) -> std::sync::Arc<Self> {
        Self::new(name.into()).into()
    }

    /// `default` before ACL has changed it: it has all rights, and this password or none.
    pub(super) fn implicit_default(password: Option<PasswordHash>) -> Self {
        let mut user = Self::decode(DEFAULT.into(), b"on\nallkeys\nallchannels\nallcommands");
        (user.has_nopass, user.passwords) = (password.is_none(), password.into_iter().collect());
        user
    }

    /// Parses a stored user, without making it ready for checks. One that cannot be parsed has no rights.
    pub(super) fn parse(name: UserName, encoded: &[u8]) -> Self {
        let mut user = Self::new(UserName::clone(&name));
        let applied = encoded.split(|byte| *byte == b'\n').try_for_each(|rule| user.apply(rule, Source::Stored));
        applied.map_or_else(|_| Self::new(name), |()| user)
    }

    /// Parses a stored user, and makes it ready for checks.
    pub(super) fn decode(name: UserName, encoded: &[u8]) -> Self {
        let mut user = Self::parse(name, encoded);
        std::iter::once(&mut user.root).chain(&mut user.selectors).for_each(Selector::compile);
        if user.root.allows_everything() {
            user.id = UserId::UNRESTRICTED;
        }
        user
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let flags = self.flags().map(|flag| flag.as_bytes().to_vec());
        let passwords = self.password_hashes().map(|hash| format!("#{hash}").into_bytes());
        let selectors = self.selectors.iter().map(|selector| [b"(", &selector.rules().join(&b' ')[..], b")"].concat());
        flags.chain(passwords).chain(self.root.rules()).chain(selectors).collect::<Vec<_>>().join(&b'\n')
    }

    /// Applies a client's rules. A selector may be one of them, or be spread over several. The error is a reply without
    /// its code, and the user must then be dropped.
    pub(super) fn apply_all(&mut self, rules: &[impl AsRef<[u8]>]) -> Result<(), String> {
        if rules.len() > RULES_MAX {
            return Err(format!("a change of a user has at most {RULES_MAX} rules"));
        }
        if rules.iter().map(|rule| rule.as_ref().len()).sum::<usize>() > 2 * RULES_BYTES_MAX {
            return Err(UserLimit::Rules.to_string());
        }
        let mut rules = rules.iter().map(AsRef::as_ref);
        while let Some(first) = rules.next() {
            let mut rule = first.to_vec();
            while rule.starts_with(b"(") && !rule.ends_with(b")") {
                let unmatched = || format!("Unmatched parenthesis in acl selector starting at '{}'.", shown(first));
                rule.extend([b" ", rules.next().ok_or_else(unmatched)?].concat());
            }
            let applied = self.apply(&rule, Source::Client);
            applied.map_err(|error| format!("Error in ACL SETUSER modifier '{}': {error}", shown(&rule)))?;
        }
        Ok(())
    }

    fn apply(&mut self, rule: &[u8], source: Source) -> Result<(), RuleError> {
        match (rule.to_ascii_lowercase().as_slice(), rule) {
            (b"", _) => {}
            (word @ (b"on" | b"off"), _) => self.is_enabled = word == b"on",
            (b"sanitize-payload", _) => self.skips_sanitizing = false,
            (b"skip-sanitize-payload", _) => self.skips_sanitizing = true,
            (word @ (b"nopass" | b"resetpass"), _) => {
                (self.has_nopass, self.passwords) = (word == b"nopass", Vec::new())
            }
            (b"clearselectors", _) => self.selectors.clear(),
            (b"reset", _) => *self = Self::new(UserName::clone(&self.name)),
            (_, [b'>', password @ ..]) => self.add_password(hash_password(password)),
            (_, [b'#', hash @ ..]) => self.add_password(parse_hash(hash)?),
            (_, [b'<', password @ ..]) => self.remove_password(hash_password(password))?,
            (_, [b'!', hash @ ..]) => self.remove_password(parse_hash(hash)?)?,
            (_, [b'(', .., b')']) if self.selectors.len() == SELECTORS_MAX => return Err(RuleError::TooManySelectors),
            (_, [b'(', rules @ .., b')']) => {
                let mut selector = Selector::default();
                words(rules).try_for_each(|rule| selector.apply(rule, source))?;
                self.selectors.push(selector);
            }
            _ => self.root.apply(rule, source)?,
        }
        Ok(())
    }

    /// Keeps the passwords and the `off` of an earlier version, where this one would let everybody in. Returns whether it has.
    pub(super) fn stay_protected(&mut self, earlier: Self) -> bool {
        let opens = self.is_enabled && self.has_nopass && !(earlier.is_enabled && earlier.has_nopass);
        if opens {
            self.is_enabled = earlier.is_enabled;
            self.has_nopass = earlier.has_nopass;
            self.passwords = earlier.passwords;
        }
        opens
    }

    fn add_password(&mut self, hash: PasswordHash) {
        self.passwords.extend((!self.passwords.contains(&hash)).then_some(hash));
        self.has_nopass = false;
    }

    fn remove_password(&mut self, hash: PasswordHash) -> Result<(), RuleError> {
        let at = self.passwords.iter().position(|known| *known == hash).ok_or(RuleError::NoSuchPassword)?;
        self.passwords.remove(at);
        Ok(())
    }

    pub(super) fn flags(&self) -> impl Iterator<Item = &'static str> {
        let sanitizing = if self.skips_sanitizing { "skip-sanitize-payload" } else { "sanitize-payload" };
        [Some(if self.is_enabled { "on" } else { "off" }), self.has_nopass.then_some("nopass"), Some(sanitizing)]
            .into_iter()
            .flatten()
    }

    pub(super) fn password_hashes(&self) -> impl Iterator<Item = String> {
        self.passwords.iter().map(|hash| hash.iter().map(|byte| format!("{byte:02x}")).collect())
    }

    /// Compares in constant time.
    pub(super) fn has_password(&self, hash: &PasswordHash) -> bool {
        self.passwords.iter().fold(false, |found, known| found | verify_slices_are_equal(known, hash).is_ok())
    }

    fn all_selectors(&self) -> impl Iterator<Item = &Selector> {
        std::iter::once(&self.root).chain(&self.selectors)
    }

    /// Checks a command whose arity is right.
    #[inline]
    pub(crate) fn check(&self, row: &Row, args: Args<'_>) -> Result<(), Denial> {
        let Err(mut denial) = self.root.check(row, args) else { return Ok(()) };
        for selector in &self.selectors {
            let Err(other) = selector.check(row, args) else { return Ok(()) };
            denial = denial.max(other);
        }
        Err(denial)
    }

    /// Whether the user may read a key, of which only a prefix may be known.
    pub(crate) fn may_read(&self, prefix: &[u8], is_whole_key: bool) -> bool {
        let allows = if is_whole_key { Selector::allows_key } else { Selector::allows_prefix };
        self.all_selectors().any(|selector| allows(selector, prefix, Permissions::READ))
    }

    /// Whether one selector allows a command and reads of all keys.
    pub(crate) fn may_read_all_with(&self, row: &Row, args: Args<'_>) -> bool {
        self.all_selectors().any(|it| it.check(row, args).is_ok() && it.allows_prefix(b"", Permissions::READ))
    }

    /// Whether the user may run a subcommand of ACL.
    pub(crate) fn may_run_acl(&self, subcommand: &[u8]) -> bool {
        self.all_selectors().any(|selector| selector.allows_acl(subcommand))
    }

    /// Whether the user may keep a subscription.
    pub(crate) fn may_listen(&self, name: &[u8], is_pattern: bool) -> bool {
        self.all_selectors().any(|selector| selector.allows_channel(name, is_pattern))
    }
}

/// A rule in an error reply. A password stays hidden.
fn shown(rule: &[u8]) -> String {
    let has_password = words(rule).any(|word| matches!(word, [b'>' | b'<', ..] | [b'(', b'>' | b'<', ..]));
    String::from_utf8_lossy(if has_password { b"(a password)" } else { &rule[..rule.len().min(256)] }).into_owned()
}

pub(super) fn words(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty())
}

/// A user's encoding as the rules of ACL LIST.
pub(super) fn as_line(encoded: &[u8]) -> Vec<u8> {
    encoded.iter().map(|byte| if *byte == b'\n' { b' ' } else { *byte }).collect()
}

fn parse_hash(text: &[u8]) -> Result<PasswordHash, RuleError> {
    let digit = |byte: &u8| b"0123456789abcdef".iter().position(|digit| digit == byte).map(|value| value as u8);
    let digits: Vec<u8> =
        text.iter().map(digit).collect::<Option<_>>().filter(|_| text.len() == 64).ok_or(RuleError::BadHash)?;
    Ok(std::array::from_fn(|at| digits[2 * at] << 4 | digits[2 * at + 1]))
}

/// For fuzzing: applies rules to a new user, and checks a command. Panics unless the stored user is the same, and its
/// compiled form gives the same verdict.
pub fn check_rules(rules: Args<'_>, command: Args<'_>) {
    let mut user = User::new(b"fuzz"[..].into());
    if user.apply_all(rules).is_err() {
        return;
    }
    assert_eq!(User::parse(UserName::clone(&user.name), &user.encode()), user);
    let row = command.first().and_then(|name| table::resolve(name, command.get(1).copied()).ok());
    if let Some(row) = row.filter(|row| row.check_arity(command.len())) {
        let (verdict, stored) = (user.check(row, command), User::decode(UserName::clone(&user.name), &user.encode()));
        assert_eq!(stored.check(row, command), verdict);
        assert!(verdict.is_ok() || stored.id != UserId::UNRESTRICTED);
        verdict.map_err(|denial| denial.explain(&user.name, row, command)).unwrap_or_default();
    }
}

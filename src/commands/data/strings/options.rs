//! The options of SET, MSETEX and GETEX.
//!
//! Invariant: at most one expiry option applies. Its number is parsed elsewhere.

use std::mem::discriminant;

use crate::commands::Args;
use crate::commands::expiry::{From, Unit};

/// The expiry option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Expiry {
    /// No option: SET removes the expiry, and GETEX keeps it.
    Unsaid,
    /// KEEPTTL.
    Keep,
    /// PERSIST.
    Persist,
    /// EX, PX, EXAT or PXAT, with the index of its argument.
    Given { argument: usize, unit: Unit, from: From },
}

impl Expiry {
    /// True for the same option, which may be repeated: the last one counts.
    fn is_like(self, other: Self) -> bool {
        match (self, other) {
            (Self::Given { unit, from, .. }, Self::Given { unit: other_unit, from: other_from, .. }) => {
                (unit, from) == (other_unit, other_from)
            }
            _ => self == other,
        }
    }
}

/// The state that a key must have. A comparison has the index of its argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Absent,
    Present,
    Equal(usize),
    NotEqual(usize),
    /// IFDEQ or IFDNE, which are refused.
    Digest,
}

impl Condition {
    /// `name` is in upper case.
    pub(super) fn comparison(name: &[u8], argument: usize) -> Option<Self> {
        match name {
            b"IFEQ" => Some(Self::Equal(argument)),
            b"IFNE" => Some(Self::NotEqual(argument)),
            b"IFDEQ" | b"IFDNE" => Some(Self::Digest),
            _ => None,
        }
    }
}

/// The options of one command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Options {
    pub(super) expiry: Expiry,
    /// GET: the old value is the reply.
    pub(super) get: bool,
    pub(super) only_if: Option<Condition>,
}

/// Unknown or conflicting options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct BadSyntax;

/// The command whose options are parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OptionsOf {
    Set,
    MSetEx,
    GetEx,
}

impl Options {
    /// Parses the options from index `first` on.
    pub(super) fn parse(args: Args<'_>, first: usize, of: OptionsOf) -> Result<Self, BadSyntax> {
        let mut options = Self { expiry: Expiry::Unsaid, get: false, only_if: None };
        let mut at = first;
        while let Some(option) = args.get(at) {
            let mut given = |unit, from| {
                at += 1;
                args.get(at).map(|_| Expiry::Given { argument: at, unit, from }).ok_or(BadSyntax)
            };
            let expiry = match (of, upper(option, &mut [0; 8])) {
                (_, b"EX") => given(Unit::Seconds, From::Now)?,
                (_, b"PX") => given(Unit::Milliseconds, From::Now)?,
                (_, b"EXAT") => given(Unit::Seconds, From::Epoch)?,
                (_, b"PXAT") => given(Unit::Milliseconds, From::Epoch)?,
                (OptionsOf::Set | OptionsOf::MSetEx, b"KEEPTTL") => Expiry::Keep,
                (OptionsOf::GetEx, b"PERSIST") => Expiry::Persist,
                (OptionsOf::Set, b"GET") => {
                    options.get = true;
                    at += 1;
                    continue;
                }
                (OptionsOf::Set | OptionsOf::MSetEx, name @ (b"NX" | b"XX")) => {
                    options.require(if name == b"XX" { Condition::Present } else { Condition::Absent })?;
                    at += 1;
                    continue;
                }
                (OptionsOf::Set, name) => {
                    args.get(at + 1).ok_or(BadSyntax)?;
                    options.require(Condition::comparison(name, at + 1).ok_or(BadSyntax)?)?;
                    at += 2;
                    continue;
                }
                _ => return Err(BadSyntax),
            };
            if options.expiry != Expiry::Unsaid && !options.expiry.is_like(expiry) {
                return Err(BadSyntax);
            }
            options.expiry = expiry;
            at += 1;
        }
        Ok(options)
    }

    /// A condition may be repeated, and the last one counts.
    fn require(&mut self, condition: Condition) -> Result<(), BadSyntax> {
        match self.only_if.replace(condition) {
            Some(before) if discriminant(&before) != discriminant(&condition) => Err(BadSyntax),
            _ => Ok(()),
        }
    }
}

/// An option in upper case. An overlong one is truncated, and matches no option.
fn upper<'a>(option: &[u8], buffer: &'a mut [u8; 8]) -> &'a [u8] {
    buffer.iter_mut().zip(option).for_each(|(upper, byte)| *upper = byte.to_ascii_uppercase());
    &buffer[..option.len().min(8)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(of: OptionsOf, text: &str) -> Result<Options, BadSyntax> {
        let args: Vec<&[u8]> = text.split_ascii_whitespace().map(str::as_bytes).collect();
        Options::parse(&args, 0, of)
    }

    #[test]
    fn options_of_set() {
        let given = |argument, unit, from| Expiry::Given { argument, unit, from };
        let plain = Options { expiry: Expiry::Unsaid, get: false, only_if: None };
        let good = [
            ("", plain),
            ("get", Options { get: true, ..plain }),
            ("GET GET", Options { get: true, ..plain }),
            ("KeepTTL", Options { expiry: Expiry::Keep, ..plain }),
            ("ex 10", Options { expiry: given(1, Unit::Seconds, From::Now), ..plain }),
            ("GET PX 10", Options { expiry: given(2, Unit::Milliseconds, From::Now), get: true, ..plain }),
            ("EXAT 10 GET", Options { expiry: given(1, Unit::Seconds, From::Epoch), get: true, ..plain }),
            ("PX 9 PX 10", Options { expiry: given(3, Unit::Milliseconds, From::Now), ..plain }),
            (
                "nx EX 10",
                Options { expiry: given(2, Unit::Seconds, From::Now), only_if: Some(Condition::Absent), ..plain },
            ),
            ("XX XX GET", Options { get: true, only_if: Some(Condition::Present), ..plain }),
            ("PXAT 10", Options { expiry: given(1, Unit::Milliseconds, From::Epoch), ..plain }),
        ];
        for (text, expected) in good {
            assert_eq!(parse(OptionsOf::Set, text), Ok(expected), "{text}");
        }
        for bad in [
            "EX",
            "EX 1 PX 1",
            "EX 1 KEEPTTL",
            "KEEPTTL EX 1",
            "PERSIST",
            "FOO",
            "PX 1 EX 1",
            "KEEPTTLX",
            "NX XX",
            "XX NX",
        ] {
            assert_eq!(parse(OptionsOf::Set, bad), Err(BadSyntax), "{bad}");
        }
    }

    #[test]
    fn options_of_getex() {
        assert_eq!(parse(OptionsOf::GetEx, "persist").unwrap().expiry, Expiry::Persist);
        assert_eq!(parse(OptionsOf::GetEx, "").unwrap().expiry, Expiry::Unsaid);
        for bad in ["GET", "NX", "KEEPTTL", "PERSIST EX 1", "EX 1 PERSIST", "EX"] {
            assert_eq!(parse(OptionsOf::GetEx, bad), Err(BadSyntax), "{bad}");
        }
    }
}

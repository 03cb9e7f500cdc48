//! The arguments of the commands on field expiries. As in Redis, options may stand before or behind the fields, and each
//! family has its own error texts.

use crate::commands::Args;
use crate::commands::call::{Call, NOT_AN_INTEGER, Stop};
use crate::commands::data::parse_integer;
use crate::commands::elements::{at_least, is};
use crate::commands::expiry::{Conditions, From, Unit, instant};

/// The latest expiry of a field in Redis, in the year 4199.
pub(crate) const EXPIRY_MS_MAX: i64 = (1 << 46) - 1;
const REPEATED_FIELDS: &str = "ERR FIELDS keyword specified multiple times";
const NO_FIELDS: &str = "ERR missing FIELDS argument";

const TIMES: [(&str, Unit, From); 4] = [
    ("EX", Unit::Seconds, From::Now),
    ("PX", Unit::Milliseconds, From::Now),
    ("EXAT", Unit::Seconds, From::Epoch),
    ("PXAT", Unit::Milliseconds, From::Epoch),
];

/// An expiry in Unix milliseconds, which may have passed.
pub(super) fn expiry(call: &Call<'_>, text: &[u8], unit: Unit, from: From) -> Result<u64, Stop> {
    let number = parse_integer(text).ok_or(NOT_AN_INTEGER)?;
    if number < 0 {
        return Err("ERR invalid expire time, must be >= 0".into());
    }
    let at_ms = instant(number, unit, from, call.scope.now_ms).filter(|at_ms| *at_ms <= EXPIRY_MS_MAX);
    let at_ms = at_ms.ok_or_else(|| format!("ERR invalid expire time in '{}' command", call.row.name))?;
    // 0 would mean never.
    Ok(at_ms.max(1).cast_unsigned())
}

/// The fields of a command without options.
pub(super) fn only_fields(args: Args<'_>) -> Result<Args<'_>, Stop> {
    if !is(args[2], "FIELDS") {
        return Err("ERR Mandatory argument FIELDS is missing or not at the right position".into());
    }
    if at_least(1, args[3], "ERR Number of fields must be a positive integer")? != args.len() - 4 {
        return Err("ERR The `numfields` parameter must match the number of arguments".into());
    }
    Ok(&args[4..])
}

/// Takes a count, and `width` arguments for each field.
fn take_fields<'a>(rest: &mut Args<'a>, width: usize, bad_count: &'static str) -> Result<Args<'a>, Stop> {
    let count = at_least(1, rest.split_off_first().ok_or(bad_count)?, bad_count)?;
    i32::try_from(count).map_err(|_| bad_count)?;
    Ok(rest.split_off(..count * width).ok_or("ERR wrong number of arguments")?)
}

fn unknown(argument: &[u8]) -> Stop {
    format!("ERR unknown argument: {}", String::from_utf8_lossy(&argument[..argument.len().min(128)])).into()
}

/// The condition and the fields of HEXPIRE and its variants.
pub(super) fn of_expire(args: Args<'_>) -> Result<(Conditions, Args<'_>), Stop> {
    let (mut rest, mut condition, mut fields) = (&args[3..], None, None);
    while let Some(&option) = rest.split_off_first() {
        if !is(option, "FIELDS") {
            let new = Conditions::parse(&[option]).map_err(|_| unknown(option))?;
            if *condition.get_or_insert(new) != new {
                return Err("ERR Multiple condition flags specified".into());
            }
        } else if fields.is_some() {
            return Err(REPEATED_FIELDS.into());
        } else if rest.len() < 2 {
            return Err("ERR FIELDS requires at least numfields and one field argument".into());
        } else {
            fields = Some(take_fields(&mut rest, 1, "ERR Parameter `numFields` should be greater than 0")?);
        }
    }
    Ok((condition.unwrap_or_default(), fields.ok_or(NO_FIELDS)?))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NewExpiry {
    Keep,
    /// In Unix milliseconds; 0 for never.
    At(u64),
}

/// The arguments of HGETEX or HSETEX.
#[derive(Debug, Default)]
pub(super) struct Options<'a> {
    /// With their values, for HSETEX.
    pub(super) fields: Args<'a>,
    pub(super) expiry: Option<NewExpiry>,
    /// FXX or FNX.
    pub(super) must_exist: Option<bool>,
}

impl<'a> Options<'a> {
    pub(super) fn parse(call: &Call<'a>) -> Result<Self, Stop> {
        let sets = call.row.name == "hsetex";
        let (flag, flag_expiry) = if sets { ("KEEPTTL", NewExpiry::Keep) } else { ("PERSIST", NewExpiry::At(0)) };
        let (mut options, mut rest) = (Self::default(), &call.args[2..]);
        while let Some(&option) = rest.split_off_first() {
            let time = TIMES.into_iter().find(|(name, ..)| is(option, name));
            if is(option, "FIELDS") {
                if !options.fields.is_empty() {
                    return Err(REPEATED_FIELDS.into());
                }
                if rest.is_empty() {
                    return Err(format!("ERR wrong number of arguments for '{}' command", call.row.name).into());
                }
                options.fields = take_fields(&mut rest, 1 + usize::from(sets), "ERR invalid number of fields")?;
            } else if sets && (is(option, "FXX") || is(option, "FNX")) {
                if options.must_exist.replace(is(option, "FXX")).is_some() {
                    return Err("ERR Only one of FXX or FNX arguments can be specified".into());
                }
            } else if time.is_none() && !is(option, flag) {
                return Err(unknown(option));
            } else if options.expiry.is_some() {
                return Err(format!("ERR Only one of EX, PX, EXAT, PXAT or {flag} arguments can be specified").into());
            } else if let Some((_, unit, from)) = time {
                let text = rest.split_off_first().ok_or("ERR missing expire time")?;
                options.expiry = Some(NewExpiry::At(expiry(call, text, unit, from)?));
            } else {
                options.expiry = Some(flag_expiry);
            }
        }
        if options.fields.is_empty() { Err(NO_FIELDS.into()) } else { Ok(options) }
    }
}

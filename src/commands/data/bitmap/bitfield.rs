//! BITFIELD: big-endian integers of 1 to 64 bits at any bit offset of a string, signed ones in two's complement.
//!
//! The arithmetic has 128 bits, so an overflow is a sum outside the field's range.

use super::{BAD_OFFSET, checked_offset};
use crate::commands::Args;
use crate::commands::call::{Call, NOT_AN_INTEGER, SYNTAX_ERROR, Stop};
use crate::commands::data::parse_integer;

const BAD_TYPE: &str =
    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.";

#[derive(Clone, Copy)]
enum OverflowPolicy {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy)]
enum FieldAction {
    Get,
    Set(i64),
    Increment(i64),
}

#[derive(Clone, Copy)]
struct BitField {
    is_signed: bool,
    width: usize,
    offset: usize,
}

struct FieldOperation {
    field: BitField,
    action: FieldAction,
    overflow: OverflowPolicy,
}

impl BitField {
    /// Parses a type such as `i16` and an offset, which counts fields if it begins with `#`.
    fn parse(encoding: &[u8], offset: &[u8], value_bytes_max: usize) -> Result<Self, Stop> {
        let (is_signed, digits) = match encoding {
            [b'i', digits @ ..] => (true, digits),
            [b'u', digits @ ..] => (false, digits),
            _ => return Err(BAD_TYPE.into()),
        };
        let width = parse_integer(digits).filter(|width| (1..=63 + i64::from(is_signed)).contains(width));
        let width = width.ok_or(BAD_TYPE)?;
        let offset = match offset.strip_prefix(b"#") {
            Some(index) => parse_integer(index).and_then(|index| index.checked_mul(width)),
            None => parse_integer(offset),
        };
        Ok(Self { is_signed, width: width as usize, offset: checked_offset(offset, value_bytes_max)? })
    }

    /// The length of the shortest value that holds the field.
    fn end_byte(self) -> usize {
        (self.offset + self.width).div_ceil(8)
    }

    /// The number of bits in the field's last byte that lie behind the field.
    fn shift(self) -> usize {
        self.end_byte() * 8 - self.offset - self.width
    }

    fn mask(self) -> i128 {
        (1 << self.width) - 1
    }

    fn min(self) -> i128 {
        if self.is_signed { -(1 << (self.width - 1)) } else { 0 }
    }

    fn wrap(self, number: i128) -> i128 {
        ((number - self.min()) & self.mask()) + self.min()
    }

    /// The number to store; `None` if the write fails.
    fn fit(self, number: i128, overflow: OverflowPolicy) -> Option<i128> {
        match overflow {
            OverflowPolicy::Wrap => Some(self.wrap(number)),
            OverflowPolicy::Saturate => Some(number.clamp(self.min(), self.min() + self.mask())),
            OverflowPolicy::Fail => Some(number).filter(|number| self.wrap(*number) == *number),
        }
    }

    /// The bytes that the field touches, at most nine, as one number.
    fn window(self, value: &[u8]) -> i128 {
        let bytes = (self.offset / 8..self.end_byte()).map(|index| value.get(index).copied().unwrap_or(0));
        bytes.fold(0, |window, byte| window << 8 | i128::from(byte))
    }

    fn read(self, value: &[u8]) -> i128 {
        self.wrap(self.window(value) >> self.shift())
    }

    fn write(self, value: &mut [u8], number: i128) {
        let window = self.window(value) & !(self.mask() << self.shift()) | (number & self.mask()) << self.shift();
        let bytes = &mut value[self.offset / 8..self.end_byte()];
        bytes.copy_from_slice(&window.to_be_bytes()[16 - bytes.len()..]);
    }
}

impl FieldOperation {
    fn is_write(&self) -> bool {
        !matches!(self.action, FieldAction::Get)
    }

    /// Runs the operation on a value that is long enough for a write, and returns its reply.
    fn apply(&self, value: &mut [u8]) -> Option<i128> {
        let old = self.field.read(value);
        let wanted = match self.action {
            FieldAction::Get => return Some(old),
            FieldAction::Set(number) if self.field.is_signed => number.into(),
            // As in Redis, a negative number is too large for an unsigned field.
            FieldAction::Set(number) => number.cast_unsigned().into(),
            FieldAction::Increment(increment) => old + i128::from(increment),
        };
        let new = self.field.fit(wanted, self.overflow)?;
        self.field.write(value, new);
        Some(if matches!(self.action, FieldAction::Set(_)) { old } else { new })
    }
}

/// The length of the shortest value that holds all written fields; `None` if the operations only read.
fn written_length(operations: &[FieldOperation]) -> Option<usize> {
    operations.iter().filter(|operation| operation.is_write()).map(|write| write.field.end_byte()).max()
}

pub(super) fn end_of_writes(args: Args<'_>) -> Option<usize> {
    written_length(&parse(args, u32::MAX as usize).ok()?)
}

pub(super) fn bitfield(call: &mut Call<'_>) -> Result<(), Stop> {
    let operations = parse(call.args, call.scope.value_bytes_max)?;
    let Some(length) = written_length(&operations) else { return read(call, &operations) };
    if length > call.scope.value_bytes_max {
        return Err(BAD_OFFSET.into());
    }
    // As in Redis, the value grows even for a write that fails.
    let mut has_changed = call.key.string()?.unwrap_or_default().len() < length;
    call.reply.array(operations.len())?;
    call.key.edit_string(length, |string| {
        for operation in &operations {
            let old = operation.field.read(string);
            match operation.apply(string) {
                Some(number) => call.reply.integer(number)?,
                None => call.reply.null()?,
            }
            has_changed |= operation.field.read(string) != old;
        }
        Ok(())
    })?;
    if !has_changed {
        call.key.discard();
    }
    Ok(())
}

pub(super) fn bitfield_ro(call: &mut Call<'_>) -> Result<(), Stop> {
    let operations = parse(call.args, call.scope.value_bytes_max)?;
    if operations.iter().any(FieldOperation::is_write) {
        return Err("ERR BITFIELD_RO only supports the GET subcommand".into());
    }
    read(call, &operations)
}

fn read(call: &mut Call<'_>, operations: &[FieldOperation]) -> Result<(), Stop> {
    let value = call.key.string()?.unwrap_or_default();
    call.reply.array(operations.len())?;
    operations.iter().try_for_each(|operation| call.reply.integer(operation.field.read(value)))
}

/// Applies the writes of a BITFIELD command to a string outside the store.
pub(crate) fn write_fields(args: Args<'_>, string: &mut Vec<u8>, value_bytes_max: usize) -> Result<(), Stop> {
    for write in parse(args, value_bytes_max)?.into_iter().filter(FieldOperation::is_write) {
        string.resize(string.len().max(write.field.end_byte()), 0);
        write.apply(string);
    }
    Ok(())
}

fn parse(args: Args<'_>, value_bytes_max: usize) -> Result<Vec<FieldOperation>, Stop> {
    let (mut operations, mut overflow, mut at) = (Vec::new(), OverflowPolicy::Wrap, 2);
    while let [name, rest @ ..] = &args[at..] {
        let is = |word: &str, arguments| name.eq_ignore_ascii_case(word.as_bytes()) && rest.len() >= arguments;
        if is("OVERFLOW", 1) {
            overflow = match rest[0].to_ascii_uppercase().as_slice() {
                b"WRAP" => OverflowPolicy::Wrap,
                b"SAT" => OverflowPolicy::Saturate,
                b"FAIL" => OverflowPolicy::Fail,
                _ => return Err("ERR Invalid OVERFLOW type specified".into()),
            };
            at += 2;
            continue;
        }
        if !(is("GET", 2) || is("SET", 3) || is("INCRBY", 3)) {
            return Err(SYNTAX_ERROR.into());
        }
        let field = BitField::parse(rest[0], rest[1], value_bytes_max)?;
        let (action, length) = if is("GET", 2) {
            (FieldAction::Get, 3)
        } else if is("SET", 3) {
            (FieldAction::Set(parse_integer(rest[2]).ok_or(NOT_AN_INTEGER)?), 4)
        } else {
            (FieldAction::Increment(parse_integer(rest[2]).ok_or(NOT_AN_INTEGER)?), 4)
        };
        operations.push(FieldOperation { field, action, overflow });
        at += length;
    }
    Ok(operations)
}

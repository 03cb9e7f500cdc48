//! The table `struct`: numbers and strings to binary records and back, with the sizes of C on x86-64.

use crate::native::{Library, Native, push_result};
use mlua::{MultiValue, Result, Value};

const WORD_BYTES: usize = 8;

pub(crate) fn install(library: &Library<'_>) -> Result<()> {
    library.define("pack", pack)?;
    library.define("unpack", unpack)?;
    library.define("size", size)
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Padding,
    /// A string of a given size. Size 0 packs the whole string, and unpacks as many bytes as the value before says.
    Characters,
    ZeroTerminated,
}

struct Field {
    kind: Kind,
    /// The offset in the record, after alignment.
    start: usize,
    size: usize,
}

struct Format<'a> {
    native: &'a Native<'a>,
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn new(native: &'a Native<'a>, rest: &'a [u8]) -> Self {
        Self { native, rest, is_big_endian: false, alignment: 1 }
    }

    /// The next field of a record that has `length` bytes so far.
    fn next_field(&mut self, length: usize) -> Result<Option<Field>> {
        while let Some(&option) = self.rest.split_off_first() {
            self.native.run.spend(1)?;
            match option {
                b' ' => {}
                b'<' | b'>' => self.is_big_endian = option == b'>',
                b'!' => match self.count_or(WORD_BYTES)? {
                    alignment if alignment.is_power_of_two() => self.alignment = alignment,
                    other => return Err(self.native.error(format!("alignment {other} is not a power of 2"))),
                },
                _ => return self.field(option, length).map(Some),
            }
        }
        Ok(None)
    }

    fn field(&mut self, option: u8, length: usize) -> Result<Field> {
        let integer = if option.is_ascii_lowercase() { Kind::Signed } else { Kind::Unsigned };
        let (kind, size) = match option {
            b'b' | b'B' => (integer, 1),
            b'h' | b'H' => (integer, 2),
            b'l' | b'L' | b'T' => (integer, WORD_BYTES),
            b'i' | b'I' => match self.count_or(4)? {
                size @ 1..=WORD_BYTES => (integer, size),
                size => {
                    return Err(self.native.error(format!("integral size {size} is not within 1 and {WORD_BYTES}")));
                }
            },
            b'f' => (Kind::Float, 4),
            b'd' => (Kind::Float, 8),
            b'x' => (Kind::Padding, 1),
            b'c' => (Kind::Characters, self.count_or(1)?),
            b's' => (Kind::ZeroTerminated, 0),
            _ => return Err(self.native.bad_argument(1, format!("invalid format option '{}'", option.escape_ascii()))),
        };
        let alignment = if kind == Kind::Characters { 1 } else { size.clamp(1, self.alignment) };
        Ok(Field { kind, start: length.next_multiple_of(alignment), size })
    }

    fn count_or(&mut self, default: usize) -> Result<usize> {
        let (digits, rest) = self.rest.split_at(self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
        self.rest = rest;
        if digits.is_empty() {
            return Ok(default);
        }
        let count = String::from_utf8_lossy(digits).parse::<i32>();
        count.map(|count| count as usize).map_err(|_| self.native.error("integral size overflow"))
    }

    fn write_number(&self, field: &Field, number: f64, out: &mut Vec<u8>) {
        let bits = match (field.kind, field.size) {
            (Kind::Float, 4) => u64::from((number as f32).to_bits()),
            (Kind::Float, _) => number.to_bits(),
            _ => number as i128 as u64,
        };
        out.extend_from_slice(&bits.to_le_bytes()[..field.size]);
        if self.is_big_endian {
            out[field.start..].reverse();
        }
    }

    fn read_number(&self, kind: Kind, bytes: &[u8]) -> f64 {
        let shift_in = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        let bits = if self.is_big_endian { bytes.iter().fold(0, shift_in) } else { bytes.iter().rfold(0, shift_in) };
        let unused = 8 * (WORD_BYTES - bytes.len());
        match (kind, bytes.len()) {
            (Kind::Float, 4) => f32::from_bits(bits as u32).into(),
            (Kind::Float, _) => f64::from_bits(bits),
            (Kind::Signed, _) => ((bits << unused) as i64 >> unused) as f64,
            _ => bits as f64,
        }
    }
}

fn pack(native: &Native<'_>) -> Result<Value> {
    let options = native.bytes(1)?;
    let mut format = Format::new(native, &options);
    let mut out = Vec::new();
    let mut position = 1;
    while let Some(field) = format.next_field(out.len())? {
        out.resize(field.start, 0);
        position += usize::from(field.kind != Kind::Padding);
        match field.kind {
            Kind::Padding => native.append(&mut out, &[0])?,
            Kind::Characters | Kind::ZeroTerminated => {
                let string = native.bytes(position)?;
                let part = if field.size == 0 { Some(&*string) } else { string.get(..field.size) };
                native.append(&mut out, part.ok_or_else(|| native.bad_argument(position, "string too short"))?)?;
                out.extend((field.kind == Kind::ZeroTerminated).then_some(0));
            }
            _ => format.write_number(&field, native.number(position)?, &mut out),
        }
    }
    native.string(out)
}

/// The last result is the position after the record.
fn unpack(native: &Native<'_>) -> Result<MultiValue> {
    let (options, data) = (native.bytes(1)?, native.bytes(2)?);
    let mut format = Format::new(native, &options);
    let mut at = usize::try_from(native.integer_or(3, 1)? - 1)
        .map_err(|_| native.bad_argument(3, "offset must be 1 or greater"))?;
    let mut results = MultiValue::new();
    let too_short = || native.bad_argument(2, "data string too short");
    while let Some(Field { kind, start, mut size }) = format.next_field(at)? {
        let rest = data.get(start..).ok_or_else(too_short)?;
        if kind == Kind::ZeroTerminated {
            size = 1 + memchr::memchr(0, rest).ok_or_else(|| native.error("unfinished string in data"))?;
        } else if size == 0 {
            let previous = native.lua.coerce_number(results.pop_back().unwrap_or_default())?;
            size = previous.ok_or_else(|| native.error("format 'c0' needs a previous size"))? as i64 as usize;
        }
        let bytes = rest.get(..size).ok_or_else(too_short)?;
        at = start + size;
        let value = match kind {
            Kind::Padding => continue,
            Kind::Characters => native.string(bytes)?,
            Kind::ZeroTerminated => native.string(&bytes[..size - 1])?,
            _ => Value::Number(format.read_number(kind, bytes)),
        };
        push_result(native, &mut results, value)?;
    }
    results.push_back(Value::Integer(at as i64 + 1));
    Ok(results)
}

fn size(native: &Native<'_>) -> Result<usize> {
    let options = native.bytes(1)?;
    let mut format = Format::new(native, &options);
    let mut length = 0;
    while let Some(field) = format.next_field(length)? {
        if field.size == 0 {
            return Err(native.bad_argument(1, "options 'c0' - 's' have undefined sizes"));
        }
        length = field.start + field.size;
    }
    Ok(length)
}

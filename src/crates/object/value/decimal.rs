//! Decimal arithmetic for INCRBYFLOAT, and for the merge of its result with concurrent increments. It is exact for
//! numbers of moderate size with up to 17 places, so 0.1 + 0.2 is 0.3.
//!
//! Invariant: a number is finite.

use std::fmt;

/// Decimal places that are kept exactly, as many as Redis shows.
const PLACES: u32 = 17;
const UNIT: i128 = 10_i128.pow(PLACES);

/// A fixed-point number, with a floating-point fallback.
#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub enum Decimal {
    /// In units of the last place.
    Exact(i128),
    /// Too large, or with more places.
    Rough(f64),
}

impl Decimal {
    /// The value of an absent key or field.
    pub const ZERO: Self = Self::Exact(0);

    /// Parses forms such as `3`, `-0.5`, `.5`, `5.0e3` and `0x1.8`.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        if let Some(number) = parse_hexadecimal(text) {
            return Self::parse(format!("{number:.places$}", places = PLACES as usize).as_bytes());
        }
        // Rust also parses names such as `inf` and `NaN`, which cannot be added.
        let is_number = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E'));
        let rough: f64 = text.parse().ok().filter(|number: &f64| is_number && number.is_finite())?;
        Some(exact(text).map_or(Self::Rough(rough), Self::Exact))
    }

    pub(crate) fn of_integer(number: i128) -> Self {
        number.checked_mul(UNIT).map_or(Self::Rough(number as f64), Self::Exact)
    }

    /// The sum; `None` where it is no finite number.
    pub fn plus(self, other: Self) -> Option<Self> {
        if let (Self::Exact(one), Self::Exact(other)) = (self, other)
            && let Some(sum) = one.checked_add(other)
        {
            return Some(Self::Exact(sum));
        }
        Some(self.rough() + other.rough()).filter(|sum| sum.is_finite()).map(Self::Rough)
    }

    fn rough(self) -> f64 {
        match self {
            Self::Exact(units) => units as f64 / UNIT as f64,
            Self::Rough(number) => number,
        }
    }
}

/// Parses forms such as `0x10` and `-0x1.8p3`. The exponent is decimal, and gives a power of two.
#[cold]
pub fn parse_hexadecimal(text: &str) -> Option<f64> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let number = unsigned.strip_prefix('0')?.strip_prefix(['x', 'X'])?;
    let (digits, exponent) = number.split_once(['p', 'P']).unwrap_or((number, "0"));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }
    let mut exponent = i64::from(exponent.parse::<i32>().ok()?) - 4 * i64::try_from(fraction.len()).ok()?;
    let mut mantissa = 0_u64;
    for digit in whole.chars().chain(fraction.chars()) {
        let digit = u64::from(digit.to_digit(16)?);
        if mantissa >> 60 == 0 {
            mantissa = mantissa << 4 | digit;
        } else {
            // Further digits only decide the rounding.
            mantissa |= u64::from(digit != 0);
            exponent += 4;
        }
    }
    // Two factors, because the power alone may be out of range where the product is not.
    let exponent = exponent.clamp(-2000, 2000) as i32;
    let magnitude = mantissa as f64 * 2_f64.powi(exponent / 2) * 2_f64.powi(exponent - exponent / 2);
    Some(if text.starts_with('-') { -magnitude } else { magnitude })
}

/// The number in units of the last place, if it is exactly representable.
fn exact(text: &str) -> Option<i128> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let exponent: i32 = exponent.parse().ok()?;
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let fraction = fraction.trim_end_matches('0');
    let (sign, whole) = match whole.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, whole.strip_prefix('+').unwrap_or(whole)),
    };
    let digits = whole.bytes().chain(fraction.bytes());
    let number = digits.into_iter().try_fold(0_i128, |number, digit| {
        number.checked_mul(10)?.checked_add(i128::from(digit.checked_sub(b'0').filter(|digit| *digit < 10)?))
    })?;
    let behind = i32::try_from(fraction.len()).ok()?.checked_sub(exponent)?;
    let shift = u32::try_from(i32::try_from(PLACES).expect("it is small").checked_sub(behind)?).ok()?;
    number.checked_mul(10_i128.checked_pow(shift)?)?.checked_mul(sign)
}

/// Without an exponent, and without zeros at the end.
impl fmt::Display for Decimal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = match *self {
            Self::Exact(units) => units,
            Self::Rough(number) => return write!(formatter, "{number}"),
        };
        let (sign, units) = (if units < 0 { "-" } else { "" }, units.unsigned_abs());
        let (whole, rest) = (units / UNIT.unsigned_abs(), units % UNIT.unsigned_abs());
        write!(formatter, "{sign}{whole}")?;
        if rest > 0 {
            let fraction = format!("{rest:0width$}", width = PLACES as usize);
            write!(formatter, ".{}", fraction.trim_end_matches('0'))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(one: &str, other: &str) -> String {
        let read = |text: &str| Decimal::parse(text.as_bytes()).expect(text);
        read(one).plus(read(other)).map_or_else(|| "infinite".to_owned(), |sum| sum.to_string())
    }

    #[test]
    fn sums_are_what_people_expect() {
        let cases = [
            ("10.50", "0.1", "10.6"),
            ("0.1", "0.2", "0.3"),
            ("5.0e3", "2.0e2", "5200"),
            ("3", "-5", "-2"),
            ("0x10", "-0x1.8p-1", "15.25"),
            ("1.5", "-1.5", "0"),
            ("-.25", "+.5", "0.25"),
            ("3000000.1", "0.2", "3000000.3"),
            ("1e-17", "1e-17", "0.00000000000000002"),
            ("-0.5", "0.25", "-0.25"),
            ("1e300", "1", &format!("{}", 1e300)),
            ("1.7e308", "1.7e308", "infinite"),
            ("170141183460469231731", "1", "170141183460469231732"),
        ];
        for (one, other, expected) in cases {
            assert_eq!(sum(one, other), expected, "{one} + {other}");
        }
    }

    #[test]
    fn what_is_no_number_is_refused() {
        for text in
            ["", " 1", "1 ", "abc", "nan", "inf", "-infinity", "1e", "1e400", "0x1p1024", "1,5", ".", "--1", "1.2.3"]
        {
            assert_eq!(Decimal::parse(text.as_bytes()), None, "{text:?}");
        }
        assert_eq!(Decimal::parse(&[0xff]), None);
    }
}

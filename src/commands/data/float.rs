//! Floating-point arguments, in the forms that C's `strtod` reads: decimal, hexadecimal, or infinity by name.

use annulus_object::value::decimal::parse_hexadecimal;

/// Parses a number. Overflow gives infinity, and underflow gives zero.
pub(crate) fn parse_saturating(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?;
    text.parse().ok().or_else(|| parse_hexadecimal(text)).filter(|number| !number.is_nan())
}

/// Parses a number, which may be infinite by name but not by overflow.
pub(crate) fn parse(text: &[u8]) -> Option<f64> {
    parse_saturating(text).filter(|number| number.is_finite() || !text.iter().any(u8::is_ascii_digit))
}

/// Whether the text of a number has only zeros before its exponent.
pub(crate) fn is_zero(text: &[u8]) -> bool {
    let exponent_mark = if text.iter().any(|byte| byte.eq_ignore_ascii_case(&b'x')) { b'p' } else { b'e' };
    let mut mantissa = text.iter().take_while(|byte| !byte.eq_ignore_ascii_case(&exponent_mark));
    mantissa.all(|byte| *byte == b'0' || !byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hexadecimal_numbers_have_their_value() {
        let cases = [
            ("0x10", 16.0),
            ("-0X1.8P-1", -0.75),
            ("+0x.8", 0.5),
            ("0xe.", 14.0),
            ("0x0p99999", 0.0),
            ("0x1p-1074", 5e-324),
            ("0x1.fffffffffffffp1023", f64::MAX),
            ("0x1.00000000000008", 1.0),
            ("0x1.000000000000080000001", 1.0 + f64::EPSILON),
        ];
        for (text, expected) in cases {
            assert_eq!(parse(text.as_bytes()), Some(expected), "{text}");
            assert_eq!(is_zero(text.as_bytes()), expected == 0.0, "{text}");
        }
    }

    #[test]
    fn malformed_and_overflowing_numbers_are_refused() {
        for text in ["", "nan", "1e400", "0x", "0x.", "0xg", "0x1p", "0x-1", "--0x1", "0x1.2.3", " 0x1", "0x1p1024"] {
            assert_eq!(parse(text.as_bytes()), None, "{text:?}");
        }
    }
}

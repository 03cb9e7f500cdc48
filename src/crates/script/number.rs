//! Numbers as text, in the layout of Redis (`d2string` and `fpconv_dtoa`).
//!
//! The digits are the shortest that read back as the same number. Redis uses Grisu2, which now and then finds other
//! digits for the same number.

/// Redis writes integers up to this size with all their digits.
const INTEGER_MAX: f64 = (1u64 << 62) as f64;

/// The text of a number that is an argument of a command.
pub(crate) fn argument_text(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() <= INTEGER_MAX {
        return (number as i64).to_string();
    }
    let sign = if number.is_sign_negative() { "-" } else { "" };
    let scientific = format!("{:e}", number.abs());
    let Some((mantissa, exponent)) = scientific.split_once('e') else {
        return format!("{sign}{}", scientific.to_lowercase());
    };
    let exponent: i32 = exponent.parse().expect("Rust prints an exponent in decimal");
    let decimals = mantissa.len().saturating_sub("0.".len()) as i32 - exponent;
    let is_plain = if decimals <= 0 { decimals >= -7 } else { decimals < 7 || exponent.abs() < 4 };
    if is_plain { number.to_string() } else { format!("{sign}{mantissa}e{exponent:+}") }
}

/// The text of `{double = number}` in a reply.
pub(crate) fn reply_text(number: f64) -> String {
    if number.is_nan() || number == 0.0 { number.to_string().to_lowercase() } else { argument_text(number) }
}

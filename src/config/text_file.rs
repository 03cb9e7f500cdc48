//! Decodes text files as editors save them: with a byte-order mark, in UTF-16, with any system's line endings.
//!
//! Invariant: a file decodes to the text that its author saw, or is refused with the reason.

/// The byte-order mark that some editors put before UTF-8. It is not part of the text.
pub const MARK: &str = "\u{feff}";

/// Why a file could not be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoText {
    /// A legacy encoding, most likely.
    #[error("line {line} is not UTF-8: save the file as UTF-8")]
    Encoding {
        /// The line number, from 1.
        line: usize,
    },
    /// UTF-16 that is truncated, damaged, or lacks its byte-order mark.
    #[error("it looks like UTF-16, but not all of it can be read: save the file as UTF-8")]
    Utf16,
}

/// The text of a file.
pub fn decode(bytes: &[u8]) -> Result<String, NoText> {
    match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        // Text has no zero bytes, but in UTF-16 every other byte of ASCII is zero.
        _ if bytes.contains(&0) => Err(NoText::Utf16),
        _ => match std::str::from_utf8(bytes) {
            Ok(text) => Ok(text.strip_prefix(MARK).unwrap_or(text).to_owned()),
            Err(error) => {
                let before = &bytes[..error.valid_up_to()];
                Err(NoText::Encoding { line: 1 + before.iter().filter(|byte| **byte == b'\n').count() })
            }
        },
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, NoText> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let units: Vec<u16> = pairs.iter().map(|pair| unit(*pair)).collect();
    String::from_utf16(&units).ok().filter(|_| rest.is_empty()).ok_or(NoText::Utf16)
}

/// A hint for a line that contains a word processor's typographic quotes or special spaces.
pub fn typography(line: &str) -> Option<String> {
    special_space(line).or_else(|| {
        let quote = line.chars().find(|char| matches!(char, '“' | '”' | '„' | '‟' | '‘' | '’' | '‚' | '«' | '»'))?;
        Some(format!("the line has the typographic quote {quote}: write a plain \""))
    })
}

/// A hint for a line with a character that looks like a space, or like nothing, and separates no words.
pub(crate) fn special_space(line: &str) -> Option<String> {
    line.chars().find_map(|char| {
        let (name, advice) = match char {
            '\u{a0}' | '\u{2007}' | '\u{202f}' => ("a no-break space", "write a plain space"),
            '\u{ad}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2060}' | '\u{feff}' => {
                ("an invisible character", "delete it")
            }
            _ if char.is_whitespace() && !char.is_ascii() => ("a special space", "write a plain space"),
            _ => return None,
        };
        Some(format!("the line has {name} (U+{:04X}): {advice}", u32::from(char)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_text_in_every_encoding_that_says_what_it_is() {
        let text = "listen = \"ä\"\r\ncache = 1\n";
        let units = || text.encode_utf16();
        let little: Vec<u8> = [0xff, 0xfe].into_iter().chain(units().flat_map(u16::to_le_bytes)).collect();
        let big: Vec<u8> = [0xfe, 0xff].into_iter().chain(units().flat_map(u16::to_be_bytes)).collect();
        for bytes in [text.as_bytes(), format!("{MARK}{text}").as_bytes(), &little, &big] {
            assert_eq!(decode(bytes).as_deref(), Ok(text));
        }
        assert_eq!(decode(&little[..little.len() - 1]), Err(NoText::Utf16));
        assert_eq!(decode(&little[2..]), Err(NoText::Utf16), "it does not say so");
        assert_eq!(decode(b"a\nb\xe4"), Err(NoText::Encoding { line: 2 }));
    }
}

//! Redis' glob patterns, for KEYS, SCAN, CONFIG GET and COMMAND LIST.
//!
//! `*` matches any bytes, `?` one byte, `[abc]` `[a-z]` `[^a]` a class or its complement, and `\x` a literal x.
//! Matching is on bytes, with no special meaning for `/`. Malformed patterns behave as in Redis: an unclosed class ends
//! with the pattern, and a trailing backslash is literal.
//!
//! On a mismatch only the last `*` backtracks, by consuming one more byte. That suffices, because it can absorb anything that
//! an earlier `*` could. A pattern that backtracks much is matched by the Shift-And algorithm instead.
//!
//! Invariant: no recursion, and at most one pass over the text for each 64 elements of the pattern, beside a few for backtracking.

use std::borrow::Cow;

/// A class with all bytes, each of them escaped, has this length.
const CLASS_BYTES_MAX: usize = 2 + 2 * 256;
/// Backtracking may read the text so many times again.
const REPEATED_PASSES_MAX: usize = 4;

/// Whether the whole text matches.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    glob(pattern, text, |byte| byte)
}

/// Like `matches`, ignoring ASCII case.
pub fn matches_ignoring_case(pattern: &[u8], text: &[u8]) -> bool {
    glob(pattern, text, |byte| byte.to_ascii_lowercase())
}

/// Whether a pattern has no special characters, so that a lookup can replace a scan.
pub fn is_literal(pattern: &[u8]) -> bool {
    literal_prefix(pattern).len() == pattern.len()
}

/// The bytes before a pattern's first special character. Every text that matches begins with them.
pub(crate) fn literal_prefix(pattern: &[u8]) -> &[u8] {
    let special = pattern.iter().position(|byte| matches!(byte, b'*' | b'?' | b'[' | b'\\'));
    &pattern[..special.unwrap_or(pattern.len())]
}

/// A pattern for [`matches`] that matches the same texts, and has no element that is costly to read. Use it for a client's
/// pattern that has no limit, before that meets many texts.
pub(crate) fn simplified(pattern: &[u8]) -> Cow<'_, [u8]> {
    simplify(pattern, |byte| byte)
}

/// The same for [`matches_ignoring_case`].
pub(crate) fn simplified_ignoring_case(pattern: &[u8]) -> Cow<'_, [u8]> {
    simplify(pattern, |byte| byte.to_ascii_lowercase())
}

/// Joins consecutive stars, and replaces a long class with the list of its bytes.
fn simplify(pattern: &[u8], fold: impl Fn(u8) -> u8 + Copy) -> Cow<'_, [u8]> {
    if pattern.len() <= CLASS_BYTES_MAX {
        return pattern.into();
    }
    let mut simple = Vec::new();
    let mut rest = pattern;
    while let [first, ..] = rest {
        let length = match first {
            b'*' => rest.iter().take_while(|byte| **byte == b'*').count(),
            b'[' => walk_class(rest, fold, |_, _| {}),
            b'\\' => rest.len().min(2),
            b'?' => 1,
            _ => literal_prefix(rest).len(),
        };
        let (element, after) = rest.split_at(length);
        match first {
            b'*' => simple.push(b'*'),
            b'[' if length > CLASS_BYTES_MAX => list_class(element, fold, &mut simple),
            _ => simple.extend_from_slice(element),
        }
        rest = after;
    }
    simple.into()
}

/// Appends a class that names each byte of another one once.
fn list_class(class: &[u8], fold: impl Fn(u8) -> u8 + Copy, out: &mut Vec<u8>) {
    // By its first byte, the last byte of the longest range.
    let mut range_ends = [None; 256];
    walk_class(class, fold, |low, high| range_ends[usize::from(low)] = range_ends[usize::from(low)].max(Some(high)));
    out.push(b'[');
    let mut end = None;
    for byte in 0..=u8::MAX {
        end = end.max(range_ends[usize::from(byte)]);
        if fold(byte) == byte && (end >= Some(byte)) != is_negated(class) {
            out.extend_from_slice(&[b'\\', byte]);
        }
    }
    out.push(b']');
}

fn glob(pattern: &[u8], text: &[u8], fold: impl Fn(u8) -> u8 + Copy) -> bool {
    let (mut at, mut read) = (0, 0);
    // The backtrack point: the pattern position after the last `*`, and the first text byte that it has not consumed.
    let mut star: Option<(usize, usize)> = None;
    let mut repeated_bytes = 0;
    loop {
        if pattern.get(at) == Some(&b'*') {
            at += 1;
            if at == pattern.len() {
                return true;
            }
            star = Some((at, read));
            continue;
        }
        let Some(&byte) = text.get(read) else {
            return at == pattern.len();
        };
        if let Some(length) = match_one(&pattern[at..], byte, fold) {
            at += length;
            read += 1;
            continue;
        }
        let Some((after, taken)) = star else {
            return false;
        };
        repeated_bytes += read - taken;
        if repeated_bytes > REPEATED_PASSES_MAX * text.len() {
            return shift_and(&pattern[after - 1..], &text[taken..], fold);
        }
        star = Some((after, taken + 1));
        (at, read) = (after, taken + 1);
    }
}

/// Matches a pattern that begins with `*`. Each pass over the text follows 64 of its elements, with one bit for each.
#[cold]
fn shift_and(mut pattern: &[u8], text: &[u8], fold: impl Fn(u8) -> u8 + Copy) -> bool {
    // By length: whether the elements of the earlier passes match that prefix of the text.
    let mut matched = vec![true; text.len() + 1];
    pattern = without_leading_stars(pattern);
    while !pattern.is_empty() && matched.contains(&true) {
        let block = Block::take(&mut pattern, fold);
        let mut state = 0;
        let mut was_matched = std::mem::take(&mut matched[0]);
        for (byte, is_matched) in text.iter().zip(&mut matched[1..]) {
            let advanced = (state << 1 | u64::from(was_matched)) & block.accepting[usize::from(fold(*byte))];
            state = advanced | state & block.before_star;
            was_matched = std::mem::replace(is_matched, state & block.last != 0);
        }
    }
    matched[text.len()]
}

fn without_leading_stars(pattern: &[u8]) -> &[u8] {
    &pattern[pattern.iter().take_while(|byte| **byte == b'*').count()..]
}

/// Up to 64 elements of a pattern, other than stars. Each field has one bit for each.
struct Block {
    /// By byte: the elements that match it.
    accepting: [u64; 256],
    before_star: u64,
    last: u64,
}

impl Block {
    /// Takes the first elements of a pattern that begins with no star, and the stars behind them.
    fn take(pattern: &mut &[u8], fold: impl Fn(u8) -> u8 + Copy) -> Self {
        let mut block = Self { accepting: [0; 256], before_star: 0, last: 0 };
        for bit in (0..u64::BITS).map(|number| 1 << number) {
            let mut accept = |low: u8, high: u8| {
                block.accepting[usize::from(low)..=usize::from(high)].iter_mut().for_each(|bits| *bits |= bit);
            };
            let length = match **pattern {
                [] => break,
                [b'[', ..] => walk_class(pattern, fold, accept),
                [b'?', ..] => {
                    accept(0, u8::MAX);
                    1
                }
                [b'\\', literal, ..] | [literal, ..] => {
                    accept(fold(literal), fold(literal));
                    if pattern[0] == b'\\' { pattern.len().min(2) } else { 1 }
                }
            };
            if pattern[0] == b'[' && is_negated(pattern) {
                block.accepting.iter_mut().for_each(|bits| *bits ^= bit);
            }
            if pattern.get(length) == Some(&b'*') {
                block.before_star |= bit;
            }
            block.last = bit;
            *pattern = without_leading_stars(&pattern[length..]);
        }
        block
    }
}

/// The length of the element at the start of the pattern, when it matches the byte.
fn match_one(pattern: &[u8], byte: u8, fold: impl Fn(u8) -> u8 + Copy) -> Option<usize> {
    let (found, length) = match *pattern {
        [] => (false, 0),
        [b'?', ..] => (true, 1),
        [b'[', ..] => match_class(pattern, byte, fold),
        [b'\\', literal, ..] => (fold(literal) == fold(byte), 2),
        [literal, ..] => (fold(literal) == fold(byte), 1),
    };
    found.then_some(length)
}

/// Whether the class at the start of the pattern holds the byte, and the length of the class.
fn match_class(pattern: &[u8], byte: u8, fold: impl Fn(u8) -> u8 + Copy) -> (bool, usize) {
    let byte = fold(byte);
    let mut is_found = false;
    let length = walk_class(pattern, fold, |low, high| is_found |= (low..=high).contains(&byte));
    (is_found != is_negated(pattern), length)
}

fn is_negated(class: &[u8]) -> bool {
    class.get(1) == Some(&b'^')
}

/// Visits the lowest and the highest byte of each range in the class at the start of the pattern. Returns the length of the class.
fn walk_class(pattern: &[u8], fold: impl Fn(u8) -> u8, mut visit: impl FnMut(u8, u8)) -> usize {
    let mut at = if is_negated(pattern) { 2 } else { 1 };
    loop {
        let (one, other, length) = match pattern[at..] {
            [] => return at,
            [b'\\', literal, ..] => (literal, literal, 2),
            [b']', ..] => return at + 1,
            [one, b'-', other, ..] => (one, other, 3),
            [literal, ..] => (literal, literal, 1),
        };
        visit(fold(one).min(fold(other)), fold(one).max(fold(other)));
        at += length;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(pattern: &str, yes: &[&str], no: &[&str]) {
        for text in yes {
            assert!(matches(pattern.as_bytes(), text.as_bytes()), "{pattern} should match {text}");
        }
        for text in no {
            assert!(!matches(pattern.as_bytes(), text.as_bytes()), "{pattern} should not match {text}");
        }
    }

    #[test]
    fn patterns() {
        check("", &[""], &["a"]);
        check("*", &["", "a", "abc"], &[]);
        check("**", &["", "a"], &[]);
        check("h?llo", &["hello", "hxllo"], &["hllo", "heello", "hello "]);
        check("h*llo", &["hllo", "heeeello"], &["hell", "ahllo"]);
        check("h[ae]llo", &["hello", "hallo"], &["hillo", "hllo"]);
        check("h[^e]llo", &["hallo", "hbllo"], &["hello"]);
        check("h[a-b]llo", &["hallo", "hbllo"], &["hcllo"]);
        check("h[b-a]llo", &["hallo", "hbllo"], &["hcllo"]);
        check("a*b*c", &["abc", "axxbxxc", "abcbc"], &["acb", "ab"]);
        check("*abc*", &["abc", "xabcx", "ababc"], &["ab", "acb"]);
        check("*?*?", &["ab", "abc"], &["a", ""]);
        check(r"h\?llo", &["h?llo"], &["hello"]);
        check(r"a\", &[r"a\"], &["a"]);
        check(r"[\]]", &["]"], &["\\"]);
        check("[a-]", &["a", "]", "^"], &["b"]);
        check("[ab", &["a", "b"], &["c"]);
        check("[", &[], &["[", ""]);
        check("[^", &["x"], &[""]);
        check("[]", &[], &["a", ""]);
        check("[^]", &["a"], &[""]);
    }

    #[test]
    fn case_and_literals() {
        assert!(matches_ignoring_case(b"MAX[A-M]*", b"maxmemory"));
        assert!(!matches(b"MAX*", b"maxmemory"));
        assert!(is_literal(b"plain:{key}^]"));
        for pattern in ["*", "a?", "[a]", "\\a"] {
            assert!(!is_literal(pattern.as_bytes()));
        }
    }

    #[test]
    fn many_stars_end_soon() {
        let pattern = [b"a*".repeat(5_000), b"b".to_vec()].concat();
        assert!(!matches(&pattern, &vec![b'a'; 20_000]));
    }

    #[test]
    fn shift_and_follows_a_pattern_of_several_blocks() {
        let element = r"[^b]?\*[x-z]*";
        for count in [15, 16, 17, 40] {
            let pattern = format!("*{}b", element.repeat(count));
            let is_match = |text: String| shift_and(pattern.as_bytes(), text.as_bytes(), |byte| byte);
            assert!(
                is_match(format!("{}b", "ab*y".repeat(count))) && is_match(format!("c{}b", "aa*zbb".repeat(count)))
            );
            assert!(!is_match(format!("{}b", "ab*y".repeat(count - 1))) && !is_match("ab*y".repeat(count + 1)));
            assert!(!is_match(format!("{}bb*yb", "ab*y".repeat(count - 1))));
        }
        let pattern = format!("*{}B", "A".repeat(3000));
        assert!(!matches_ignoring_case(pattern.as_bytes(), &[b'a'; 6000]));
        assert!(matches_ignoring_case(pattern.as_bytes(), &[&[b'a'; 6000][..], b"b"].concat()));
    }

    #[test]
    fn a_simplified_pattern_is_short_and_matches_the_same_texts() {
        let long = |text: &str| text.repeat(CLASS_BYTES_MAX);
        let class = |start: &str, body: &str, end: &str| format!("{start}{}{end}", long(body));
        let elements = [
            long("*"),
            class("[", "a-cX", "]"),
            class("[^", "0-_", "]"),
            class("[", r"\]\\^-", "x]"),
            class("[^", "B*", ""),
            "[*a]".into(),
            r"\*".into(),
            "\\".into(),
            "?".into(),
            "a".into(),
        ];
        let bytes = *b"abBxX*]^\\-5\0\xFF";
        let texts: Vec<Vec<u8>> =
            bytes.iter().flat_map(|one| bytes.map(|other| vec![*one, other])).chain(bytes.map(|it| vec![it])).collect();
        for pattern in elements.iter().flat_map(|one| elements.iter().map(move |other| format!("{one}{other}"))) {
            let pattern = pattern.as_bytes();
            let exact = simplified(pattern);
            let folded = simplified_ignoring_case(pattern);
            for text in &texts {
                assert_eq!(matches(&exact, text), matches(pattern, text), "{exact:?} {text:?}");
                assert_eq!(matches_ignoring_case(&folded, text), matches_ignoring_case(pattern, text), "{folded:?}");
            }
        }
        assert_eq!(*simplified(format!("{}{}", elements[0], elements[1]).as_bytes()), *br"*[\X\a\b\c]");
    }

    /// Every short pattern and text over a few bytes, against the plain recursive definition.
    #[test]
    fn agrees_with_the_definition() {
        fn defined(pattern: &[u8], text: &[u8]) -> bool {
            match (pattern, text) {
                ([], []) => true,
                ([b'*', rest @ ..], _) => (0..=text.len()).any(|taken| defined(rest, &text[taken..])),
                (_, [byte, left @ ..]) => {
                    match_one(pattern, *byte, |byte| byte).is_some_and(|length| defined(&pattern[length..], left))
                }
                _ => false,
            }
        }
        let words = |alphabet: &[u8], length: u32| -> Vec<Vec<u8>> {
            let base = alphabet.len();
            let word = |number: usize, length: u32| -> Vec<u8> {
                (0..length).map(|at| alphabet[number / base.pow(at) % base]).collect()
            };
            (0..=length).flat_map(|n| (0..base.pow(n)).map(move |i| (i, n))).map(|(i, n)| word(i, n)).collect()
        };
        let texts = words(b"ab", 5);
        for pattern in words(b"ab*?", 5) {
            for text in &texts {
                assert_eq!(matches(&pattern, text), defined(&pattern, text), "{pattern:?} {text:?}");
                if pattern.starts_with(b"*") {
                    assert_eq!(shift_and(&pattern, text, |byte| byte), defined(&pattern, text), "{pattern:?} {text:?}");
                }
            }
        }
    }
}

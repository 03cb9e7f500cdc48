//! Lua's patterns (reference manual 5.1, section 5.4.1), matched under the time limit.
//!
//! Lua's own matcher can backtrack for hours without running the hook, and a long pattern overflows its C stack.
//! This matcher counts each step and keeps its open choices in a bounded list.

use crate::native::Native;
use mlua::{MultiValue, Result, Value};
use smallvec::SmallVec;
use std::ops::{Range, RangeInclusive};

const CAPTURES_MAX: usize = 32;
const CHOICES_MAX: usize = 10_000;

#[derive(Clone, Copy)]
struct Capture {
    start: usize,
    end: usize,
    is_position: bool,
}

/// The position of a match in progress.
#[derive(Clone, Copy)]
struct Cursor<'a> {
    at: usize,
    pattern: &'a [u8],
    /// How many captures have begun.
    captures: usize,
    /// One bit for each capture that has not ended.
    open: u32,
}

/// A backtracking point: the other ways to match a repeated item.
enum Choice<'a> {
    /// Goes on at one of these offsets, the last one first.
    Fewer(RangeInclusive<usize>),
    /// Takes one more byte of this class.
    More(&'a [u8]),
}

pub(crate) struct Matcher<'a> {
    native: &'a Native<'a>,
    subject: &'a [u8],
    pattern: &'a [u8],
    /// A pattern has no alternatives, so a new attempt overwrites all that a failed attempt has written here.
    captures: SmallVec<[Capture; 4]>,
    choices: SmallVec<[(Cursor<'a>, Choice<'a>); 4]>,
}

impl<'a> Matcher<'a> {
    /// The caller removes a leading `^` from `pattern`.
    pub(crate) fn new(native: &'a Native<'a>, subject: &'a [u8], pattern: &'a [u8]) -> Self {
        Self { native, subject, pattern, captures: SmallVec::new(), choices: SmallVec::new() }
    }

    /// The first match that begins at `from`, or later unless `is_anchored`.
    pub(crate) fn find(&mut self, from: usize, is_anchored: bool) -> Result<Option<Range<usize>>> {
        for start in (from..=self.subject.len()).take(if is_anchored { 1 } else { usize::MAX }) {
            if let Some(end) = self.match_at(start)? {
                return Ok(Some(start..end));
            }
        }
        Ok(None)
    }

    /// A capture of the last match. Without captures in the pattern, the first one is the `whole` match.
    pub(crate) fn capture(&self, index: usize, whole: &Range<usize>) -> Result<Value> {
        match self.captures.get(index) {
            Some(capture) if capture.is_position => Ok(Value::Integer(capture.start as i64 + 1)),
            Some(capture) => self.native.string(&self.subject[capture.start..capture.end]),
            None if index == 0 => self.native.string(&self.subject[whole.clone()]),
            None => Err(self.native.error("invalid capture index")),
        }
    }

    pub(crate) fn captures(&self, whole: &Range<usize>) -> Result<MultiValue> {
        (0..self.captures.len().max(1)).map(|index| self.capture(index, whole)).collect()
    }

    pub(crate) fn has_captures(&self) -> bool {
        !self.captures.is_empty()
    }

    fn match_at(&mut self, at: usize) -> Result<Option<usize>> {
        self.choices.clear();
        let mut cursor = Cursor { at, pattern: self.pattern, captures: 0, open: 0 };
        while !cursor.pattern.is_empty() {
            self.native.run.spend(1)?;
            match self.step(&mut cursor)? {
                Some(length) => cursor.at += length,
                None => match self.backtrack()? {
                    Some(other) => cursor = other,
                    None => return Ok(None),
                },
            }
        }
        if cursor.open == 0 { Ok(Some(cursor.at)) } else { Err(self.native.error("unfinished capture")) }
    }

    fn backtrack(&mut self) -> Result<Option<Cursor<'a>>> {
        while let Some((cursor, mut choice)) = self.choices.pop() {
            let next = match &mut choice {
                Choice::Fewer(offsets) => offsets.next_back(),
                Choice::More(class) => self.is_at(class, cursor.at)?.then_some(cursor.at + 1),
            };
            if let Some(at) = next {
                let cursor = Cursor { at, ..cursor };
                self.choices.push((cursor, choice));
                return Ok(Some(cursor));
            }
        }
        Ok(None)
    }

    /// Takes one item from the pattern. Returns how many bytes the item matches, if it matches.
    fn step(&mut self, cursor: &mut Cursor<'a>) -> Result<Option<usize>> {
        let (item_bytes, length) = match *cursor.pattern {
            [b'(', ..] => (1, self.begin_capture(cursor).map(|()| Some(0))?),
            [b')', ..] => (1, self.end_capture(cursor).map(|()| Some(0))?),
            [b'$'] => (1, (cursor.at == self.subject.len()).then_some(0)),
            [b'%', b'b', open, close, ..] => (4, self.balanced(cursor.at, open, close)?),
            [b'%', b'b', ..] => return Err(self.native.error("unbalanced pattern")),
            [b'%', b'f', b'[', ..] => {
                let set = self.class(&cursor.pattern[2..])?;
                let has = |byte: Option<&u8>| class_has(set, byte.copied().unwrap_or(0));
                let is_frontier = !has(self.subject[..cursor.at].last()) && has(self.subject.get(cursor.at));
                (2 + set.len(), is_frontier.then_some(0))
            }
            [b'%', b'f', ..] => return Err(self.native.error("missing '[' after '%f' in pattern")),
            [b'%', digit @ b'0'..=b'9', ..] => (2, self.same_as_capture(cursor, digit)?),
            _ => return self.repetition(cursor),
        };
        cursor.pattern = &cursor.pattern[item_bytes..];
        Ok(length)
    }

    fn repetition(&mut self, cursor: &mut Cursor<'a>) -> Result<Option<usize>> {
        let class = self.class(cursor.pattern)?;
        let suffix = cursor.pattern.get(class.len()).filter(|byte| matches!(byte, b'*' | b'+' | b'?' | b'-'));
        cursor.pattern = &cursor.pattern[class.len() + usize::from(suffix.is_some())..];
        if self.choices.len() == CHOICES_MAX {
            return Err(self.native.error("pattern too complex"));
        }
        let (least, most) = match suffix {
            None => (1, 1),
            Some(b'?') => (0, 1),
            Some(b'*') => (0, usize::MAX),
            Some(b'+') => (1, usize::MAX),
            Some(_) => {
                self.choices.push((*cursor, Choice::More(class)));
                (0, 0)
            }
        };
        let mut length = 0;
        while length < most && self.is_at(class, cursor.at + length)? {
            length += 1;
        }
        if length > least {
            self.choices.push((*cursor, Choice::Fewer(cursor.at + least..=cursor.at + length - 1)));
        }
        Ok((length >= least).then_some(length))
    }

    fn begin_capture(&mut self, cursor: &mut Cursor<'a>) -> Result<()> {
        if cursor.captures == CAPTURES_MAX {
            return Err(self.native.error("too many captures"));
        }
        self.captures.truncate(cursor.captures);
        self.captures.push(Capture {
            start: cursor.at,
            end: cursor.at,
            is_position: cursor.pattern.starts_with(b"()"),
        });
        cursor.open |= 1 << cursor.captures;
        cursor.captures += 1;
        Ok(())
    }

    fn end_capture(&mut self, cursor: &mut Cursor<'a>) -> Result<()> {
        let index = cursor.open.checked_ilog2().ok_or_else(|| self.native.error("invalid pattern capture"))?;
        cursor.open ^= 1 << index;
        self.captures[index as usize].end = cursor.at;
        Ok(())
    }

    fn same_as_capture(&self, cursor: &Cursor<'a>, digit: u8) -> Result<Option<usize>> {
        let index = usize::from(digit.wrapping_sub(b'1'));
        if index >= cursor.captures || cursor.open & (1 << index) != 0 {
            return Err(self.native.error("invalid capture index"));
        }
        let Capture { start, end, is_position } = self.captures[index];
        self.native.run.spend_bytes(end - start)?;
        Ok((!is_position && self.subject[cursor.at..].starts_with(&self.subject[start..end])).then_some(end - start))
    }

    fn balanced(&self, at: usize, open: u8, close: u8) -> Result<Option<usize>> {
        let Some(inside) = self.subject[at..].strip_prefix(&[open]) else { return Ok(None) };
        let mut depth = 1;
        let end = inside.iter().position(|byte| {
            depth += if *byte == close { -1 } else { i64::from(*byte == open) };
            depth == 0
        });
        self.native.run.spend(end.unwrap_or(inside.len()))?;
        Ok(end.map(|end| end + 2))
    }

    /// The class at the start of `pattern`: one byte, `%` and a byte, or a set with its brackets.
    fn class(&self, pattern: &'a [u8]) -> Result<&'a [u8]> {
        let mut end = match pattern {
            [b'%'] => return Err(self.native.error("malformed pattern (ends with '%')")),
            [b'%', ..] => return Ok(&pattern[..2]),
            [b'[', b'^', ..] => 2,
            [b'[', ..] => 1,
            _ => return Ok(&pattern[..1]),
        };
        // The first member of a set may be `]`.
        while let Some(member) = pattern.get(end) {
            end += if *member == b'%' { 2 } else { 1 };
            if pattern.get(end) == Some(&b']') {
                return self.native.run.spend_bytes(end).map(|()| &pattern[..=end]);
            }
        }
        Err(self.native.error("malformed pattern (missing ']')"))
    }

    fn is_at(&self, class: &[u8], at: usize) -> Result<bool> {
        self.native.run.spend_bytes(class.len())?;
        Ok(self.subject.get(at).is_some_and(|byte| class_has(class, *byte)))
    }
}

fn class_has(class: &[u8], byte: u8) -> bool {
    match class {
        [b'.'] => true,
        [b'%', letter] => named_class_has(*letter, byte),
        [b'[', b'^', members @ .., b']'] => !set_has(members, byte),
        [b'[', members @ .., b']'] => set_has(members, byte),
        _ => class == [byte],
    }
}

fn set_has(mut members: &[u8], byte: u8) -> bool {
    let mut has = false;
    while !has {
        (has, members) = match members {
            [] => break,
            [b'%', letter, rest @ ..] => (named_class_has(*letter, byte), rest),
            [first, b'-', last, rest @ ..] => ((*first..=*last).contains(&byte), rest),
            [member, rest @ ..] => (*member == byte, rest),
        };
    }
    has
}

fn named_class_has(letter: u8, byte: u8) -> bool {
    let has = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    has == letter.is_ascii_lowercase()
}

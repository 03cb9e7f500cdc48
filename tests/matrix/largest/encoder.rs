//! Encodes commands argument by argument. This package is not optimised, and a vector for each argument would take most of its time.

use std::io::Write;

#[derive(Debug, Default)]
pub(super) struct Encoder {
    /// The commands that are complete.
    pub(super) bytes: Vec<u8>,
    /// The arguments of the next command, and their number.
    open: Vec<u8>,
    arguments: usize,
}

impl Encoder {
    pub(super) fn argument(&mut self, bytes: &[u8]) {
        self.padded(bytes, b' ', bytes.len());
    }

    pub(super) fn word(&mut self, word: &str) {
        self.argument(word.as_bytes());
    }

    pub(super) fn words(&mut self, words: &str) {
        words.split(' ').for_each(|word| self.word(word));
    }

    pub(super) fn number(&mut self, number: usize) {
        self.word(&number.to_string());
    }

    /// Adds a key, name or element that sorts by its number.
    pub(super) fn numbered(&mut self, number: usize, bytes: usize) {
        self.padded(format!("{number:08}").as_bytes(), b'x', bytes);
    }

    /// Adds an argument that begins with `head`, and is filled up to so many bytes.
    pub(super) fn padded(&mut self, head: &[u8], filler: u8, bytes: usize) {
        write!(self.open, "${}\r\n", bytes.max(head.len())).expect("a vector takes all bytes");
        self.open.extend_from_slice(head);
        if bytes > head.len() {
            self.open.extend_from_slice(&vec![filler; bytes - head.len()]);
        }
        self.open.extend_from_slice(b"\r\n");
        self.arguments += 1;
    }

    pub(super) fn end_command(&mut self) {
        write!(self.bytes, "*{}\r\n", std::mem::take(&mut self.arguments)).expect("a vector takes all bytes");
        self.bytes.append(&mut self.open);
    }

    pub(super) fn command(&mut self, words: &str) {
        self.words(words);
        self.end_command();
    }
}

//! Any arguments for a series of data commands on one key: never a panic, and exactly one reply each. Byte 2 separates
//! commands, and byte 1 arguments. A command's first two bytes choose its row, and an argument of one high byte a usual word.
#![no_main]

use annulus::commands::fuzzing::run_commands;
use annulus::commands::table::{self, Row};
use libfuzzer_sys::fuzz_target;

const WORDS: [&str; 16] = [
    "0",
    "1",
    "-1",
    "2",
    "1.5",
    "*",
    "-",
    "+",
    "(1",
    "inf",
    "0-1",
    ">",
    "u8",
    "km",
    "9223372036854775807",
    "-9223372036854775808",
];

/// One of [`WORDS`], or of the options in the command's syntax.
fn word(row: &Row, number: u8) -> &'static [u8] {
    let options = row.syntax.split(|letter: char| !letter.is_ascii_uppercase()).filter(|word| word.len() > 1);
    let words: Vec<&str> = WORDS.into_iter().chain(options).collect();
    words[usize::from(number) % words.len()].as_bytes()
}

fuzz_target!(|data: &[u8]| {
    let rows: Vec<&Row> = table::served().collect();
    let commands = data.split(|byte| *byte == 2).take(16).filter_map(|command| {
        let (number, rest) = command.split_first_chunk()?;
        let row = rows[usize::from(u16::from_le_bytes(*number)) % rows.len()];
        let arguments = rest.split(|byte| *byte == 1).map(|argument| match *argument {
            [number @ 128..=255] => word(row, number - 128),
            _ => argument,
        });
        Some((row, row.name.split('|').map(str::as_bytes).chain(arguments).collect()))
    });
    run_commands(commands);
});

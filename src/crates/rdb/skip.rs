//! Reads past the values and records that are not kept. The format gives no sizes, so each structure is followed.

use std::io::BufRead;

use crate::error::Fault;
use crate::input::Input;

/// Reads a count and that many items. `item` must consume at least one byte.
fn counted<R: BufRead>(
    input: &mut Input<R>,
    mut item: impl FnMut(&mut Input<R>) -> Result<(), Fault>,
) -> Result<(), Fault> {
    (0..input.length()?).try_for_each(|_| item(input))
}

pub(crate) fn idempotent_producers(input: &mut Input<impl BufRead>) -> Result<(), Fault> {
    input.skip_lengths(2)?; // the duration and the size of the producers' history
    counted(input, idempotent_producer)?;
    input.skip_lengths(2) // the numbers of added and of duplicate requests
}

fn idempotent_producer(input: &mut Input<impl BufRead>) -> Result<(), Fault> {
    input.skip_string()?;
    counted(input, |input| {
        input.skip_string()?; // a request, and the ID of its entry
        input.skip_lengths(2)
    })
}

pub(crate) fn array(input: &mut Input<impl BufRead>) -> Result<(), Fault> {
    let count = input.length()?;
    match input.length()? {
        0 => {}
        1 => input.skip_lengths(1)?, // the index of the last insertion
        _ => return Err(Fault::Damaged("an array has an unknown flag")),
    }
    (0..count).try_for_each(|_| {
        let _index = input.length()?;
        match input.length()? {
            0 | 3 => input.skip_string(), // a long or a short string
            1 | 2 => input.skip(8),       // an integer or a double
            _ => Err(Fault::Damaged("an array has an element of an unknown kind")),
        }
    })
}

/// Reads past a module's value or auxiliary data: the module's ID and tagged fields.
pub(crate) fn module_value(input: &mut Input<impl BufRead>) -> Result<(), Fault> {
    input.skip_lengths(1)?;
    module_fields(input)
}

fn module_fields(input: &mut Input<impl BufRead>) -> Result<(), Fault> {
    loop {
        match input.length()? {
            0 => return Ok(()),
            1 | 2 => input.skip_lengths(1)?, // a signed or an unsigned integer
            3 => input.skip(4)?,             // a float
            4 => input.skip(8)?,             // a double
            5 => input.skip_string()?,
            _ => return Err(Fault::Damaged("a module's data has a field of an unknown kind")),
        }
    }
}

/// Reads past the data that modules attach to a key since Redis 8.6: for each class, four bytes and tagged fields.
pub(crate) fn key_metadata(input: &mut Input<impl BufRead>) -> Result<(), Fault> {
    counted(input, |input| {
        input.skip(4)?;
        module_fields(input)
    })
}

/// Reads past Valkey's note of a slot migration in progress: its name and its ranges of slots.
pub(crate) fn slot_import(input: &mut Input<impl BufRead>) -> Result<(), Fault> {
    input.skip_string()?;
    counted(input, |input| input.skip_lengths(2))
}

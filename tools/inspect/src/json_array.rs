//! Writes a JSON object whose last field is an array that need not fit in memory.

use std::io::{self, Write};

use serde_json::Value;

pub(crate) struct JsonArray<'a> {
    out: &'a mut dyn Write,
    is_empty: bool,
}

impl<'a> JsonArray<'a> {
    /// Writes the fields of `object`, which has at least one, and begins the array `name`.
    pub(crate) fn begin(object: &Value, name: &str, out: &'a mut dyn Write) -> io::Result<Self> {
        write!(out, "{},\"{name}\":[", object.to_string().strip_suffix('}').expect("it is an object"))?;
        Ok(Self { out, is_empty: true })
    }

    /// The output for one more item.
    pub(crate) fn item(&mut self) -> io::Result<&mut dyn Write> {
        if !std::mem::take(&mut self.is_empty) {
            write!(self.out, ",")?;
        }
        Ok(self.out)
    }

    /// Ends the array and its object.
    pub(crate) fn end(self) -> io::Result<()> {
        write!(self.out, "]}}")
    }
}

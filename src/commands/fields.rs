//! Map replies whose fields have names.

use std::fmt::Display;

use annulus_net::resp::{Protocol, writer};

/// Builds a map reply field by field. The header is written once the number of fields is known.
pub(crate) struct Fields {
    protocol: Protocol,
    count: usize,
    bytes: Vec<u8>,
}

impl Fields {
    pub(crate) fn new(protocol: Protocol) -> Self {
        Self { protocol, count: 0, bytes: Vec::new() }
    }

    pub(crate) fn field(mut self, name: &str, write: impl FnOnce(&mut Vec<u8>)) -> Self {
        self.count += 1;
        writer::bulk(&mut self.bytes, name.as_bytes());
        write(&mut self.bytes);
        self
    }

    pub(crate) fn text(self, name: &str, value: impl Display) -> Self {
        self.field(name, |out| writer::bulk(out, value.to_string().as_bytes()))
    }

    pub(crate) fn optional(self, name: &str, value: Option<impl Display>) -> Self {
        let protocol = self.protocol;
        self.field(name, |out| match value {
            Some(value) => writer::bulk(out, value.to_string().as_bytes()),
            None => writer::null(out, protocol),
        })
    }

    pub(crate) fn number(self, name: &str, value: u64) -> Self {
        self.field(name, |out| writer::integer(out, i64::try_from(value).unwrap_or(i64::MAX)))
    }

    pub(crate) fn signed(self, name: &str, value: Option<i64>) -> Self {
        let protocol = self.protocol;
        self.field(name, |out| match value {
            Some(value) => writer::integer(out, value),
            None => writer::null(out, protocol),
        })
    }

    /// A number that may be unknown.
    pub(crate) fn count(self, name: &str, value: Option<u64>) -> Self {
        self.signed(name, value.map(|value| i64::try_from(value).unwrap_or(i64::MAX)))
    }

    pub(crate) fn map(self, name: &str, fields: Self) -> Self {
        self.field(name, |out| fields.write(out))
    }

    /// A list of maps.
    pub(crate) fn rows(self, name: &str, rows: impl IntoIterator<Item = Self>) -> Self {
        self.field(name, |out| write_list(out, rows, |out, row| row.write(out)))
    }

    pub(crate) fn flag(self, name: &str, value: bool) -> Self {
        let protocol = self.protocol;
        self.field(name, |out| writer::boolean(out, protocol, value))
    }

    pub(crate) fn write(self, out: &mut Vec<u8>) {
        writer::map_header(out, self.protocol, self.count);
        out.extend_from_slice(&self.bytes);
    }
}

/// Writes an array with one element for each item.
pub(crate) fn write_list<T>(out: &mut Vec<u8>, items: impl IntoIterator<Item = T>, write: impl Fn(&mut Vec<u8>, T)) {
    let items: Vec<T> = items.into_iter().collect();
    writer::array_header(out, items.len());
    items.into_iter().for_each(|item| write(out, item));
}

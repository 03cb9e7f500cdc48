//! The libraries of FUNCTION LOAD. `functions.lua` runs a library's body, which registers its functions.
//!
//! The stored form names the functions, so that a node lists and finds them without running Lua:
//!
//! ```text
//! varint  functions
//!         of each: name, flags (1 byte), whether it has a description (1 byte), description
//!         the source, with its `#!lua name=` line
//! ```
//!
//! Names and descriptions have a varint length.

use crate::script::FLAGS;
use crate::{Script, sha};
use annulus_base::bytes::{Reader, put_bytes, put_varint};
use mlua::{LuaString, Table};
use std::sync::Arc;

/// The time limit cannot interrupt the compiler, so its input is limited.
const SOURCE_BYTES_MAX: usize = 256 << 10;
const NAME_BYTES_MAX: usize = 256;
const BAD_NAME: &str =
    "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";

/// What a library has registered with a function.
#[derive(Debug, Clone)]
pub struct FunctionInfo {
    name: String,
    description: Option<Vec<u8>>,
    /// A bit for each of [`FLAGS`].
    flags: u8,
}

impl FunctionInfo {
    pub(crate) fn of_registration(registration: &Table) -> mlua::Result<Self> {
        let description: Option<LuaString> = registration.raw_get("description")?;
        Ok(Self {
            name: registration.raw_get("name")?,
            description: description.map(|text| text.as_bytes().to_vec()),
            flags: registration.raw_get("flags")?,
        })
    }

    /// Its name as it was registered. FCALL ignores the case.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its description, if it has one.
    pub fn description(&self) -> Option<&[u8]> {
        self.description.as_deref()
    }

    /// Its flags, such as `no-writes`.
    pub fn flags(&self) -> impl Iterator<Item = &'static str> {
        FLAGS.into_iter().enumerate().filter(|(bit, _)| self.flags >> bit & 1 == 1).map(|(_, flag)| flag)
    }

    fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let name = str::from_utf8(reader.bytes().ok()?).ok()?.to_owned();
        let [flags, has_description] = reader.array().ok()?;
        let description = reader.bytes().ok()?;
        Some(Self { name, description: (has_description == 1).then(|| description.to_vec()), flags })
    }
}

/// A library that [`crate::Interpreter::load_library`] has accepted.
#[derive(Debug)]
pub struct FunctionLibrary {
    name: String,
    encoded: Arc<[u8]>,
    /// At least one.
    functions: Vec<Arc<Script>>,
}

impl PartialEq for FunctionLibrary {
    fn eq(&self, other: &Self) -> bool {
        self.encoded == other.encoded
    }
}

impl Eq for FunctionLibrary {}

impl FunctionLibrary {
    /// `None` without functions.
    pub(crate) fn new(source: &[u8], functions: &[FunctionInfo]) -> Option<Self> {
        let mut encoded = Vec::new();
        put_varint(&mut encoded, functions.len() as u64);
        for function in functions {
            put_bytes(&mut encoded, function.name.as_bytes());
            encoded.extend([function.flags, function.description.is_some().into()]);
            put_bytes(&mut encoded, function.description().unwrap_or_default());
        }
        encoded.extend_from_slice(source);
        Self::decode(&encoded.into())
    }

    /// Reads the stored form, and shares its bytes.
    pub fn decode(encoded: &Arc<[u8]>) -> Option<Self> {
        let mut reader = Reader::new(encoded);
        let count = reader.varint::<u16>().ok().filter(|count| *count > 0)?;
        let functions: Vec<_> = (0..count).map(|_| FunctionInfo::decode(&mut reader)).collect::<Option<_>>()?;
        let source = reader.rest();
        let (name, code) = split_header(source).ok()?;
        let (sha, shebang) = (sha(source), encoded.len() - source.len()..encoded.len() - code.len());
        let script = |function| Arc::new(Script::of_function(function, sha, Arc::clone(encoded), shebang.clone()));
        Some(Self { name, encoded: Arc::clone(encoded), functions: functions.into_iter().map(script).collect() })
    }

    /// The name in the first line of a source, if that line is valid.
    pub fn name_in(source: &[u8]) -> Option<String> {
        split_header(source).ok().map(|(name, _)| name)
    }

    /// The stored form.
    pub fn encoded(&self) -> &Arc<[u8]> {
        &self.encoded
    }

    /// The name in its first line.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The source as the client sent it.
    pub fn source(&self) -> &[u8] {
        self.functions[0].source()
    }

    /// Its functions in the order of their registration, each with the script that runs it.
    pub fn functions(&self) -> impl ExactSizeIterator<Item = (&FunctionInfo, &Arc<Script>)> {
        self.functions.iter().map(|script| (script.function().expect("it was made of one"), script))
    }
}

/// Checks the sizes and the first line of a new library, and returns its Lua code. The error is the reply.
pub(crate) fn code_of(source: &[u8]) -> Result<&[u8], String> {
    if source.len() > SOURCE_BYTES_MAX {
        return Err(format!("ERR The library is longer than {SOURCE_BYTES_MAX} bytes"));
    }
    let (name, code) = split_header(source)?;
    if name.len() > NAME_BYTES_MAX {
        return Err(format!("ERR The library's name is longer than {NAME_BYTES_MAX} bytes"));
    }
    Ok(code)
}

/// The library's name, and its code from the first line feed on. The error is the reply.
fn split_header(source: &[u8]) -> Result<(String, &[u8]), String> {
    if !source.starts_with(b"#!") {
        return Err("ERR Missing library metadata".into());
    }
    let (line, code) = source.split_at(memchr::memchr(b'\n', source).ok_or("ERR Invalid library metadata")?);
    let words = words_of(&String::from_utf8_lossy(line)).ok_or("ERR Invalid library metadata")?;
    let mut name = None;
    for word in &words[1..] {
        let Some((_, value)) = word.split_once('=').filter(|(option, _)| option.eq_ignore_ascii_case("name")) else {
            return Err(format!("ERR Invalid metadata value given: {word}"));
        };
        if name.replace(value).is_some() {
            return Err("ERR Invalid metadata value, name argument was given multiple times".into());
        }
    }
    let name = name.ok_or("ERR Library name was not given")?;
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
        return Err(BAD_NAME.into());
    }
    match &words[0]["#!".len()..] {
        engine if engine.eq_ignore_ascii_case("lua") => Ok((name.to_owned(), code)),
        engine => Err(format!("ERR Engine '{engine}' not found")),
    }
}

/// Splits at white space outside of quotes, and removes those. `None` if one stays open.
fn words_of(line: &str) -> Option<Vec<String>> {
    let (mut words, mut word, mut quote) = (Vec::new(), String::new(), None);
    for character in line.chars().chain([' ']) {
        match (quote, character) {
            (None, '"' | '\'') => quote = Some(character),
            (Some(open), _) if open == character => quote = None,
            (None, _) if character.is_ascii_whitespace() => {
                words.extend((!word.is_empty()).then(|| std::mem::take(&mut word)));
            }
            _ => word.push(character),
        }
    }
    quote.is_none().then_some(words)
}

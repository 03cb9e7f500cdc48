//! Gathers the elements of one collection within the limits, and validates the whole.

use std::io::BufRead;

use crate::error::Fault;
use crate::format::Collection;
use crate::input::Input;
use crate::packed::Element;
use crate::{Limits, Unsupported, Value};

/// The memory of an element beside its bytes: a `Vec` and the allocator's share.
pub(crate) const ELEMENT_OVERHEAD_BYTES: usize = 48;

/// The outcome of reading one well-formed value.
pub(crate) enum Decoded {
    Value(Value),
    Unsupported(Unsupported),
    EmptyCollection,
}

pub(crate) struct Collector {
    limits: Limits,
    bytes_left: usize,
    /// The elements or members; in a hash, fields and values in turn.
    elements: Vec<Vec<u8>>,
    scores: Vec<f64>,
    /// Empty, or one for each field.
    expiries: Vec<Option<u64>>,
    /// Once this is set, the collector keeps nothing and decompresses nothing.
    refusal: Option<Unsupported>,
}

impl Collector {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            limits,
            bytes_left: limits.value_bytes_max,
            elements: Vec::new(),
            scores: Vec::new(),
            expiries: Vec::new(),
            refusal: None,
        }
    }

    /// Drops the collection. The first reason is the one reported.
    fn refuse(&mut self, reason: Unsupported) {
        self.refusal.get_or_insert(reason);
        self.elements = Vec::new();
        self.scores = Vec::new();
        self.expiries = Vec::new();
    }

    /// Reads a string and adds it.
    pub(crate) fn read_element(&mut self, input: &mut Input<impl BufRead>) -> Result<(), Fault> {
        if let Some(element) = self.read_string(input, self.limits.element_bytes_max.min(self.bytes_left))? {
            self.add(element);
        }
        Ok(())
    }

    /// Reads the string of a packed encoding, unless the collection is refused.
    pub(crate) fn read_packed(&mut self, input: &mut Input<impl BufRead>) -> Result<Option<Vec<u8>>, Fault> {
        self.read_string(input, self.limits.value_bytes_max)
    }

    fn read_string(&mut self, input: &mut Input<impl BufRead>, bytes_max: usize) -> Result<Option<Vec<u8>>, Fault> {
        if self.refusal.is_some() {
            return input.skip_string().map(|()| None);
        }
        let string = input.string(bytes_max)?;
        if string.is_none() {
            self.refuse(Unsupported::TooLarge);
        }
        Ok(string)
    }

    pub(crate) fn add_packed(&mut self, element: Element<'_>) {
        match element {
            _ if self.refusal.is_some() => {}
            Element::Bytes(bytes) => self.add(bytes),
            Element::Integer(integer) => self.add(integer.to_string()),
        }
    }

    fn add(&mut self, element: impl AsRef<[u8]> + Into<Vec<u8>>) {
        let length = element.as_ref().len();
        match self.bytes_left.checked_sub(length + ELEMENT_OVERHEAD_BYTES) {
            Some(bytes_left) if length <= self.limits.element_bytes_max => {
                self.bytes_left = bytes_left;
                self.elements.push(element.into());
            }
            _ => self.refuse(Unsupported::TooLarge),
        }
    }

    /// Adds the score of the last member.
    pub(crate) fn add_score(&mut self, score: f64) {
        if self.refusal.is_none() {
            self.scores.push(score);
        }
    }

    /// Adds the expiry of the last field.
    pub(crate) fn add_expiry(&mut self, expiry: Option<u64>) {
        if self.refusal.is_none() {
            self.expiries.push(expiry);
        }
    }

    pub(crate) fn finish(self, collection: Collection) -> Result<Decoded, Fault> {
        let Self { elements, scores, expiries, refusal, .. } = self;
        if let Some(reason) = refusal {
            return Ok(Decoded::Unsupported(reason));
        }
        if elements.is_empty() {
            return Ok(Decoded::EmptyCollection);
        }
        Ok(Decoded::Value(match collection {
            Collection::List => Value::List(elements),
            Collection::Set => {
                check_distinct(elements.iter(), "a set has a duplicate member")?;
                Value::Set(elements)
            }
            Collection::Hash => {
                check_distinct(elements.iter().step_by(2), "a hash has a duplicate field")?;
                hash(elements, expiries)?
            }
            Collection::SortedSet => {
                check_distinct(elements.iter(), "a sorted set has a duplicate member")?;
                if scores.iter().any(|score| score.is_nan()) {
                    return Err(Fault::Damaged("a score of a sorted set is not a number"));
                }
                Value::SortedSet(elements.into_iter().zip(scores).collect())
            }
        }))
    }
}

fn hash(elements: Vec<Vec<u8>>, expiries: Vec<Option<u64>>) -> Result<Value, Fault> {
    let mut pairs = Vec::with_capacity(elements.len() / 2);
    let mut elements = elements.into_iter();
    pairs.extend(std::iter::from_fn(|| elements.next().zip(elements.next())));
    match expiries.iter().flatten().max() {
        None => Ok(Value::Hash(pairs)),
        Some(latest) if latest.cast_signed() < 0 => Err(Fault::Damaged("a field of a hash has an invalid expiry")),
        Some(_) => {
            let fields = pairs.into_iter().zip(expiries).map(|((field, value), expiry)| (field, value, expiry));
            Ok(Value::ExpiringHash(fields.collect()))
        }
    }
}

fn check_distinct<'a>(names: impl Iterator<Item = &'a Vec<u8>>, complaint: &'static str) -> Result<(), Fault> {
    let mut names: Vec<&[u8]> = names.map(Vec::as_slice).collect();
    names.sort_unstable();
    if names.windows(2).any(|pair| pair[0] == pair[1]) { Err(Fault::Damaged(complaint)) } else { Ok(()) }
}

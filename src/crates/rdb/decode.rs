//! Reads one value of a known type, from a file or from a payload.

use std::io::BufRead;

use crate::collector::{Collector, Decoded};
use crate::error::Fault;
use crate::format::{Collection, EarliestExpiry, Layout, Packing, VALKEY_NO_EXPIRY, ValueType};
use crate::input::Input;
use crate::packed::{self, Element};
use crate::{Limits, Spool, Unsupported, Value, skip, stream};

/// The two kinds of node in a quicklist of version 2.
const NODE_PLAIN: u64 = 1;
const NODE_PACKED: u64 = 2;

/// The meaning of an element in a packed encoding.
#[derive(Clone, Copy)]
enum Role {
    Kept,
    Score,
    Expiry,
}

pub(crate) fn value(
    input: &mut Input<impl BufRead>,
    value_type: ValueType,
    limits: Limits,
    spool: &Spool,
) -> Result<Decoded, Fault> {
    match value_type {
        ValueType::String => Ok(match input.string(limits.element_bytes_max.min(limits.value_bytes_max))? {
            Some(string) => Decoded::Value(Value::String(string)),
            None => Decoded::Unsupported(Unsupported::TooLarge),
        }),
        ValueType::Collection(collection, layout) => {
            let mut decoder = CollectionDecoder { input, collection, collector: Collector::new(limits) };
            decoder.read(layout)?;
            decoder.collector.finish(collection)
        }
        ValueType::Stream(version) => stream::decode::stream(input, version, limits, spool.another()),
        ValueType::Module => skip::module_value(input).map(|()| Decoded::Unsupported(Unsupported::Module)),
        ValueType::Array => skip::array(input).map(|()| Decoded::Unsupported(Unsupported::Array)),
        ValueType::ModulePreRelease => Err(Fault::PreRelease(Unsupported::Module)),
    }
}

struct CollectionDecoder<'a, R> {
    input: &'a mut Input<R>,
    collection: Collection,
    collector: Collector,
}

impl<R: BufRead> CollectionDecoder<'_, R> {
    fn read(&mut self, layout: Layout) -> Result<(), Fault> {
        let earliest_ms = match layout {
            Layout::RedisExpiries(EarliestExpiry::Present) | Layout::RedisPackedExpiries(EarliestExpiry::Present) => {
                Some(u64::from_le_bytes(self.input.array()?))
            }
            _ => None,
        };
        match layout {
            Layout::Plain => self.counted(Self::plain_item),
            Layout::TextScores => self.counted(Self::member_and_text_score),
            Layout::Packed(packing) => match self.collection {
                Collection::List | Collection::Set => self.packed(packing, &[Role::Kept]),
                Collection::Hash => self.packed(packing, &[Role::Kept, Role::Kept]),
                Collection::SortedSet => self.packed(packing, &[Role::Kept, Role::Score]),
            },
            Layout::Quicklist => self.counted(|decoder| decoder.packed(Packing::Ziplist, &[Role::Kept])),
            Layout::Quicklist2 => self.counted(Self::quicklist_node),
            Layout::RedisExpiries(_) => self.counted(|decoder| decoder.redis_field_with_expiry(earliest_ms)),
            Layout::RedisPackedExpiries(_) => self.packed(Packing::Listpack, &[Role::Kept, Role::Kept, Role::Expiry]),
            Layout::ValkeyExpiries => self.counted(Self::valkey_field_with_expiry),
        }
    }

    fn counted(&mut self, mut item: impl FnMut(&mut Self) -> Result<(), Fault>) -> Result<(), Fault> {
        (0..self.input.length()?).try_for_each(|_| item(self))
    }

    fn plain_item(&mut self) -> Result<(), Fault> {
        self.collector.read_element(self.input)?;
        match self.collection {
            Collection::List | Collection::Set => {}
            Collection::Hash => self.collector.read_element(self.input)?,
            Collection::SortedSet => self.collector.add_score(f64::from_le_bytes(self.input.array()?)),
        }
        Ok(())
    }

    fn member_and_text_score(&mut self) -> Result<(), Fault> {
        self.collector.read_element(self.input)?;
        self.collector.add_score(match self.input.byte()? {
            253 => f64::NAN,
            254 => f64::INFINITY,
            255 => f64::NEG_INFINITY,
            length => parse_score(&self.input.bytes(length.into())?),
        });
        Ok(())
    }

    fn quicklist_node(&mut self) -> Result<(), Fault> {
        match self.input.length()? {
            NODE_PLAIN => self.collector.read_element(self.input),
            NODE_PACKED => self.packed(Packing::Listpack, &[Role::Kept]),
            _ => Err(Fault::Damaged("a quicklist has a node of an unknown kind")),
        }
    }

    /// With an earliest expiry, the number 1 stands for it.
    fn redis_field_with_expiry(&mut self, earliest_ms: Option<u64>) -> Result<(), Fault> {
        let offset_ms = self.input.length()?.checked_sub(1);
        self.collector.add_expiry(offset_ms.map(|offset_ms| offset_ms.saturating_add(earliest_ms.unwrap_or(1))));
        self.plain_item()
    }

    fn valkey_field_with_expiry(&mut self) -> Result<(), Fault> {
        self.plain_item()?;
        let expiry = u64::from_le_bytes(self.input.array()?);
        self.collector.add_expiry((expiry != VALKEY_NO_EXPIRY).then_some(expiry));
        Ok(())
    }

    /// Reads one packed string, whose elements take the `roles` in turn.
    fn packed(&mut self, packing: Packing, roles: &[Role]) -> Result<(), Fault> {
        let Some(bytes) = self.collector.read_packed(self.input)? else {
            return Ok(());
        };
        let mut next = 0;
        packed::walk(packing, &bytes, |element| {
            match (roles[next], element) {
                (Role::Kept, _) => self.collector.add_packed(element),
                (Role::Score, Element::Integer(score)) => self.collector.add_score(score as f64),
                (Role::Score, Element::Bytes(text)) => self.collector.add_score(parse_score(text)),
                (Role::Expiry, Element::Integer(0)) => self.collector.add_expiry(None),
                (Role::Expiry, Element::Integer(at_ms)) => self.collector.add_expiry(Some(at_ms.cast_unsigned())),
                // The collector refuses this number.
                (Role::Expiry, Element::Bytes(_)) => self.collector.add_expiry(Some(u64::MAX)),
            }
            next = (next + 1) % roles.len();
        })?;
        if next == 0 { Ok(()) } else { Err(Fault::Damaged("the last field or member of a collection is incomplete")) }
    }
}

/// Text that is no number gives NaN, which the collector refuses.
fn parse_score(text: &[u8]) -> f64 {
    str::from_utf8(text).ok().and_then(|text| text.parse().ok()).unwrap_or(f64::NAN)
}

//! A hash as its clients see it, and the effect that commands have on it in Redis.

use std::collections::BTreeMap;

use crate::value::or_map::version::{integer, shown};
use crate::value::or_map::{Edit, Edits, OrMap};
use crate::value::{CollectionType, Element, pack};

pub(super) const FIELDS: [&str; 2] = ["a", "b"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Command {
    Hset(&'static str, i64),
    Hincrby(&'static str, i64),
    Hdel(&'static str),
    Del,
    /// With a time to live in seconds.
    Expire(u64),
    Persist,
}

/// The default is an absent key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Cart {
    pub(super) fields: BTreeMap<&'static str, i64>,
    pub(super) expires_at_ms: u64,
}

impl Cart {
    /// What a map shows until its expiry.
    pub(super) fn of(map: &OrMap<'_>) -> Self {
        let field =
            |name: &'static str| Some((name, integer(&shown(map.versions_of(name.as_bytes()), true)?).unwrap()));
        Self { fields: FIELDS.into_iter().filter_map(field).collect(), expires_at_ms: map.expires_at_ms() }
    }

    pub(super) fn is_absent(&self) -> bool {
        self.fields.is_empty()
    }

    /// The cart as a node with this clock reads it.
    pub(super) fn at(&self, now_ms: u64) -> Self {
        if self.is_absent() || (1..=now_ms).contains(&self.expires_at_ms) { Self::default() } else { self.clone() }
    }

    pub(super) fn after(&self, commands: &[Command], now_ms: u64, default_expiry_ms: u64) -> (Self, Edits) {
        let (mut cart, mut edits) = (self.clone(), Edits::new());
        for command in commands {
            if cart.is_absent() {
                cart.expires_at_ms = default_expiry_ms;
            }
            match *command {
                Command::Hset(field, number) => {
                    cart.fields.insert(field, number);
                    edits.push((field.into(), Edit::Set));
                }
                Command::Hincrby(field, amount) => {
                    let edit = if cart.fields.contains_key(field) { Edit::Increment } else { Edit::FirstIncrement };
                    *cart.fields.entry(field).or_default() += amount;
                    edits.push((field.into(), edit(amount)));
                }
                Command::Hdel(field) => cart.fields.retain(|other, _| *other != field),
                Command::Del => cart.fields.clear(),
                Command::Expire(seconds) => cart.expires_at_ms = now_ms + seconds * 1000,
                Command::Persist => cart.expires_at_ms = 0,
            }
        }
        (cart.at(now_ms), edits)
    }

    pub(super) fn packed(&self) -> Vec<u8> {
        let texts: Vec<_> = self.fields.iter().map(|(field, number)| (field, number.to_string())).collect();
        let elements = texts.iter().map(|(field, text)| Element { label: field.as_bytes(), value: text.as_bytes() });
        pack(CollectionType::Hash, elements)
    }
}

//! Random commands on one cart, and the meaning of their replies for `history`.

use std::collections::BTreeMap;

use annulus_net::resp::reader;

use super::history::{ADDITIONS_MAX, Addition, Operation, Outcome, Scope, View};
use crate::nodes::collections::numbers;
use crate::seeds::Random;

pub(super) const HASH_KEY: &str = "cart:{a}hash";
/// The hash has so many fields that take additions. A field that is used up gives way to a new one.
const OPEN_FIELDS: usize = 2;
/// A sliding expiry, in seconds. It never passes during a run.
const EXPIRY_S: u64 = 3600;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CartType {
    Hash,
    Set,
}

#[derive(Debug)]
pub(super) struct Cart {
    of_type: CartType,
    /// The additions so far, for each open field. A set uses only the first count.
    additions: [u32; OPEN_FIELDS],
    pub operations: Vec<Operation>,
}

impl Cart {
    pub(super) fn new(of_type: CartType) -> Self {
        Self { of_type, additions: [0; OPEN_FIELDS], operations: Vec::new() }
    }

    /// The key, and the commands that read it and remove from it.
    fn words(&self) -> [&'static str; 3] {
        match self.of_type {
            CartType::Hash => [HASH_KEY, "HGETALL", "HDEL"],
            CartType::Set => ["cart:{a}set", "SMEMBERS", "SREM"],
        }
    }

    pub(super) fn read_command(&self) -> String {
        let [key, read, _] = self.words();
        format!("{read} {key}")
    }

    /// The next operation, without its connection and its times.
    pub(super) fn draw(&mut self, random: &mut Random) -> Operation {
        let ([key, _, remove], read) = (self.words(), self.read_command());
        let mut operation = match random.weighted(&[15, 60, if self.of_type == CartType::Set { 40 } else { 8 }, 2]) {
            0 => return Operation { command: read, ..Operation::default() },
            1 => self.draw_addition(random),
            2 => {
                let field = match self.of_type {
                    CartType::Hash => self.open_field(random.index(OPEN_FIELDS)),
                    CartType::Set => (self.additions[0] as usize).saturating_sub(1 + random.index(4)),
                };
                let command = format!("{remove} {key} {field}");
                Operation { command, removes: Some(Scope::Field(field)), ..Operation::default() }
            }
            _ => Operation { command: format!("DEL {key}"), removes: Some(Scope::Cart), ..Operation::default() },
        };
        let write = &operation.command;
        let is_bare = random.one_in(if operation.removes.is_some() { 6 } else { 2 });
        let slides = operation.adds.is_some() && random.one_in(3);
        operation.command = match operation.removes {
            _ if is_bare && slides => format!("MULTI; {write}; EXPIRE {key} {EXPIRY_S}; EXEC"),
            _ if is_bare => return operation,
            _ if slides => format!("MULTI; {read}; {write}; EXPIRE {key} {EXPIRY_S}; EXEC"),
            // A transaction of only a read and a DEL would need a majority.
            Some(Scope::Cart) => format!("MULTI; {read}; {remove} {key} none; {write}; EXEC"),
            _ => format!("MULTI; {read}; {write}; EXEC"),
        };
        operation
    }

    fn open_field(&self, slot: usize) -> usize {
        (self.additions[slot] / ADDITIONS_MAX) as usize * OPEN_FIELDS + slot
    }

    fn draw_addition(&mut self, random: &mut Random) -> Operation {
        let [key, ..] = self.words();
        if self.of_type == CartType::Set {
            let field = self.additions[0] as usize;
            self.additions[0] += 1;
            let adds = Some(Addition { field, position: 0, is_value: false });
            return Operation { command: format!("SADD {key} {field}"), adds, ..Operation::default() };
        }
        let (slot, is_value) = (random.index(OPEN_FIELDS), random.one_in(5));
        let field = self.open_field(slot);
        let addition = Addition { field, position: self.additions[slot] % ADDITIONS_MAX, is_value };
        self.additions[slot] += 1;
        Operation {
            command: format!("{} {key} {field} {}", if is_value { "HSET" } else { "HINCRBY" }, addition.amount()),
            adds: Some(addition),
            removes: is_value.then_some(Scope::Field(field)),
            ..Operation::default()
        }
    }

    /// The view in a reply to [`Cart::read_command`].
    pub(super) fn view_in(&self, reply: &str) -> View {
        assert!(!reply.contains('-'), "no amount is negative: {reply}");
        let found = numbers(reply);
        let amount = |number: usize| i64::try_from(number).expect("a field has 64 bits");
        let numbers = match self.of_type {
            CartType::Hash => found.chunks(2).map(|pair| (pair[0], amount(pair[1]))).collect(),
            CartType::Set => found.into_iter().map(|member| (member, 1)).collect(),
        };
        View { scope: Scope::Cart, numbers }
    }

    /// Records the last reply of an operation.
    pub(super) fn on_reply(&mut self, number: usize, reply: &[u8]) {
        let operation = &self.operations[number];
        let replies: Vec<&[u8]> = match reader::array_items(reply) {
            Some(items) if operation.command.starts_with("MULTI") => items.collect(),
            _ => vec![reply],
        };
        let errors: Vec<&[u8]> = replies.iter().copied().filter_map(reader::read_error).collect();
        assert!(errors.is_empty() || errors.len() == replies.len(), "a part has failed: {}", reply.escape_ascii());
        let (outcome, view) = match errors.first() {
            Some(error) if error.starts_with(b"INDOUBT") => (Outcome::InDoubt, None),
            Some(_) => (Outcome::Refused, None),
            None => (Outcome::Acknowledged, self.view_of(operation, replies[0])),
        };
        self.operations[number].outcome = outcome;
        self.operations[number].view = view;
    }

    /// As much of the cart as the reply to an operation's first command shows.
    fn view_of(&self, operation: &Operation, reply: &[u8]) -> Option<View> {
        let Some(count) = reader::read_integer(reply) else {
            return Some(self.view_in(&String::from_utf8_lossy(reply)));
        };
        let (field, number) = match (self.of_type, operation.adds, operation.removes) {
            (_, None, Some(scope)) if count == 0 => return Some(View { scope, numbers: BTreeMap::new() }),
            (CartType::Set, None, Some(Scope::Field(member))) => (member, 1),
            (CartType::Hash, Some(increment), None) => (increment.field, count - increment.amount()),
            (CartType::Hash, Some(value), Some(_)) if count == 1 => (value.field, 0),
            _ => return None,
        };
        Some(View {
            scope: Scope::Field(field),
            numbers: (number != 0).then_some((field, number)).into_iter().collect(),
        })
    }
}

//! Shopping carts: HSET, HINCRBY and HLEN on hashes in a keyspace with `preset cart`.
//!
//! The attempts on a cart are numbered. An addition sets the field `item:NUMBER`. An increment adds 1 to its own octal
//! digit of a field that it shares with its neighbours in time.
//!
//! Invariant: the final hash shows how often each increment was applied, so a doubled one cannot hide a lost one.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand::RngExt;

use super::{Attempt, Draft, Failure, Kind, Turn};
use crate::torture::conversation::Conversation;
use crate::torture::history::{CART_PREFIX, Id, Sibling};

/// The octal digits of a positive 64-bit integer.
const DIGITS: u32 = 21;
const DIGIT_BITS: u32 = 3;
/// A change of a keyspace waits for every member.
const KEYSPACE_TIMEOUT: Duration = Duration::from_secs(30);
/// The policies in the order in which they are tried, each with its line in the report.
const POLICIES: [(&str, &str); 2] = [
    ("preset cart cut-off-after 125ms", ""),
    (
        "preset cart",
        "; the server lacks cut-off-after, so expect a cut-off cart to fail for a second, and after about 64 writes",
    ),
];

/// Creates the carts' keyspace with the first policy that the server accepts, and describes it.
pub(crate) fn create_keyspace(endpoint: SocketAddr) -> Result<String, Failure> {
    let mut conversation = Conversation::open(endpoint, KEYSPACE_TIMEOUT).map_err(|_| Failure::NotConnected)?;
    for (policy, remark) in POLICIES {
        let command = format!("DYN.ADMIN KEYSPACE SET {CART_PREFIX} {policy}");
        let arguments: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        match conversation.ask(&arguments, Instant::now() + KEYSPACE_TIMEOUT) {
            Ok(_) => return Ok(format!("{policy}{remark}")),
            Err(Failure::Refused(code)) if code == "ERR" => {}
            Err(failure) => return Err(failure),
        }
    }
    Ok("ordinary hashes; the server refuses the keyspace".to_owned())
}

pub(crate) fn attempt(turn: &mut Turn<'_>) -> Result<(), Failure> {
    // One busy cart takes many writes on each side of a network partition.
    let (key, number) = turn.keys.pick_skewed(Kind::Cart, turn.random);
    let name = key.name(&turn.keys.run);
    let draft = Draft { key, id: Some(id_of(number)), seen: Vec::new(), is_blind: false };
    match turn.random.random_range(0..8) {
        0 | 1 => {
            turn.doing = Attempt::Read;
            turn.ask(&[b"HLEN", &name])?
        }
        2 => turn.write(draft, &[b"HSET", &name, format!("item:{number}").as_bytes(), b"1"])?,
        _ => {
            let (field, amount) = increment(number);
            turn.write(draft, &[b"HINCRBY", &name, field.as_bytes(), amount.to_string().as_bytes()])?
        }
    };
    Ok(())
}

/// All clients draw from one sequence of numbers for a cart.
fn id_of(number: u32) -> Id {
    Id { client: 0, number }
}

fn increment(number: u32) -> (String, u64) {
    (format!("quantity:{}", number / DIGITS), 1 << (number % DIGITS * DIGIT_BITS))
}

/// Decodes a reply to HGETALL. Each field lists its writes, as often as they were applied.
pub(crate) fn contents(reply: &[Vec<u8>]) -> Vec<Sibling> {
    let decode = |pair: &[Vec<u8>]| writes_in(pair).map_or_else(|| Sibling::Foreign(pair.join(&b'=')), Sibling::Ids);
    reply.chunks(2).map(decode).collect()
}

fn writes_in(pair: &[Vec<u8>]) -> Option<Vec<Id>> {
    let [field, value] = pair else { return None };
    let (name, number) = str::from_utf8(field).ok()?.split_once(':')?;
    let number = u32::from(number.parse::<u16>().ok()?);
    let value: u64 = str::from_utf8(value).ok()?.parse().ok()?;
    let increments = |digit: u32| {
        let times = (value >> (digit * DIGIT_BITS)) % (1 << DIGIT_BITS);
        (0..times).map(move |_| id_of(number * DIGITS + digit))
    };
    match (name, value) {
        ("item", 1) => Some(vec![id_of(number)]),
        ("quantity", _) => Some((0..DIGITS).flat_map(increments).collect()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sum_shows_how_often_each_increment_was_applied() {
        let applied = [21, 23, 23, 41];
        let sum: u64 = applied.iter().map(|number| increment(*number).1).sum();
        let reply = [increment(41).0, sum.to_string()].map(String::into_bytes);
        assert_eq!(contents(&reply), [Sibling::Ids(applied.map(id_of).to_vec())]);
    }

    #[test]
    fn fields_that_no_client_wrote_are_foreign() {
        let decode = |reply: &str| contents(&reply.split(' ').map(Vec::from).collect::<Vec<_>>());
        assert_eq!(decode("item:7 1"), [Sibling::Ids(vec![id_of(7)])]);
        for reply in ["item:7 2", "item:7", "quantity:0 -1", "quantity:4000000000 1", "milk 1"] {
            assert!(matches!(decode(reply)[..], [Sibling::Foreign(_)]), "{reply}");
        }
    }
}

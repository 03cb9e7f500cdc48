//! Data commands on an object that replicas returned: their replies, and the writes that follow.

use annulus_net::resp::Protocol;
use annulus_object::Actor;

use super::*;
use crate::commands::call::{self, ReplyWriter, Scope};
use crate::commands::draft::{Draft, Unloaded};
use crate::commands::dynamo::tests::object;
use crate::commands::table;

const NOW: u64 = 1_700_000_000_000;

/// A run in words: `ASK` if it needs the key, else its reply, and behind `<-` its write: the value, `@` its expiry,
/// `seen` if it replaces an object, and `of` the clock of its birth.
fn run(text: &str, object: Option<&[u8]>) -> String {
    let args: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
    let row = table::resolve(args[0], args.get(1).copied()).expect(text);
    let (hits, misses, mut out) = (&mut 0, &mut 0, Vec::new());
    let scope = Scope {
        caller: Default::default(),
        collections: &mut Default::default(),
        is_nested: false,
        waiters: 0,
        key_name: Some(b"k"),
        now_ms: NOW,
        default_expiry_ms: 0,
        value_bytes_max: 1 << 20,
        hits,
        misses,
        scripts: None,
    };
    let read = object.map(|object| ReadObject::new(object, NOW));
    let (mut loaded, mut unloaded) = (read, Unloaded);
    let mut draft = Draft::new(loaded.as_mut().map_or(&mut unloaded, |object| object as &mut dyn Source), &[], NOW);
    let reply = ReplyWriter { out: &mut out, protocol: Protocol::Resp2 };
    let Ok(change) = call::run(row, &args, &mut draft, scope, reply) else { return String::from("ASK") };
    draft.apply(change, &args);
    let (change, reply) = (draft.into_change(), String::from_utf8(out).unwrap().replace("\r\n", "|"));
    let write = match read {
        Some(read) => read.write_of(&change, None),
        None => (change != Change::None).then(|| blind_write(&change, &args)),
    };
    let Some(write) = write else { return reply };
    let value = write.value.map_or("(deleted)", |value| std::str::from_utf8(value).unwrap());
    let expiry = if write.expires_at_ms == 0 { String::new() } else { format!(" @{}", write.expires_at_ms) };
    let of = write.value_dot.map_or_else(String::new, |birth| format!(" of {}", birth.clock.raw()));
    format!("{reply} <- {value}{expiry}{}{of}", if read.is_some() { " seen" } else { "" })
}

fn check(object: Option<&[u8]>, script: &str) {
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (command, expected) = line.split_once(" > ").expect(line);
        assert_eq!(run(command, object), expected, "{command}");
    }
}

#[test]
fn a_rewrite_of_an_older_value_does_not_follow_a_set_that_has_expired() {
    let dot = |clock| Dot::new(Clock::from_raw(clock).unwrap(), Actor::new(clock, 1));
    let set = SiblingRef { value: Some(b"new"), expires_at_ms: NOW + 1, ..SiblingRef::tombstone(dot(2)) };
    let rewrite = SiblingRef { value: Some(b"old"), value_dot: Some(dot(1)), ..SiblingRef::tombstone(dot(3)) };
    let (mut context, mut bytes) = (Context::default(), Vec::new());
    (1..=3).for_each(|clock| context.insert(dot(clock)));
    encode_object(&context, [set, rewrite], &mut bytes);
    assert_eq!(ReadObject::new(&bytes, NOW).shown(), Some(set));
    assert_eq!(ReadObject::new(&bytes, NOW + 1).shown(), None);
}

#[test]
fn an_increment_does_not_hide_a_set_with_the_clock_of_its_birth() {
    let dot = |clock| Dot::new(Clock::from_raw(clock).unwrap(), Actor::new(clock, 1));
    let set = SiblingRef { value: Some(b"new"), ..SiblingRef::tombstone(dot(2)) };
    let value_dot = Some(Dot::of_change(set.dot.clock, 0));
    let increment = SiblingRef { value: Some(b"2"), value_dot, ..SiblingRef::tombstone(dot(3)) };
    let mut bytes = Vec::new();
    encode_object(&Context::with_floor(dot(3).clock), [set, increment], &mut bytes);
    assert_eq!(ReadObject::new(&bytes, NOW).shown(), Some(set));
}

#[test]
fn a_first_run_asks_unless_it_needs_nothing() {
    check(
        None,
        "GET k > ASK
         STRLEN k > ASK
         GETRANGE k 0 1 > ASK
         EXISTS k > ASK
         TYPE k > ASK
         TTL k > ASK
         MEMORY USAGE k > ASK
         DEL k > ASK
         EXPIRE k 10 > ASK
         EXPIRE k -1 > ASK
         PERSIST k > ASK
         GETEX k > ASK
         GETEX k EX 10 > ASK
         GETEX k EX 0 > ASK
         SET k v KEEPTTL > ASK
         SET k v GET > ASK
         SET k v PXAT 1 > +OK| <- (deleted)
         GETSET k v > ASK
         GETDEL k > ASK
         SET k v > +OK| <- v
         SET k v PX 5 > +OK| <- v @1700000000005
         SETEX k 1 v > +OK| <- v @1700000001000
         SET k v EX > -ERR syntax error|
         EXPIRE k ten > -ERR value is not an integer or out of range|",
    );
}

#[test]
fn what_is_not_there_is_answered_and_deleted_only_where_it_may_be_there_for_others() {
    let deleted = object(&[(7, None, 0)]);
    let expired = object(&[(7, Some("old"), NOW), (8, None, 0)]);
    // A blind delete that has read a majority covers the Paxos writes below its clock.
    let tombstone = Dot::new(Clock::from_raw(7).unwrap(), Actor::new(1, 1));
    let mut fenced = Vec::new();
    let mut context = Context::default();
    context.insert(tombstone);
    context.insert(Dot::new(tombstone.clock.previous(), Actor::CLAIMS));
    encode_object(&context, [SiblingRef::tombstone(tombstone)], &mut fenced);
    for object in [&[][..], &fenced] {
        check(Some(object), "DEL k > :0|\n GETDEL k > $-1|\n EXPIRE k -1 > :0|\n SET k v PXAT 1 > +OK|");
    }
    // A Paxos write in doubt may outlast the one, and by another node's clock the other has not expired yet.
    for object in [&deleted, &expired] {
        check(
            Some(object),
            "DEL k > :0| <- (deleted) seen
             EXPIRE k -1 > :0| <- (deleted) seen
             SET k v PXAT 1 > +OK| <- (deleted) seen",
        );
    }
    for object in [&[][..], &deleted, &expired] {
        check(
            Some(object),
            "GET k > $-1|
             STRLEN k > :0|
             EXISTS k > :0|
             TYPE k > +none|
             TTL k > :-2|
             MEMORY USAGE k > $-1|
             EXPIRE k 10 > :0|
             PERSIST k > :0|
             GETEX k EX 10 > $-1|
             SET k v KEEPTTL > +OK| <- v seen
             GETSET k v > $-1| <- v seen",
        );
    }
}

#[test]
fn the_newest_sibling_that_lives_is_the_value_and_writes_replace_them_all() {
    let object =
        object(&[(5, Some("older"), 0), (6, Some("value"), NOW + 9_000), (7, Some("gone"), NOW), (8, None, 0)]);
    check(
        Some(&object),
        "GET k > $5|value|
         STRLEN k > :5|
         GETRANGE k 1 2 > $2|al|
         EXISTS k > :1|
         TYPE k > +string|
         TTL k > :9|
         PEXPIRETIME k > :1700000009000|
         DEL k > :1| <- (deleted) seen
         EXPIRE k 10 > :1| <- value @1700000010000 seen of 6
         EXPIRE k 10 NX > :0|
         EXPIRE k 5 GT > :0|
         EXPIRE k -1 > :1| <- (deleted) seen
         EXPIRE k -1 XX > :1| <- (deleted) seen
         PERSIST k > :1| <- value seen of 6
         GETEX k > $5|value|
         GETEX k PERSIST > $5|value| <- value seen of 6
         GETEX k PXAT 1 > $5|value| <- (deleted) seen
         GETEX k PXAT 1700000009000 > $5|value|
         GETEX k EX 0 > -ERR invalid expire time in 'getex' command|
         SET k new KEEPTTL > +OK| <- new @1700000009000 seen
         SET k new GET > $5|value| <- new seen
         SET k new KEEPTTL GET > $5|value| <- new @1700000009000 seen
         SET k new PXAT 1 > +OK| <- (deleted) seen
         GETSET k new > $5|value| <- new seen
         GETDEL k > $5|value| <- (deleted) seen",
    );
    check_touched();
    let usage = run("MEMORY USAGE k", Some(&object));
    let bytes: usize = usage.trim_matches([':', '|']).parse().unwrap();
    assert!((object.len()..object.len() + 200).contains(&bytes), "{bytes}");
}

/// A value that was touched is as new as the write that made it, also when it is touched again.
fn check_touched() {
    let dot = |clock| Dot::new(Clock::from_raw(clock).unwrap(), Actor::new(1, 1));
    let old = |at, made| SiblingRef {
        dot: dot(at),
        expires_at_ms: 0,
        value: Some(b"old"),
        value_dot: Some(dot(made)),
        ends_at_ms: 0,
    };
    let new = SiblingRef { dot: dot(4), expires_at_ms: 0, value: Some(b"new"), value_dot: None, ends_at_ms: 0 };
    let cases = [([new, old(9, 3)], "new", 4), ([old(9, 5), old(10, 3)], "old", 5), ([new, old(9, 7)], "old", 7)];
    for (siblings, shown, made) in cases {
        let mut object = Vec::new();
        encode_object(&Context::with_floor(Clock::from_raw(10).unwrap()), siblings, &mut object);
        check(
            Some(&object),
            &format!("GET k > $3|{shown}|\nEXPIRE k 9 > :1| <- {shown} @1700000009000 seen of {made}"),
        );
        check(Some(&object), "SET k v KEEPTTL > +OK| <- v seen");
    }
}

#[test]
fn a_value_born_before_a_flush_is_absent_whatever_its_own_dot() {
    use annulus_cluster::control_plane::flushall::by_birth;
    let dot = |ms: u64| Dot::new(Clock::from_unix_ms(NOW - 100 + ms, 0), Actor::new(1, 1));
    let sibling =
        SiblingRef { dot: dot(9), expires_at_ms: 0, value: Some(b"7"), value_dot: Some(dot(3)), ends_at_ms: 0 };
    let mut object = Vec::new();
    encode_object(&Context::with_floor(dot(9).clock), [sibling], &mut object);
    check(Some(&without_flushed(&object, by_birth(dot(2).clock))), "GET k > $1|7|");
    // An older build has decided this marker, and clients may have used the value since.
    check(Some(&without_flushed(&object, dot(3).clock)), "GET k > $1|7|");
    let flushed = without_flushed(&object, by_birth(dot(3).clock));
    check(Some(&flushed), "GET k > $-1|\nEXPIRE k 9 > :0|\nINCR k > :1| <- 1 seen");
    assert!(ReadObject::new(&flushed, NOW).has_hidden_values());
}

//! Streams: their versions, their parts and their spool.

use super::*;
use crate::stream::{Builder, Consumer, Cursor, Header, Id, Item, Pending, Stream, decode_part, encode_part, id};
use crate::{Spool, Unsupported, dump, restore_with_spool};

fn build(items: impl IntoIterator<Item = Item>) -> std::io::Result<Stream> {
    let mut builder = Builder::new(Spool::in_memory());
    items.into_iter().try_for_each(|item| builder.add(item))?;
    builder.finish()
}

fn header(last_id: Id, entries_added: u64) -> Item {
    Item::Header(Header { last_id, max_deleted_id: 0, entries_added })
}

fn items(entries: u64) -> Vec<Item> {
    let entry = |n: u64| {
        let fields = strings(&[["f", "f", "other"][n as usize % 3], &"v".repeat((n * n % 5000) as usize), "f", "-7"]);
        Item::Entry(id(n.pow(5), if n.is_multiple_of(2) { n } else { u64::MAX }), fields)
    };
    let groups = [
        Item::Group("".into(), Cursor::default()),
        Item::Group("g".into(), Cursor { last_delivered: 7, entries_read: Some(1) }),
        Item::Consumer("g".into(), "busy".into(), Consumer { seen_ms: 9, active_ms: Some(8) }),
        Item::Consumer("g".into(), "new".into(), Consumer { seen_ms: 9, active_ms: None }),
        Item::Pending("g".into(), 7, Pending { consumer: "busy".into(), delivered_ms: 8, deliveries: 2 }),
    ];
    [header(Id::MAX, entries + 1)].into_iter().chain((1..=entries).map(entry)).chain(groups).collect()
}

pub(super) fn sample(entries: u64) -> Value {
    Value::Stream(build(items(entries)).unwrap().into())
}

fn items_of(value: Value) -> Vec<Item> {
    let Value::Stream(stream) = value else { panic!("{value:?}") };
    stream.items().map(Result::unwrap).collect()
}

#[test]
fn items_survive_a_payload_and_a_part() {
    let items = items(300);
    assert_eq!(items_of(restore(&dump(&sample(300)), LIMITS).unwrap()), items);
    assert!(items.iter().all(|item| encode_part([item.clone()]).len() <= item.bytes()));
    assert_eq!(decode_part(&encode_part(items.clone())), Some(items));
}

#[test]
fn changed_parts_are_refused_or_valid() {
    let (part, mut state) = (encode_part(items(3)), 3);
    for _ in 0..2000 {
        if let Some(Ok(stream)) = decode_part(&bad_input::damage(&part, &mut state)).map(build) {
            let value = Value::Stream(stream.into());
            assert_eq!(restore(&dump(&value), LIMITS), Ok(value));
        }
    }
}

#[test]
fn older_versions_get_the_counters_and_times_that_redis_gives_them() {
    let group = |counter: &[u8], times: &[u8]| [b"\x01\x01g\0\0", counter, b"\0\x01\x01c", times, b"\0"].concat();
    let expected = [
        header(0, 0),
        Item::Group("g".into(), Cursor { last_delivered: 0, entries_read: Some(0) }),
        Item::Consumer("g".into(), "c".into(), Consumer { seen_ms: 5, active_ms: Some(5) }),
    ];
    let time = 5_u64.to_le_bytes();
    for body in [
        [&b"\x0F\0\0\0\0"[..], &group(b"", &time)].concat(),
        [&[19][..], &[0; 9], &group(b"\0", &time)].concat(),
        [&[26][..], &[0; 9], &group(b"\0", &time.repeat(2)), &[0; 5]].concat(),
    ] {
        assert_eq!(items_of(restore_body(&body).unwrap()), expected);
    }
}

#[test]
fn the_streams_of_real_servers_are_read() {
    use fixtures::{REDIS_7, REDIS_8, VALKEY_9};
    // XNACK has released the first entry in Redis 8.
    for (file, first_owner) in [(REDIS_7, "consumer"), (REDIS_8, ""), (VALKEY_9, "consumer")] {
        let entry = read_all(file, LIMITS).unwrap().into_iter().find(|entry| entry.key == b"stream").unwrap();
        let items = items_of(entry.value.unwrap());
        assert_eq!(items[1], Item::Entry(id(1, 1), strings(&["a", "1"])));
        assert_eq!(items[2], Item::Entry(id(2, 1), strings(&["b", "2"])));
        let cursor = Cursor { last_delivered: id(2, 1), entries_read: Some(2) };
        assert!(items.contains(&Item::Group("group".into(), cursor)));
        let [.., Item::Pending(_, _, first), Item::Pending(_, _, second)] = &items[..] else { panic!("{items:?}") };
        assert_eq!([&first.consumer, &second.consumer], [first_owner.as_bytes(), b"consumer"]);
    }
}

#[test]
fn inconsistent_items_are_no_stream() {
    let entry = |id| Item::Entry(id, strings(&["f", "v"]));
    for items in [
        vec![entry(1)],
        vec![header(9, 9), entry(2), entry(2)],
        vec![header(1, 9), entry(2)],
        vec![header(9, 0), entry(2)],
        vec![header(9, 9), Item::Entry(1, Vec::new())],
    ] {
        assert!(build(items.clone()).is_err(), "{items:?}");
    }
}

#[test]
fn a_spool_takes_a_stream_beyond_the_limit() {
    let (payload, limits) = (dump(&sample(300)), Limits { value_bytes_max: 30_000, ..LIMITS });
    assert_eq!(restore(&payload, limits), Err(PayloadError::Unsupported(Unsupported::TooLarge)));
    let spooled = restore_with_spool(&payload, limits, &Spool::new(10_000, tempfile::tempfile)).unwrap().unwrap();
    assert!(dump(&spooled) == payload);
    assert!(items_of(spooled) == items(300));
    let full = Spool::new(10_000, || Err(std::io::ErrorKind::StorageFull.into()));
    assert!(restore_with_spool(&payload, limits, &full).unwrap_err().to_string().contains("TMPDIR"));
}

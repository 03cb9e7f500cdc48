//! Streams with entries that are too large for the simulator.

use support::directory::Directory;
use support::node::Options;

#[test]
fn a_delivery_ends_at_8_mib_and_the_next_continues() {
    let directory = Directory::new("streams-delivery");
    let node = Options::new(directory.path()).cores(1).start();
    let mut client = node.client();
    for ms in 1..=10 {
        client.command(&[b"XADD", b"s", ms.to_string().as_bytes(), b"f", &vec![b'v'; 1 << 20]]);
    }
    client.words("XGROUP CREATE s g 0").expect_ok();
    for (read, count) in [
        ("XREAD STREAMS s 0", 10),
        ("XREAD BLOCK 0 STREAMS s 0", 8),
        ("XREADGROUP GROUP g a BLOCK 0 STREAMS s >", 8),
        ("XREADGROUP GROUP g a STREAMS s >", 2),
        ("XREADGROUP GROUP g a STREAMS s 0", 8),
        ("XREADGROUP GROUP g a STREAMS s 8", 2),
    ] {
        assert_eq!(client.words(read).items()[0].items()[1].items().len(), count, "{read}");
    }
    for (start, next, count) in [("0-0", "9-0", 8), ("9-0", "0-0", 2)] {
        let reply = client.words(&format!("XAUTOCLAIM s g b 0 {start}"));
        assert_eq!((reply.items()[0].bytes(), reply.items()[1].items().len()), (next.as_bytes(), count));
    }
    assert_eq!(client.words("COPY s t").integer(), 1);
    let shared = client.words("XREADGROUP GROUP g b STREAMS s t 0 0");
    assert_eq!(shared.items().iter().map(|stream| stream.items()[1].items().len()).collect::<Vec<_>>(), [4, 4]);
}

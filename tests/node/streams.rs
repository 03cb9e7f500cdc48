//! Streams with entries that are too large for the simulator, and with pages on disk.

use support::directory::Directory;
use support::figures::Figures;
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

    client.command(&[b"XADD", b"s", b"11", b"f", &vec![b'v'; 9 << 20]]);
    client.words("XADD s 12 f short");
    for id in ["11-0", "12-0"] {
        let reply = client.words("XREADGROUP GROUP g a COUNT 2 STREAMS s >");
        let ids: Vec<_> = reply.items()[0].items()[1].items().iter().map(|entry| entry.items()[0].bytes()).collect();
        assert_eq!(ids, [id.as_bytes()], "one entry above the limit is delivered alone");
    }
}

#[test]
#[ignore = "slow"]
fn a_claim_reads_no_pages_ahead_at_the_ends_of_its_stream() {
    let directory = Directory::new("streams-cold");
    let options = Options::new(directory.path()).cores(1);
    let mut node = options.start();
    let mut client = node.client();
    client.words("CONFIG SET page-size 32").expect_ok();
    for ms in 1..=600 {
        client.words(&format!("XADD s {ms} f {ms:019}"));
    }
    client.words("XGROUP CREATE s g 0").expect_ok();
    for _ in 0..30 {
        client.words("XREADGROUP GROUP g ann COUNT 10 STREAMS s >");
    }
    node.stop();
    let node = options.start();
    let mut client = node.client();
    client.words("CONFIG SET page-size 32").expect_ok();
    assert_eq!(client.words("XCLAIM s g bob 0 300 600 FORCE").items().len(), 2);
    let fetched = Figures::of(&mut client).get("pages_fetched");
    assert!((1..=28).contains(&fetched), "{fetched} pages were fetched");
}

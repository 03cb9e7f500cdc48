//! CLIENT: filters, lines of CLIENT LIST, names.

use super::*;

fn client(id: u64) -> ClientState {
    let addresses = ("10.0.0.1:5000".parse().unwrap(), "10.0.0.2:7379".parse().unwrap());
    let mut client = ClientState::new(id, addresses, true, 1_000_000);
    client.name = b"worker".to_vec();
    client.last_command = "client|list";
    client
}

fn args(text: &str) -> Vec<&[u8]> {
    text.split_ascii_whitespace().map(str::as_bytes).collect()
}

#[test]
fn names_are_printable() {
    assert!(is_plain(b"") && is_plain(b"a!~"));
    for bad in ["a b", "a\n", "\u{7f}", "ä"] {
        assert!(!is_plain(bad.as_bytes()), "{bad:?}");
    }
}

#[test]
fn a_line_has_the_fields_that_clients_parse() {
    let mut text = String::new();
    describe(&client(7), &Buffers { connection: Some(3), ..Buffers::default() }, 1_005_500, &mut text);
    let start = "id=7 addr=10.0.0.1:5000 laddr=10.0.0.2:7379 fd=3 name=worker age=5 idle=5 flags=N db=0 sub=0 ";
    assert!(text.starts_with(start), "{text}");
    assert!(text.contains(" cmd=client|list user=default redir=-1 resp=2 lib-name= lib-ver= "), "{text}");
    assert!(text.ends_with('\n'));
    assert!(text.trim_end().split(' ').all(|field| field.contains('=')), "{text}");
}

#[test]
fn list_filters() {
    assert!(Filter::of_list(&args("")).unwrap().fits(&client(1), 0));
    assert!(Filter::of_list(&args("TYPE normal")).unwrap().fits(&client(1), 0));
    assert!(!Filter::of_list(&args("type PUBSUB")).unwrap().fits(&client(1), 0));
    let some = Filter::of_list(&args("ID 3 1")).unwrap();
    assert!(some.fits(&client(1), 0) && !some.fits(&client(2), 0));
    let bad = [
        ("TYPE x", "ERR Unknown client type 'x'"),
        ("ID", "ERR syntax error"),
        ("ID a", "ERR Invalid client ID"),
        ("ID -1", "ERR Invalid client ID"),
        ("NAME x", "ERR syntax error"),
    ];
    for (text, expected) in bad {
        assert_eq!(Filter::of_list(&args(text)).unwrap_err(), expected, "{text}");
    }
}

#[test]
fn kill_filters() {
    let fits = |text: &str, id| {
        let filter = Filter::of_kill(&args(text), Some(1)).unwrap();
        filter.fits(&client(id), 1_010_000)
    };
    assert!(fits("ID 2", 2) && !fits("ID 2", 3));
    assert!(!fits("TYPE normal", 1) && fits("TYPE normal SKIPME no", 1) && fits("TYPE normal", 2));
    assert!(fits("ADDR 10.0.0.1:5000", 2) && !fits("ADDR 10.0.0.1:5001", 2));
    assert!(fits("LADDR 10.0.0.2:7379", 2) && !fits("LADDR 10.0.0.1:5000", 2));
    assert!(fits("USER default MAXAGE 10", 2) && !fits("MAXAGE 11", 2));
    let bad = [
        ("ID 0", "ERR client-id should be greater than 0"),
        ("ID", "ERR syntax error"),
        ("SKIPME maybe", "ERR syntax error"),
        ("NOTID 3", "ERR syntax error"),
        ("WHAT 3", "ERR syntax error"),
        ("MAXAGE x", "ERR maxage is not an integer or out of range"),
    ];
    for (text, expected) in bad {
        assert_eq!(Filter::of_kill(&args(text), Some(1)).unwrap_err(), expected, "{text}");
    }
    // The filter as the cores receive it.
    assert!(!Filter::of_kill(&args("TYPE normal NOTID 2"), None).unwrap().fits(&client(2), 0));
}

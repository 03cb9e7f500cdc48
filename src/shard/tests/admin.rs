//! DYN.ADMIN: every core contributes to the reply, whichever core receives the command.

use super::*;

/// The value behind each `name` in a reply.
fn values<'a>(reply: &'a str, name: &str) -> Vec<&'a str> {
    let parts: Vec<&str> = reply.split('|').collect();
    let is_text = |part: &str| part.starts_with('$');
    let names = (0..parts.len()).filter(|at| parts[*at] == name);
    names.map(|at| if is_text(parts[at + 1]) { parts[at + 2] } else { parts[at + 1] }).collect()
}

/// Two cores, three keys on the first and five on the second.
fn filled() -> (Cluster, [usize; 2]) {
    let mut cluster = Cluster::new(2, 1 << 20);
    let clients = [cluster.connect(0), cluster.connect(1)];
    let keys = (0..3).map(|number| key_of(0, number)).chain((0..5).map(|number| key_of(1, number)));
    let commands: String = keys.map(|key| format!("SET {key} v;")).collect();
    assert_eq!(cluster.ask(clients[0], &commands), ["+OK|"; 8]);
    (cluster, clients)
}

#[test]
fn status_of_the_node_and_of_every_core() {
    let (mut cluster, clients) = filled();
    for client in clients {
        let reply = cluster.ask(client, "DYN.ADMIN STATUS").remove(0);
        assert!(
            reply
                .starts_with("*8|$4|node|*60|$7|node_id|$12|00000000004d|$12|cluster_name|$-1|$10|cluster_id|$32|0909"),
            "{reply}"
        );
        assert!(reply.contains("|$6|safety|*24|$5|state|$4|SAFE|$4|text|$"), "{reply}");
        assert!(reply.contains("|$5|cores|*2|*16|$4|core|:0|$4|keys|:3|"), "{reply}");
        for (name, expected) in [
            ("incarnation", vec![":1"; 2]),
            ("version", vec![env!("CARGO_PKG_VERSION"); 2]),
            ("phase", vec!["ready"]),
            ("durability", vec!["sync"]),
            // Reported three times: for the node, its member entry, and the cluster.
            ("partitions", vec![":1024"; 3]),
            ("clients", vec![":2"]),
            ("members_active", vec![":1"]),
            ("copies", vec![":1"]),
            ("copies_wanted", vec![":3"]),
            ("write_quorum", vec![":1"]),
            ("role", vec!["active"]),
            ("core", vec![":0", ":1"]),
            ("keys", vec![":3", ":5"]),
            ("disk_level", vec!["ample"; 2]),
            ("read_only", vec![":0"; 2]),
        ] {
            assert_eq!(values(&reply, name), expected, "{name} in {reply}");
        }
        let segments: Vec<u32> = values(&reply, "log_segments").iter().map(|text| text[1..].parse().unwrap()).collect();
        assert!(segments.iter().all(|segments| *segments > 0), "{reply}");
    }
    let reply = cluster.ask(clients[1], "HELLO 3; DYN.ADMIN STATUS").remove(1);
    assert!(reply.starts_with("%4|$4|node|%30|") && reply.contains("|$5|cores|*2|%8|$4|core|:0|"), "{reply}");
    assert_eq!(values(&reply, "read_only"), ["#f", "#f"]);
}

#[test]
fn the_pages_of_a_collection_are_no_keys_of_its_partition() {
    let mut cluster = Cluster::new(1, 1 << 20);
    let client = cluster.connect(0);
    let fields: String = (0..2_000).map(|field| format!(" field-{field} {field:060}")).collect();
    cluster.expect(client, &format!("HSET large{fields}"), &[":2000|"]);
    let reply = cluster.ask(client, "DYN.ADMIN PARTITIONS").remove(0);
    let keys: u32 = values(&reply, "keys").iter().map(|keys| keys[1..].parse::<u32>().unwrap()).sum();
    assert_eq!(keys, 1);
}

#[test]
fn partitions_in_order_from_their_cores() {
    let (mut cluster, clients) = filled();
    for client in clients {
        let reply = cluster.ask(client, "DYN.ADMIN PARTITIONS").remove(0);
        assert!(reply.starts_with("*1024|*18|$9|partition|:0|$4|core|:0|$4|keys|:"), "{reply}");
        let numbers: Vec<String> = (0..1024).map(|number| format!(":{number}")).collect();
        assert_eq!(values(&reply, "partition"), numbers);
        let of_core = |core: &str| -> u32 {
            let keys = values(&reply, "core").into_iter().zip(values(&reply, "keys"));
            keys.filter(|(of, _)| *of == core).map(|(_, keys)| keys[1..].parse::<u32>().unwrap()).sum()
        };
        assert_eq!((of_core(":0"), of_core(":1")), (3, 5));
        let some = cluster.ask(client, "DYN.ADMIN PARTITIONS 510 513; dyn.admin partitions 512").join("");
        assert_eq!(values(&some, "partition"), [":510", ":511", ":512", ":513", ":512"]);
        assert_eq!(values(&some, "core"), [":0", ":0", ":1", ":1", ":1"]);
    }
    cluster.expect(clients[0], "FLUSHALL; DBSIZE", &["+OK|", ":0|"]);
    let reply = cluster.ask(clients[1], "DYN.ADMIN PARTITIONS").remove(0);
    assert!(values(&reply, "keys").iter().all(|keys| *keys == ":0"));
}

#[test]
fn what_cannot_be_meant_is_refused() {
    let mut cluster = Cluster::new(2, 0);
    let client = cluster.connect(0);
    for (command, error) in [
        ("DYN.ADMIN", "-ERR wrong number of arguments for 'dyn.admin' command|"),
        ("DYN.ADMIN NOSUCH", "-ERR unknown subcommand 'NOSUCH'. Try DYN.ADMIN HELP.|"),
        ("DYN.ADMIN STATUS now", "-ERR wrong number of arguments for 'dyn.admin|status' command|"),
        ("DYN.ADMIN PARTITIONS 1 2 3", "-ERR wrong number of arguments for 'dyn.admin|partitions' command|"),
        ("DYN.ADMIN PARTITIONS 1024", "-ERR partition 1024 is out of range: they are numbered from 0 to 1023|"),
        ("DYN.ADMIN PARTITIONS 0 x", "-ERR value is not an integer or out of range|"),
        ("DYN.ADMIN PARTITIONS 2 1", "-ERR the range of partitions ends before it begins: 2 to 1|"),
    ] {
        // An error's text has a bar of its own.
        assert_eq!(cluster.ask(client, command).join(""), error, "{command}");
    }
    assert!(cluster.ask(client, "DYN.ADMIN HELP")[0].contains("|+PARTITIONS [first [last]]|"));
    cluster.expect(client, "CLIENT REPLY OFF; DYN.ADMIN STATUS; DYN.ADMIN PARTITIONS; CLIENT REPLY ON", &["+OK|"]);
    assert!(cluster.cores.iter().all(|core| core.shard.routing.gathers.is_empty()));
    cluster.expect(client, "CONFIG SET requirepass secret", &["+OK|"]);
    let stranger = cluster.connect(1);
    cluster.expect(stranger, "DYN.ADMIN STATUS", &["-NOAUTH Authentication required.|"]);
    assert!(cluster.ask(stranger, "AUTH secret; DYN.ADMIN STATUS")[1].starts_with("*8|$4|node|"));
}

#[test]
fn hot_keys_of_all_cores_are_listed_by_rate_with_escaped_and_shortened_names() {
    let mut cluster = Cluster::new(2, 1 << 20);
    let client = cluster.connect(0);
    cluster.expect(client, "DYN.ADMIN HOTKEYS", &["*0|"]);
    let (short, long) = (key_of(0, 0), format!("\x1b{{{}}}{}", key_of(1, 0), "x".repeat(200)));
    cluster.ask(client, &format!("GET {short};").repeat(1000));
    cluster.ask(client, &format!("SELECT 3;{}", format!("GET {long};").repeat(3000)));
    let mut after_a_second = || {
        cluster.now.steady_ns += 1_000_000_000;
        cluster.settle();
        cluster.ask(client, "DYN.ADMIN HOTKEYS").remove(0)
    };
    let reply = after_a_second();
    assert_eq!(values(&reply, "key"), [format!("\\x1b{}", &long[1..128]), short.clone()]);
    assert_eq!(values(&reply, "key_bytes"), [long.len(), short.len()].map(|bytes| format!(":{bytes}")));
    assert_eq!((values(&reply, "database"), values(&reply, "core")), (vec![":3", ":0"], vec![":1", ":0"]));
    assert_eq!((values(&reply, "percent_of_core"), values(&reply, "hot")), (vec![":100"; 2], vec![":1"; 2]));
    assert_eq!((0..8).map(|_| after_a_second()).last().unwrap(), "*0|");
}

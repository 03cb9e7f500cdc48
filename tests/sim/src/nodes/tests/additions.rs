//! Geospatial commands and conditional writes in a cluster.

use super::connections::array;
use super::scripted::{cluster, cluster_with};

#[test]
fn a_search_of_a_paged_index_is_stored_in_every_transaction_mode() {
    let (mut world, [writer, client, _]) = cluster_with::<3>(2, &[("page-size", "256")]);
    let places: Vec<_> = (0..300).map(|at| format!("{} {} p{at}", at % 20, at / 20)).collect();
    assert_eq!(world.ask_last(writer, &format!("SELECT 1; GEOADD g {}", places.join(" "))), ":300");
    assert_eq!(world.ask_last(client, "SELECT 1; OBJECT ENCODING g"), "$8 skiplist");
    let nearest = array(&["p105", "p106", "p125"]);
    assert_eq!(world.ask_last(client, "GEOSEARCH g FROMLONLAT 5.2 5.1 BYRADIUS 110 km ASC"), nearest);
    for order in ["ASC", "DESC"] {
        let search = format!("GEOSEARCH g FROMLONLAT 5 5 BYRADIUS 9000 km {order}");
        let replies = world.ask(client, &format!("{search}; {search} COUNT 7"));
        assert!(replies[0].starts_with(&replies[1].replace("*7 ", "*300 ")), "{replies:?}");
    }
    for mode in ["auto", "per-key"] {
        assert_eq!(world.ask(client, &format!("CONFIG SET transactions {mode}")), ["+OK"]);
        assert_eq!(world.ask(client, "GEORADIUS g 5.2 5.1 110 km STOREDIST near; ZRANGE near 0 -1"), [":3", &nearest]);
        assert_eq!(
            world.ask(client, "GEOSEARCHSTORE near g FROMMEMBER p0 BYBOX 9000 9000 km; ZCARD near"),
            [":300"; 2]
        );
        assert!(world.ask_last(client, "GEORADIUSBYMEMBER g none 1 km STORE near").starts_with("-ERR could not"));
        assert_eq!(world.ask(client, "GEORADIUSBYMEMBER near p0 120 km STORE near; ZCARD near"), [":3"; 2]);
        assert_eq!(world.ask(client, "GEORADIUS none 0 0 1 km STORE near; EXISTS near"), [":0"; 2]);
    }
}

#[test]
fn one_of_several_conditional_writes_succeeds() {
    let (mut world, clients) = cluster::<3>(2);
    for command in ["MSETEX 2 a 1 b 1 NX EX 100", "SET a 2 IFEQ 1", "SET b 2 IFNE 2", "DELIFEQ a 2", "DELEX b IFNE 1"] {
        let replies = world.race(&clients, |_| command.to_owned());
        let count = |wanted: [&str; 2]| replies.iter().filter(|reply| wanted.contains(&reply.as_str())).count();
        assert_eq!((count(["+OK", ":1"]), count(["$-1", ":0"])), (1, 2), "{command}: {replies:?}");
    }
}

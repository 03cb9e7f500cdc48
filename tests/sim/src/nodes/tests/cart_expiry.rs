//! The expiry of a cart that is written on both sides of a network partition (rule D10).

use annulus_cluster::base::mutation::{Mutation, switch};

use super::carts::split_carts;
use super::connections::{array, integer};
use crate::clock::SECOND;

/// Longer than a store keeps any other value after its expiry.
const PAST_PURGE: u64 = 15 * SECOND;

#[test]
#[ignore = "slow"]
fn a_cut_off_cart_takes_a_sliding_expiry() {
    let (mut world, [minority, majority, _]) = split_carts("HSET cart:1 old 1; EXPIRE cart:1 10");
    for count in 1..=100 {
        let reply = world.ask_last(minority, "MULTI; HINCRBY cart:1 new 1; EXPIRE cart:1 10; EXEC");
        assert_eq!(reply, format!("*2 :{count} :1"));
        world.run_for(SECOND / 4);
    }
    // Neither a round that changes nothing nor a restart drops the expired elements.
    assert_eq!(world.ask(majority, "HDEL cart:1 old; EXISTS cart:1"), [":0"; 2]);
    assert_eq!(world.ask(minority, "PERSIST cart:1"), [":1"]);
    (0..3).for_each(|node| world.lose_power(node));
    world.mend().unwrap();
    world.run_to_fold("cart:1");
    let client = world.client(1, 0);
    assert_eq!(world.ask(client, "HMGET cart:1 old new; TTL cart:1"), [&array(&["1", "100"]), ":-1"]);
}

#[test]
fn a_cut_off_cart_takes_a_new_expiry_beside_any_read_of_its_expiry() {
    let (mut world, [minority, ..]) = split_carts("HSET cart:1 old 1; EXPIRE cart:1 100");
    for read in ["TTL", "PTTL", "EXPIRETIME", "PEXPIRETIME", "EXISTS", "TOUCH"] {
        let reply = world.ask_last(minority, &format!("MULTI; {read} cart:1; EXPIRE cart:1 100; EXEC"));
        assert!(reply.starts_with("*2 :") && reply.ends_with(" :1"), "{read}: {reply}");
    }
}

/// One side of a cart with ten seconds to live sends `before`, and the other `beside`. When the old expiry has long
/// passed, the first side sends `after`. Returns the members and the time to live, for each side as the first.
fn outcomes(before: &str, beside: &str, after: &str) -> [(String, usize); 2] {
    let (mut world, clients) = split_carts("SADD cart:0 old; EXPIRE cart:0 10; SADD cart:1 old; EXPIRE cart:1 10");
    for (commands, side, pause) in [(before, 0, 0), (beside, 1, 10 * SECOND + PAST_PURGE), (after, 0, 0)] {
        for cart in [0, 1] {
            let replies = world.ask(clients[cart ^ side], &commands.replace("$k", &format!("cart:{cart}")));
            assert!(replies.iter().all(|reply| !reply.starts_with('-')), "{commands}: {replies:?}");
        }
        world.run_for(pause);
    }
    world.reconnect();
    [0, 1].map(|cart| {
        let said = world.ask(clients[2], &format!("DYN.CONSISTENCY R 3; SMEMBERS cart:{cart}; TTL cart:{cart}"));
        let mut members: Vec<_> = said[1].split(' ').filter(|word| !word.starts_with(['*', '$'])).collect();
        members.sort_unstable();
        (members.join(" "), if said[2].starts_with(":-") { 0 } else { integer(&said[2]).next_multiple_of(100) })
    })
}

fn both(members: &str, seconds: usize) -> [(String, usize); 2] {
    [(); 2].map(|()| (members.to_owned(), seconds))
}

#[test]
#[ignore = "slow"]
fn an_addition_outlives_the_old_expiry_if_the_other_side_has_extended_it() {
    let outcome = || outcomes("SADD $k new", "EXPIRE $k 500", "PING");
    assert_eq!(outcome(), both("new old", 500));
    let _on = switch(Some(Mutation::ExpiredCartPurged));
    assert!(std::panic::catch_unwind(outcome).is_err(), "a cart that is not retained refuses the extension");
}

#[test]
#[ignore = "slow"]
fn a_new_cart_gains_no_expired_addition() {
    let outcome = || outcomes("PING", "SADD $k expired", "SADD $k new");
    assert_eq!(outcome(), both("new", 0));
    let _on = switch(Some(Mutation::NewCartGainsExpired));
    assert_ne!(outcome(), both("new", 0));
}

#[test]
#[ignore = "slow"]
fn an_earlier_expiry_removes_only_what_was_added_before_it() {
    assert_eq!(outcomes("EXPIRE $k 500", "EXPIRE $k 2", "PING"), both("", 0));
    let outcome = || outcomes("EXPIRE $k 500", "EXPIRE $k 2", "SADD $k new");
    assert_eq!(outcome(), both("new", 500));
    let _on = switch(Some(Mutation::ExpiryTakesLaterAdditions));
    assert_ne!(outcome(), both("new", 500));
}

#[test]
#[ignore = "slow"]
fn the_later_of_two_extensions_holds() {
    assert_eq!(outcomes("EXPIRE $k 900", "EXPIRE $k 500", "PING"), both("old", 900));
}

#[test]
#[ignore = "slow"]
fn an_expired_cart_is_purged_once_the_gc_horizon_has_passed_it() {
    let (mut world, _) = split_carts("SADD cart:1 old; EXPIRE cart:1 1");
    world.reconnect();
    world.run_to_purge("cart:1");
}

#[test]
fn a_cut_off_cart_takes_transactions_that_write_no_element() {
    let (mut world, [minority, majority, _]) =
        split_carts("HSET cart:1 a 1; EXPIRE cart:1 100; SET cart:token t; HSET other a 1");
    for commands in ["GET cart:token; DEL cart:token", "GET cart:token; PEXPIRE cart:token 0", "HLEN other; DEL other"]
    {
        let reply = world.ask_last(minority, &format!("MULTI; {commands}; EXEC"));
        assert!(reply.contains("NOQUORUM"), "{commands}: {reply}");
    }
    assert_eq!(world.ask(majority, "HSET cart:1 b 2"), [":1"]);
    for commands in ["EXISTS cart:1; EXPIRE cart:1 500", "EXPIRE cart:1 600; PERSIST cart:1", "HLEN cart:1; DEL cart:1"]
    {
        assert_eq!(world.ask_last(minority, &format!("MULTI; {commands}; EXEC")), "*2 :1 :1", "{commands}");
    }
    world.reconnect();
    world.run_to_fold("cart:1");
    assert_eq!(world.ask(majority, "HGETALL cart:1"), [array(&["b", "2"])]);
}

//! Collections on a standalone node: several cores, pipelines and blocked clients.

use super::*;

fn array(elements: &[&str]) -> String {
    format!("*{}|{}", elements.len(), elements.iter().map(|element| bulk(element)).collect::<String>())
}

#[test]
fn a_pipeline_on_a_busy_collection_sees_each_of_its_writes() {
    let mut node = Cluster::new(1, 1 << 20);
    let client = node.connect(0);
    let commands =
        "RPUSH q a; RPUSH q b; RPUSH q c; LPOP q; DBSIZE; RPUSH q d; RPUSH q e; GET q; LTRIM q 1 0; EXISTS q; SADD q x";
    let said = node.ask(client, commands);
    assert_eq!(said[..7], [":1|", ":2|", ":3|", &bulk("a"), ":1|", ":3|", ":4|"]);
    assert!(said[7].starts_with("-WRONGTYPE "), "{said:?}");
    assert_eq!(said[8..], ["+OK|", ":0|", ":1|"]);
    let failing = "EVAL error(redis.call('sadd',KEYS[1],'lost')) 1 q";
    let said = node.ask(client, &format!("SADD q y; SADD q z; {failing}; SMEMBERS q"));
    assert!(said[2].starts_with('-') && said[3] == array(&["x", "y", "z"]), "{said:?}");
}

#[test]
fn blocked_clients_are_served_in_order_on_any_core() {
    let mut node = Cluster::new(2, 1 << 20);
    let [first, second, third, producer] = [0, 1, 0, 1].map(|core| node.connect(core));
    for client in [first, second, third] {
        assert!(node.ask(client, "BRPOP other q 0; PING").is_empty());
    }
    node.expect(producer, "LPUSH q a b", &[":2|"]);
    assert_eq!(
        [first, second].map(|client| node.replies(client)),
        ["a", "b"].map(|job| [array(&["q", job]), "+PONG|".into()])
    );
    let list = node.ask(producer, "CLIENT LIST").remove(0);
    let blocked = list.split("id=").find(|line| line.contains("flags=b")).unwrap().split(' ').next().unwrap();
    node.expect(producer, &format!("CLIENT UNBLOCK {blocked} ERROR"), &[":1|"]);
    assert!(node.replies(third)[0].starts_with("-UNBLOCKED "));
    node.expect(producer, "LPUSH q c; LLEN q", &[":1|", ":1|"]);
}

#[test]
fn a_new_blocking_pop_does_not_overtake_a_blocked_client() {
    for (pop, push, reply) in
        [("BLPOP q 0", "RPUSH q", &["q", "a"][..]), ("BZPOPMIN q 0", "ZADD q 1", &["q", "a", "1"])]
    {
        for core in [0, 1] {
            let mut node = Cluster::new(2, 1 << 20);
            let [first, second] = [1 - core, core].map(|core| node.connect(core));
            assert!(node.ask(first, pop).is_empty());
            node.ask(second, &format!("{push} a; {pop}"));
            assert_eq!(node.replies(first), [array(reply)], "{pop} on core {core}");
            node.expect(first, &format!("{push} a"), &[":1|"]);
            assert_eq!(node.replies(second).last(), Some(&array(reply)), "{pop} on core {core}");
        }
    }
}

#[test]
fn a_pop_that_has_left_an_element_to_another_client_times_out() {
    let mut node = Cluster::new(1, 1 << 20);
    let [first, second, third] = [0; 3].map(|core| node.connect(core));
    assert!(node.ask(first, "BLPOP q 0").is_empty() && node.ask(second, "BLPOP q 0").is_empty());
    assert_eq!(node.ask(third, "RPUSH q a; BLPOP q 30"), [":1|"]);
    node.now.steady_ns += 31_000_000_000;
    node.settle();
    assert_eq!([first, third].map(|client| node.replies(client)), [[array(&["q", "a"])], ["*-1|".into()]]);
}

#[test]
fn a_blocked_client_times_out() {
    let mut node = Cluster::new(1, 1 << 20);
    let client = node.connect(0);
    assert!(node.ask(client, "BZPOPMIN z 30").is_empty());
    node.now.steady_ns += 31_000_000_000;
    node.settle();
    assert_eq!(node.replies(client), ["*-1|"]);
}

#[test]
fn a_woken_pop_leaves_its_other_keys_to_earlier_waiters() {
    let mut node = Cluster::new(1, 1 << 20);
    let [first, second, third, producer] = [0; 4].map(|core| node.connect(core));
    for (client, pop) in [(first, "BLPOP high 0"), (second, "BLPOP high 0"), (third, "BLPOP high low 0")] {
        node.expect(client, pop, &[]);
    }
    node.ask(producer, "MULTI; RPUSH high a b; RPUSH low c; EXEC");
    let expected = [["high", "a"], ["high", "b"], ["low", "c"]].map(|reply| [array(&reply)]);
    assert_eq!([first, second, third].map(|client| node.replies(client)), expected);
}

#[test]
fn the_close_of_a_blocked_client_is_noticed_behind_a_long_pipeline() {
    let mut node = Cluster::new(2, 1 << 20);
    let [worker, producer] = [0, 1].map(|core| node.connect(core));
    node.bytes_max = 100_000;
    node.expect(producer, "RPUSH jobs a b", &[":2|"]);
    node.say(worker, &format!("BLPOP jobs 0; BLPOP empty 0; {}", "BLPOP jobs 0;".repeat(20_000)));
    node.clients[worker].fin = true;
    node.settle();
    assert_eq!(node.replies(worker), [array(&["jobs", "a"]), "*-1|".into()]);
    assert!(node.clients[worker].closed);
    node.expect(producer, "LLEN jobs", &[":1|"]);
}

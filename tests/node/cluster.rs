//! A cluster of three real nodes under every kind of process fault, with a load that verifies its replies.
//!
//! Each test prints how many writes were acknowledged, survived and were lost; more than none lost fails it. What is cut, and
//! which way, is up to the relay on each link.

use crate::relayed_cluster::{Cluster, hints};
use rustix::process::Signal;
use std::time::{Duration, Instant};
use support::figures::{Figures, members_status, status};
use support::node::Options;
use support::resp::{Client, Reply, encode};
use support::torture::Outcome;
use support::wait_until;

/// Ended when all has happened. Clients wait longer for a reply than the machine may stand still.
const LOAD: &str = "--seconds 240 --clients 9 --keys 4 --rate 600 --settle 60 --patience 20000";
/// Acknowledged writes through each node by which a test sees that the cluster goes on.
const WRITES: usize = 50;

/// Load, during which something happens; everything is healed when `hurt` returns.
fn under_load(cluster: &mut Cluster, hurt: impl FnOnce(&mut Cluster)) -> Outcome {
    let load = cluster.torture(LOAD);
    cluster.expect_load();
    hurt(cluster);
    expect_writes(cluster, &[0, 1, 2]);
    cluster.expect_load();
    let outcome = load.end();
    let acknowledged = outcome.acknowledged();
    eprintln!("acknowledged {acknowledged}, survived {acknowledged}, lost 0");
    assert!(acknowledged > 300, "{acknowledged} writes are too few to show anything");
    outcome
}

/// Clients of these nodes go on: each of their writes is acknowledged in the end, whatever is wrong with the other nodes.
fn expect_writes(cluster: &Cluster, nodes: &[usize]) {
    for node in nodes {
        let mut client = cluster.client(*node);
        for number in 0..WRITES {
            let command = format!("SET on-{number} {node}");
            wait_until(&format!("node {node} to take {command}"), || client.words(&command).error().is_none());
        }
    }
}

/// More than links take at once: nobody is refused or in doubt, and no node is taken for gone.
#[test]
#[ignore = "slow"]
fn large_values_are_written_by_many_at_once() {
    // A build for tests on a busy machine may take more than the usual second; what is looked at is that nobody is given up.
    let patient = |options: Options, _: &Cluster| options.argument("--deadline").argument("5s");
    let mut cluster = Cluster::start_with("cluster-large", 3, patient);
    cluster.wait_members(&[0, 1, 2], 3, 3);
    for (clients, bytes) in [(40, 1_000_000), (3, 16 << 20)] {
        let began = Instant::now();
        std::thread::scope(|scope| {
            for number in 0..clients {
                let mut client = cluster.client(0);
                client.set_timeout(Duration::from_secs(60));
                let key = format!("large:{bytes}:{number}");
                scope.spawn(move || client.command(&[b"SET", key.as_bytes(), &vec![b'v'; bytes]]).expect_ok());
            }
        });
        println!("{clients} values of {bytes} bytes in {:?}", began.elapsed());
    }
    cluster.wait_members(&[0, 1, 2], 3, 3);
    cluster.wait_converged();
    (0..3).for_each(|number| cluster.node(number).expect_alive());
}

/// With R = 1 the local replica answers each read at once, so one packet of requests reads more than 4 GiB.
#[test]
#[ignore = "slow"]
fn pipelined_reads_of_a_large_value_are_all_answered() {
    const READS: usize = 270;
    let long_deadline = |options: Options, _: &Cluster| options.cores(1).argument("--deadline").argument("30s");
    let cluster = Cluster::start_with("cluster-large-reads", 2, long_deadline);
    cluster.wait_members(&[0, 1], 2, 2);
    let mut client = cluster.client(0);
    client.set_timeout(Duration::from_secs(60));
    // On a busy machine an unoptimised node takes so long for this value that its peer gives the link up.
    let value = vec![b'v'; 16 << 20];
    wait_until("the SET", || matches!(client.command(&[b"SET", b"large", &value]), Reply::Simple(_)));
    client.words("DYN.CONSISTENCY R 1").expect_ok();
    client.send(&b"STRLEN large\r\n".repeat(READS)).expect("the node reads");
    for _ in 0..READS {
        assert_eq!(client.read_reply().expect("the node lives").integer(), 16 << 20);
    }
}

#[test]
#[ignore = "slow"]
fn killed_with_9_and_started_again() {
    let mut cluster = Cluster::start("cluster-kill", 3);
    under_load(&mut cluster, |cluster| {
        cluster.kill(2);
        expect_writes(cluster, &[0, 1]);
        cluster.restart(2);
    });
    println!("hints delivered and roots equal after {:?}", cluster.wait_converged());
}

/// The next process would not know for which partitions its stamps are gone, and may come to own them (rule S4).
#[test]
#[ignore = "slow"]
fn a_node_that_has_handed_over_its_own_writes_starts_as_a_new_incarnation() {
    let one_copy = |options: Options| options.argument("--copies").argument("1");
    let mut cluster = Cluster::start_with("cluster-forgetful", 2, |options, _| one_copy(options));
    cluster.wait_members(&[0, 1], 2, 2);
    cluster.stop(1);
    expect_writes(&cluster, &[0]);
    assert!(hints(&mut cluster.client(0)) > 0);
    cluster.restart_with(1, one_copy);
    wait_until("the hints to be handed over", || hints(&mut cluster.client(0)) == 0);
    let incarnation = |cluster: &Cluster| Figures::of_section(&mut cluster.client(0), "all").get("incarnation");
    let before = incarnation(&cluster);
    for _ in 0..2 {
        cluster.stop(0);
        cluster.restart_with(0, one_copy);
        assert_eq!(incarnation(&cluster), before + 1, "the second process has forgotten nothing");
    }
}

#[test]
#[ignore = "slow"]
fn stopped_and_continued() {
    let mut cluster = Cluster::start("cluster-pause", 3);
    under_load(&mut cluster, |cluster| {
        cluster.node(1).signal(Signal::STOP);
        expect_writes(cluster, &[0, 2]);
        cluster.node(1).signal(Signal::CONT);
    });
    cluster.wait_converged();
    (0..3).for_each(|number| cluster.node(number).expect_alive());
}

#[test]
#[ignore = "slow"]
fn cut_off_from_the_others() {
    let mut cluster = Cluster::start("cluster-cut", 3);
    under_load(&mut cluster, |cluster| {
        cluster.relay.cut_node(0, true, true);
        expect_writes(cluster, &[1, 2]);
        // Alone it has no quorum, and says so rather than promise anything.
        let reply = cluster.client(0).words("SET alone x");
        let error = reply.error().unwrap_or_else(|| panic!("a node without a quorum acknowledged a write: {reply}"));
        assert!(error.starts_with("NOQUORUM") || error.starts_with("INDOUBT"), "{error}");
        cluster.relay.heal_node(0);
    });
    cluster.wait_converged();
}

#[test]
#[ignore = "slow"]
fn cut_one_way_only() {
    let mut cluster = Cluster::start("cluster-one-way", 3);
    under_load(&mut cluster, |cluster| {
        for (from, to) in [(0, 1), (1, 0), (2, 1)] {
            cluster.relay.cut_link(from, to, true);
            expect_writes(cluster, &[0, 1, 2]);
            cluster.relay.cut_link(from, to, false);
        }
        cluster.relay.cut_node(2, true, false);
        expect_writes(cluster, &[0, 1]);
        cluster.relay.heal_node(2);
    });
    cluster.wait_converged();
}

#[test]
#[ignore = "slow"]
fn on_slow_links() {
    let mut cluster = Cluster::start("cluster-slow", 3);
    under_load(&mut cluster, |cluster| {
        cluster.relay.slow_node(1, Duration::from_millis(150));
        expect_writes(cluster, &[0, 2]);
        cluster.relay.heal_node(1);
    });
    cluster.wait_converged();
}

#[test]
#[ignore = "slow"]
fn a_node_behind_a_slow_link_demotes_itself_and_proposes_no_rounds() {
    let mut cluster =
        Cluster::start_with("cluster-demoted", 3, |options, _| options.argument("--demote-when-slow").argument("true"));
    expect_writes(&cluster, &[0]);
    cluster.relay.slow_node(1, Duration::from_millis(100));
    let figure = |node: usize, name: &str| Figures::of_section(&mut cluster.client(node), "replication").get(name);
    let mut client = cluster.client(0);
    let mut round = 0;
    // Another node may be demoted for a while too, because tests share the CPUs.
    wait_until("counters that only the other nodes propose", || {
        let (is_demoted, rounds) =
            (figure(1, "demotions") > 0 && figure(0, "members_demoted") == 1, figure(1, "claims"));
        round += 1;
        let counted = (0..12).filter(|key| client.words(&format!("INCR n{round}-{key}")).error().is_none()).count();
        is_demoted && counted == 12 && figure(1, "claims") == rounds
    });
    assert!(figure(0, "probations") > 0);
    wait_until("a log line of another member", || cluster.node(2).said().contains("a member is demoted"));
}

/// Whoever was away when a FLUSHALL was wanted has it refused; whoever goes just after it brings nothing back.
#[test]
#[ignore = "slow"]
fn everything_deleted_at_once_stays_so() {
    let mut cluster = Cluster::start("cluster-flush", 3);
    cluster.wait_members(&[0, 1, 2], 3, 3);
    let mut clients = [0, 1, 2].map(|number| cluster.client(number));
    let write = |client: &mut Client, round: usize| {
        (0..300).for_each(|number| client.words(&format!("SET {round}-{number} x")).expect_ok());
    };
    // It asks every core, and may be refused while a link to one is made again.
    let size = |mut client: Client| {
        let mut size = 0;
        wait_until("every core to be counted", || {
            let reply = client.words("DBSIZE");
            let is_told = reply.error().is_none();
            size = if is_told { reply.integer() } else { 0 };
            is_told
        });
        size
    };
    let sizes = |cluster: &Cluster| [0, 1, 2].map(|number| size(cluster.client(number)));
    write(&mut clients[0], 0);
    let began = Instant::now();
    clients[1].words("FLUSHALL").expect_ok();
    println!("everything deleted after {:?}", began.elapsed());
    assert_eq!(sizes(&cluster), [0; 3]);
    clients.iter_mut().for_each(|client| assert!(client.words("GET 0-7").is_null()));
    // In one pipeline: what stands before it goes, and what stands behind it stays.
    let pipeline: Vec<u8> = ["SET before x", "FLUSHALL", "SET behind y"].iter().fold(Vec::new(), |mut bytes, line| {
        encode(&mut bytes, &line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        bytes
    });
    clients[1].send(&pipeline).expect("it is connected");
    (0..3).for_each(|_| clients[1].read_reply().expect("it answers").expect_ok());
    assert!(clients[0].words("GET before").is_null());
    assert_eq!(clients[0].words("GET behind").bytes(), b"y");
    assert_eq!(clients[0].words("DEL behind").integer(), 1);
    write(&mut clients[2], 1);
    // DBSIZE asks one replica, and the third one may get a write only as a hint.
    cluster.wait_converged();
    cluster.kill(2);
    wait_until("a node to be missed", || {
        Figures::of_section(&mut clients[0], "cluster").get("cluster_members_up") == 2
    });
    let refused = clients[0].words("FLUSHALL");
    assert!(refused.error().is_some_and(|error| error.starts_with("ERR FLUSHALL needs every member, ")), "{refused}");
    assert_eq!(size(cluster.client(1)), 300, "nothing was deleted");
    cluster.restart(2);
    cluster.wait_members(&[0, 1, 2], 3, 3);
    clients[0].words("FLUSHDB").expect_ok();
    (0..3).for_each(|number| cluster.kill(number));
    (0..3).for_each(|number| cluster.restart(number));
    cluster.wait_members(&[0, 1, 2], 3, 3);
    assert_eq!(sizes(&cluster), [0; 3]);
    write(&mut cluster.client(0), 2);
    cluster.wait_converged();
    assert_eq!(sizes(&cluster), [300; 3]);
}

#[test]
#[ignore = "slow"]
fn returned_with_an_empty_disk() {
    let mut cluster = Cluster::start("cluster-wiped", 3);
    let mut client = cluster.client(0);
    (0..500).for_each(|number| client.words(&format!("SET before-{number} x{number}")).expect_ok());
    under_load(&mut cluster, |cluster| {
        cluster.kill(1);
        expect_writes(cluster, &[0, 2]);
        cluster.wipe(1);
        cluster.restart(1);
    });
    println!("filled again after {:?}", cluster.wait_converged());
    // The node that had lost everything, and one of the others: now either may go.
    cluster.kill(2);
    let mut client = cluster.client(1);
    for number in 0..500 {
        let reply = client.words(&format!("GET before-{number}"));
        assert_eq!(reply.bytes(), format!("x{number}").as_bytes());
    }
}

/// Nobody could tell it who it was when it started.
#[test]
#[ignore = "slow"]
fn returned_with_an_empty_disk_before_the_others() {
    let mut cluster = Cluster::start("cluster-stranger", 3);
    let mut client = cluster.client(0);
    (0..200).for_each(|number| client.words(&format!("SET before-{number} x{number}")).expect_ok());
    let members = |cluster: &Cluster, number: usize| -> Vec<String> {
        let members = members_status(&mut cluster.client(number));
        members.iter().map(|member| format!("{} {}", member["node"], member["role"])).collect()
    };
    let before = members(&cluster, 0);
    (0..3).for_each(|number| cluster.kill(number));
    cluster.wipe(2);
    // It waits for others to found a cluster with.
    (0..3).rev().for_each(|number| cluster.restart(number));
    cluster.node(2).wait_ready();
    cluster.wait_members(&[0, 1, 2], 3, 3);
    wait_until("every node to have forgotten the stranger", || {
        (0..3).all(|number| members(&cluster, number) == before)
    });
    println!("filled again after {:?}", cluster.wait_converged());
}

#[test]
#[ignore = "slow"]
fn restarted_one_after_the_other() {
    let mut cluster = Cluster::start("cluster-rolling", 3);
    let outcome = under_load(&mut cluster, |cluster| {
        for number in 0..3 {
            cluster.stop(number);
            cluster.restart(number);
            cluster.wait_members(&[0, 1, 2], 3, 3);
        }
    });
    // A client notices that its connection ended, and nothing else.
    println!("{} attempts failed, {} connections anew", outcome.failed(), outcome.reconnects());
    assert_eq!((outcome.errors("timeout"), outcome.errors("not-connected")), (0, 0));
    assert!(outcome.failed() <= 2 * outcome.reconnects(), "{} attempts failed", outcome.failed());
    cluster.wait_converged();
}

#[test]
#[ignore = "slow"]
fn nodes_that_were_all_killed_remember_everything() {
    let mut cluster = Cluster::start("cluster-all", 3);
    let mut client = cluster.client(1);
    (0..300).for_each(|number| client.words(&format!("SET kept-{number} {number}")).expect_ok());
    (0..3).for_each(|number| cluster.kill(number));
    // One more thing has happened to one of them: a volume is not mounted, say. The others have what was on it.
    cluster.lose_data(0);
    (0..3).for_each(|number| cluster.restart(number));
    cluster.wait_members(&[0, 1, 2], 3, 3);
    assert!(cluster.node(0).said().contains("is missing"), "{}", cluster.node(0).said());
    for number in 0..3 {
        let mut client = cluster.client(number);
        for key in 0..300 {
            assert_eq!(client.words(&format!("GET kept-{key}")).bytes(), key.to_string().as_bytes());
        }
    }
    cluster.wait_converged();
}

/// As after a power cut in a network that deals out addresses: the seeds are named anew, and the nodes know each other again.
#[test]
#[ignore = "slow"]
fn nodes_that_return_at_other_addresses_find_each_other() {
    let mut cluster = Cluster::start("cluster-moved", 3);
    let mut client = cluster.client(1);
    (0..100).for_each(|number| client.words(&format!("SET kept-{number} {number}")).expect_ok());
    (0..3).for_each(|number| cluster.stop(number));
    cluster.move_to_other_addresses();
    let began = Instant::now();
    (0..3).for_each(|number| cluster.restart(number));
    let mut client = cluster.client(2);
    wait_until("a write to be taken", || client.words("SET after move").error().is_none());
    println!("the first write after {:?}", began.elapsed());
    cluster.wait_members(&[0, 1, 2], 3, 3);
    for number in 0..3 {
        let mut client = cluster.client(number);
        for key in 0..100 {
            assert_eq!(client.words(&format!("GET kept-{key}")).bytes(), key.to_string().as_bytes());
        }
    }
}

#[test]
#[ignore = "slow"]
fn every_node_shows_the_same_slots() {
    let cluster = Cluster::start("cluster-slots", 3);
    let slots: Vec<String> = (0..3).map(|number| cluster.client(number).words("CLUSTER SLOTS").to_string()).collect();
    assert!(slots.iter().all(|other| *other == slots[0]), "{slots:#?}");
    let covered: i64 = {
        let reply = cluster.client(0).words("CLUSTER SLOTS");
        reply.items().iter().map(|range| range.items()[1].integer() - range.items()[0].integer() + 1).sum()
    };
    assert_eq!(covered, 16_384);
}

#[test]
#[ignore = "slow"]
fn every_node_shows_the_same_cluster() {
    let cluster = Cluster::start("cluster-identity", 3);
    let shown: Vec<_> = (0..3).map(|number| status(&mut cluster.client(number))).collect();
    for status in &shown {
        assert_eq!(status["cluster_name"].bytes(), b"test");
        assert_eq!(status["cluster_id"], shown[0]["cluster_id"]);
        let id = status["cluster_id"].bytes();
        assert!(id.len() == 32 && id.iter().any(|digit| *digit != b'0'), "{}", id.escape_ascii());
    }
}

/// Founders that start together ask each other before any of them accepts peers.
#[test]
#[ignore = "slow"]
fn a_founding_logs_no_warning() {
    let mut cluster = Cluster::start("cluster-quiet", 3);
    expect_writes(&cluster, &[0]);
    // These warnings are about the machine and the build of the test.
    let expected = ["boot::check", "was slow", "clock skew", "without optimisation"];
    let is_of_machine = |line: &str| expected.iter().any(|text| line.contains(text));
    for number in 0..3 {
        let said = cluster.node(number).said();
        let warnings: Vec<&str> = said.lines().filter(|line| line.contains(" WARN ") && !is_of_machine(line)).collect();
        assert!(warnings.is_empty(), "{warnings:#?}");
    }
}

/// A label of more than 63 characters fails in the resolver, without a question to a name server.
fn unresolvable(number: u16) -> String {
    format!("{}{number}", "n".repeat(64))
}

#[test]
#[ignore = "slow"]
fn nodes_whose_names_do_not_exist_yet_found_a_cluster() {
    let named = |options: Options, _: &Cluster| {
        let name = unresolvable(options.port);
        options.without("--peer-announce").argument("--announce-host").argument(&name)
    };
    let cluster = Cluster::start_with("cluster-unnamed", 3, named);
    cluster.wait_members(&[0, 1, 2], 3, 3);
    wait_until("a write to all three", || cluster.client(0).words("DYN.PUT k v W 3 PW 3").error().is_none());
}

/// What a node says that it owns of the partitions, by the id of the owner.
fn shares(client: &mut Client) -> Vec<(Reply, i64)> {
    let members = members_status(client);
    members.iter().map(|member| (member["node"].clone(), member["partitions"].integer())).collect()
}

/// Both at once, at two nodes. Reads miss nothing meanwhile, although new owners have nothing at first.
#[test]
#[ignore = "slow"]
fn one_joins_and_another_leaves() {
    let mut cluster = Cluster::start("cluster-change", 3);
    let mut client = cluster.client(0);
    (0..500).for_each(|number| client.words(&format!("SET before-{number} x{number}")).expect_ok());
    let (place, secret) = (cluster.place_beside(), cluster.path().join("secret"));
    let mut newcomer = cluster.options_at(&place, "test", &secret).start();
    let load = cluster.torture(LOAD);
    let [joins, leaves] =
        [Client::connect(place.port), cluster.client(2)].map(|mut of| status(&mut of)["node_id"].clone());
    let id = |node: &Reply| String::from_utf8_lossy(node.bytes()).into_owned();
    wait_until("the newcomer to be known", || shares(&mut client).iter().any(|(node, _)| *node == joins));
    client.words(&format!("DYN.ADMIN JOIN {}", id(&joins))).expect_ok();
    // The answer comes when others have all that it had.
    cluster.client(1).words(&format!("DYN.ADMIN LEAVE {} WAIT", id(&leaves))).expect_ok();
    let left = members_status(&mut cluster.client(1)).into_iter().find(|member| member["node"] == leaves);
    let left = left.expect("it is a member that leaves");
    assert_eq!(["partitions", "filling", "handing_over"].map(|field| left[field].integer()), [0; 3]);
    let mut at_newcomer = Client::connect(place.port);
    let has_share = |(node, share): &(Reply, i64)| *node == joins && *share > 0;
    assert!(shares(&mut at_newcomer).iter().any(has_share));
    let read_all = |client: &mut Client| {
        for number in 0..500 {
            assert_eq!(client.words(&format!("GET before-{number}")).bytes(), format!("x{number}").as_bytes());
        }
    };
    read_all(&mut at_newcomer);
    let acknowledged = load.end().acknowledged();
    println!("acknowledged {acknowledged}, survived {acknowledged}, lost 0");
    cluster.stop(2);
    (0..2).for_each(|number| read_all(&mut cluster.client(number)));
    read_all(&mut at_newcomer);
    newcomer.stop();
}

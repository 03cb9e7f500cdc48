//! CASPaxos locks and counters on real nodes, one of which is killed during the test.

use crate::relayed_cluster::Cluster;
use support::resp::{Client, Reply, encode};

const NODES: usize = 3;
const KEYS: usize = 10;

/// Sends a command to all nodes that run, at once, and reads what they say; `None` of one that has gone since.
fn ask_all(clients: &mut [Option<Client>], command: impl Fn(usize) -> String) -> Vec<Option<Reply>> {
    let mut asked = Vec::new();
    for (node, client) in clients.iter_mut().enumerate() {
        let Some(running) = client else { continue };
        let (command, mut bytes) = (command(node), Vec::new());
        encode(&mut bytes, &command.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        match running.send(&bytes) {
            Ok(()) => asked.push(client),
            Err(_) => *client = None,
        }
    }
    let read = |client: &mut Option<Client>| {
        let reply = client.as_mut()?.read_reply().ok();
        if reply.is_none() {
            *client = None;
        }
        reply
    };
    asked.into_iter().map(read).collect()
}

#[test]
#[ignore = "slow"]
fn no_step_is_lost_and_no_lock_has_two_holders_while_a_node_dies() {
    let mut cluster = Cluster::start("claims", NODES);
    cluster.wait_members(&[0, 1, 2], NODES, NODES);
    let mut clients: Vec<Option<Client>> = (0..NODES).map(|node| Some(cluster.client(node))).collect();
    let (mut counted, mut in_doubt) = ([0; KEYS], [0; KEYS]);
    let (mut taken, mut refused) = (0, 0);
    for round in 0..300 {
        if round == 100 {
            cluster.kill(2);
        }
        if round == 200 {
            cluster.restart(2);
            cluster.wait_members(&[0, 1, 2], NODES, NODES);
            clients[2] = Some(cluster.client(2));
        }
        let key = round % KEYS;
        for reply in ask_all(&mut clients, |_| format!("INCR counter{key}")) {
            match reply {
                Some(Reply::Integer(_)) => counted[key] += 1,
                Some(error) if error.to_string().contains("NOQUORUM") => refused += 1,
                // It died, or does not know what became of it.
                _ => in_doubt[key] += 1,
            }
        }
        let locked = ask_all(&mut clients, |node| format!("SET lock{round} {node} NX"));
        let holders = locked.iter().flatten().filter(|reply| reply.to_string() == "+OK").count();
        assert!(holders <= 1, "round {round}: {locked:?}");
        taken += holders;
    }
    for key in 0..KEYS {
        let number = cluster.client(key % NODES).words(&format!("INCRBY counter{key} 0"));
        let Reply::Integer(number) = number else { panic!("counter{key}: {number}") };
        let most = counted[key] + in_doubt[key];
        assert!((counted[key]..=most).contains(&number), "counter{key} is {number}, of {} to {most}", counted[key]);
    }
    let counted: i64 = counted.iter().sum();
    assert!(taken >= 290 && counted >= 700, "{taken} locks were taken, {counted} steps counted, {refused} refused");
    println!("{taken} locks were taken, {counted} steps counted, {in_doubt:?} are in doubt, {refused} were refused");
}

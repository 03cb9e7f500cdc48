//! Users on two cores: every path by which a command can run is checked.

use super::*;
use crate::commands::table::{self, Route, Row, flag};

/// A node, an administrator on core 0, and a client of the user `app` on core 1.
fn node_with(rules: &str) -> (Cluster, usize, usize) {
    let mut node = Cluster::new(2, 1 << 20);
    let (admin, app) = (node.connect(0), node.connect(1));
    node.expect(admin, &format!("ACL SETUSER app on >secret {rules}"), &["+OK|"]);
    node.expect(app, "AUTH app secret", &["+OK|"]);
    (node, admin, app)
}

/// The shortest command of a row, with `1` for every argument.
fn example(row: &Row) -> String {
    match row.name {
        "xread" => return "xread STREAMS 1 1".to_owned(),
        "xreadgroup" => return "xreadgroup GROUP 1 1 STREAMS 1 1".to_owned(),
        _ => {}
    }
    let arguments = usize::from(row.arity.unsigned_abs()) - row.name.split('|').count();
    format!("{}{}", row.name.replace('|', " "), " 1".repeat(arguments))
}

fn served_rows() -> impl Iterator<Item = &'static Row> {
    table::served()
        .flat_map(|row| row.subcommands.is_empty().then_some(row).into_iter().chain(row.served_subcommands()))
}

/// Tries a command directly, in a transaction and in a script.
fn assert_denied_everywhere(node: &mut Cluster, app: usize, row: &Row, command: &str) {
    assert!(node.ask(app, command)[0].starts_with("-NOPERM "), "{command}");
    let replies = node.ask(app, &format!("MULTI; {command}; EXEC"));
    assert!(replies[1].starts_with("-NOPERM ") && replies[2].starts_with("-EXECABORT"), "{command}: {replies:?}");
    if !row.has(flag::NOSCRIPT) {
        let reply = &node.ask(app, &format!("EVAL return(redis.call(unpack(ARGV))) 1 own {command}"))[0];
        assert!(reply.starts_with("-ERR ACL failure in script"), "{command}: {reply}");
    }
}

#[test]
#[ignore = "slow"]
fn every_command_is_denied_to_a_user_without_it() {
    let (mut node, _, app) = node_with("~* &* +multi +exec +eval +select");
    let is_given = |row: &Row| row.has(flag::NO_AUTH) || ["multi", "exec", "eval", "select"].contains(&row.name);
    for database in ["SELECT 0", "SELECT 1"] {
        node.expect(app, database, &["+OK|"]);
        served_rows()
            .filter(|row| !is_given(row))
            .for_each(|row| assert_denied_everywhere(&mut node, app, row, &example(row)));
    }
}

#[test]
#[ignore = "slow"]
fn every_command_on_a_key_is_denied_to_a_user_without_that_key() {
    let (mut node, _, app) = node_with("~own +@all");
    let has_key = |row: &Row| row.key_argument().is_some() || row.keys.is_some() && row.route != Route::Messages;
    for database in ["SELECT 0", "SELECT 1"] {
        node.expect(app, &format!("{database}; SET own 1"), &["+OK|", "+OK|"]);
        for row in served_rows().filter(|row| has_key(row)) {
            let command = example(row) + if row.route == Route::Script { " 1" } else { "" };
            assert_denied_everywhere(&mut node, app, row, &command);
        }
    }
}

/// Commands of a row, with up to three arguments from the keywords of its syntax and from things that are forbidden.
fn attempts(row: &Row) -> Vec<Vec<String>> {
    let keywords = row.syntax.split(|c: char| !c.is_ascii_uppercase() && c != '-').filter(|word| word.len() > 1);
    let forbidden = ["salary", "requirepass", "user app on >secret ~* +@all", "0", "1", "*", "get", "del"];
    let words: Vec<_> = keywords.chain(forbidden).map(str::to_owned).collect();
    let longer = |commands: &Vec<Vec<String>>| {
        Some(
            commands.iter().flat_map(|it| words.iter().map(|word| [it.clone(), vec![word.clone()]].concat())).collect(),
        )
    };
    let name = row.name.split('|').map(str::to_owned).collect();
    let lengths = if row.arity < 0 { 3 } else { 4 };
    let commands = std::iter::successors(Some(vec![name]), longer).take(lengths).flatten();
    commands.filter(|command| row.check_arity(command.len())).collect()
}

#[test]
#[ignore = "slow"]
fn no_admin_command_gives_a_user_more_than_its_rules_allow() {
    // As in Redis, these exist to show and change users, to show others' commands, and to pause or end connections.
    let exempt = [
        "acl|setuser",
        "acl|deluser",
        "acl|list",
        "acl|getuser",
        "slowlog|get",
        "monitor",
        "client|pause",
        "client|kill",
        "shutdown",
    ];
    let rows = served_rows().filter(|row| row.has(flag::ADMIN) || row.name.starts_with("dyn."));
    let mut tried = 0;
    for row in rows.filter(|row| !exempt.contains(&row.name)) {
        let (mut node, admin, mut app) = node_with(&format!("~own* +get +del +{}", row.name));
        node.expect(admin, "MSET salary hidden {06S}hidden 1; CONFIG SET requirepass hidden", &["+OK|"; 2]);
        let state = |node: &mut Cluster| node.ask(admin, "ACL LIST; GET salary; PTTL salary; DYN.KEYSPACE salary");
        let before = state(&mut node);
        let hashes: Vec<_> = before[0].split(' ').filter_map(|rule| rule.strip_prefix('#')).collect();
        for command in attempts(row) {
            let words: Vec<_> = command.iter().map(String::as_bytes).collect();
            node.clients[app].wire.extend(crate::client::Pipeline::of(&words).bytes());
            node.settle();
            if !node.operations.is_empty() {
                // This node has no control plane, which would change members, keyspaces or backups.
                assert!(!command.contains(&"salary".to_owned()), "{command:?}");
                node.operations.clear();
                app = node.connect(1);
                node.expect(app, "AUTH app secret", &["+OK|"]);
                continue;
            }
            let replies = node.replies(app);
            let reveals = |text: &&str| replies[0].contains(*text);
            assert!(replies.len() == 1 && !hashes.iter().chain(&["hidden"]).any(reveals), "{command:?}: {replies:?}");
            assert!(row.route != Route::Replica || replies[0].starts_with("-NOPERM"), "it lists all keys: {command:?}");
            tried += 1;
        }
        assert_eq!(state(&mut node), before, "{}", row.name);
    }
    assert!(tried > 2000, "{tried}");
}

#[test]
fn a_change_reaches_queued_and_blocked_commands() {
    let (mut node, admin, app) = node_with("~* +@all");
    node.expect(app, "MULTI; SET a 1; SET b 1", &["+OK|", "+QUEUED|", "+QUEUED|"]);
    node.expect(admin, "ACL SETUSER app resetkeys ~a ~list", &["+OK|"]);
    assert!(node.ask(app, "EXEC")[0].starts_with("*2|+OK|-NOPERM ACLs rules changed"));
    node.expect(app, "BLPOP list 0", &[]);
    node.expect(admin, "ACL SETUSER app resetkeys; RPUSH list 1", &["+OK|", ":1|"]);
    assert_eq!(node.replies(app), ["-NOPERM No permissions to access a key|"]);
    node.expect(admin, "LLEN list; EXISTS b", &[":1|", ":0|"]);
}

#[test]
fn a_deleted_user_and_a_subscriber_without_its_channel_are_closed() {
    for change in ["ACL DELUSER app", "ACL SETUSER app resetchannels &other"] {
        let (mut node, admin, app) = node_with("&news* +@all");
        assert!(node.ask(app, "PSUBSCRIBE news?")[0].starts_with("-NOPERM"));
        node.ask(app, "SUBSCRIBE news1");
        assert_eq!(node.ask(admin, &format!("{change}; PUBLISH news1 secret")).len(), 2);
        assert!(node.replies(app).is_empty() && !node.ask(admin, "CLIENT LIST")[0].contains("user=app"), "{change}");
    }
}

#[test]
fn a_new_password_ends_no_connection_but_a_new_user_of_the_same_name_does() {
    let (mut node, admin, app) = node_with("+@all");
    node.expect(admin, "ACL SETUSER app resetpass >new; CLIENT KILL USER root", &["+OK|", "-ERR No such user 'root'|"]);
    node.expect(app, "PING", &["+PONG|"]);
    node.expect(admin, "ACL DELUSER app; ACL SETUSER app on >secret +@all", &[":1|", "+OK|"]);
    assert!(!node.ask(admin, "CLIENT LIST")[0].contains("user=app"));
}

#[test]
fn a_script_can_ask_what_its_user_may_do() {
    let (mut node, admin, app) = node_with("~cart:* +@read +@scripting");
    let script = |words: &str| format!("EVAL return(redis.acl_check_cmd(unpack(ARGV))) 0 {words}");
    for (client, words, reply) in [
        (app, "get cart:1", ":1|"),
        (app, "get other", "$-1|"),
        (app, "set cart:1 v", "$-1|"),
        (admin, "set other v", ":1|"),
        (admin, "nosuch", "-ERR Invalid command"),
        (app, "get", "-ERR Wrong number"),
    ] {
        let replies = node.ask(client, &script(words));
        assert!(replies[0].starts_with(reply), "{words}: {replies:?}");
    }
}

#[test]
fn default_follows_requirepass_until_acl_changes_it() {
    let (mut node, admin, _) = node_with("");
    node.expect(admin, "CONFIG SET requirepass one; ACL SETUSER default >two -flushall", &["+OK|", "+OK|"]);
    assert!(node.ask(admin, "CONFIG SET requirepass three")[0].contains("belongs to the cluster"));
    assert!(node.ask(admin, "FLUSHALL")[0].starts_with("-NOPERM"));
    let new = node.connect(1);
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.|";
    node.expect(new, "PING; AUTH three; AUTH nobody two", &["-NOAUTH Authentication required.|", wrong, wrong]);
    node.expect(new, "AUTH one; AUTH two; ACL WHOAMI", &["+OK|", "+OK|", "$7|default|"]);
}

#[test]
fn ranges_keyspaces_and_snapshots_obey_the_user() {
    let (mut node, admin, app) = node_with("~cart:* %R~price:* +@all");
    for (command, is_allowed) in [
        ("DYN.RANGE [cart: (cart<", false),
        ("DYN.RANGE [cart:a [cart:z", true),
        ("DYN.RANGE [price:1 +", false),
        ("DYN.PUT price:1 9", false),
        ("DYN.GET price:1", true),
        ("DYN.KEYSPACE other", false),
        ("DYN.ADMIN KEYSPACE DROP cart:old:", true),
        ("DYN.ADMIN KEYSPACE DROP price:", false),
        ("DYN.ADMIN KEYSPACE DROP c", false),
    ] {
        assert_eq!(node.ask(admin, &format!("ACL DRYRUN app {command}")) == ["+OK|"], is_allowed, "{command}");
    }
    assert!(node.ask(app, "DYN.ADMIN SNAPSHOT /anywhere")[0].contains("snapshot-root"));
}

#[test]
fn the_log_groups_denials_and_no_log_has_a_password_or_a_value() {
    let (mut node, admin, app) = node_with("+set");
    node.ask(admin, "CONFIG SET slowlog-log-slower-than 0; ACL SETUSER app >hunter2; AUTH app hunter3");
    node.ask(app, "SET k hunter4; SET k hunter4");
    let logs = node.ask(admin, "ACL LOG; SLOWLOG GET 100").concat();
    assert!(logs.starts_with("*2|*20|$5|count|:2|$6|reason|$3|key|") && logs.contains("(redacted)"), "{logs}");
    assert!(!logs.contains("hunter"), "{logs}");
}

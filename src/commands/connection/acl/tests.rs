//! Rules, their stored form, and ACL files.

use annulus_cluster::control_plane::users::{UserTable, UserVersion};
use proptest::prelude::*;

use super::login::{self, Credential};
use super::user::{User, as_line, check_rules, hash_password, words};
use super::{change, table};
use crate::commands::client_state::ClientState;
use crate::node::shared::users::{UserAction, UserChange};

fn user(rules: &str) -> Result<User, String> {
    let mut user = User::new(b"u"[..].into());
    user.apply_all(&words(rules.as_bytes()).collect::<Vec<_>>())?;
    Ok(User::decode(user.name.clone(), &user.encode()))
}

fn allows(user: &User, command: &str) -> bool {
    let args: Vec<_> = words(command.as_bytes()).collect();
    user.check(table::resolve(args[0], args.get(1).copied()).unwrap(), &args).is_ok()
}

#[test]
fn rules_are_listed_as_in_redis() {
    for (rules, listed) in [
        ("", "off sanitize-payload resetchannels -@all"),
        ("on nopass allkeys allchannels allcommands -GET", "on nopass sanitize-payload ~* &* +@all -get"),
        (
            "%R~a %W~a %w~b &c +config|get +select|0 -config",
            "off sanitize-payload ~a %W~b resetchannels &c -@all +select|0 -config",
        ),
        ("(+get ~a) ( &* )", "off sanitize-payload resetchannels -@all (~a resetchannels -@all +get) (&* -@all)"),
    ] {
        assert_eq!(as_line(&user(rules).unwrap().encode()), listed.as_bytes(), "{rules}");
    }
}

#[test]
fn a_bad_rule_is_named_but_not_a_password() {
    for (rules, error) in [
        ("on what", "modifier 'what': Syntax error"),
        ("+nothing", "Unknown command or category"),
        ("+config|get|x", "first-arg of a subcommand"),
        ("~* ~a", "after the * pattern"),
        ("%X~a", "Syntax error"),
        ("#abc", "exactly 64 characters"),
        ("<hunter2", "modifier '(a password)': The password you are trying to remove"),
        ("(+get", "Unmatched parenthesis"),
        (&"(+get) ".repeat(257), "at most 256 selectors"),
    ] {
        assert!(user(rules).unwrap_err().contains(error), "{rules}: {:?}", user(rules));
    }
}

#[test]
fn one_selector_must_allow_the_whole_command() {
    let user = user("+@all -@dangerous +info +sort -client +client|id -select +select|1 %R~in* %W~out* (+mget ~other)")
        .unwrap();
    for command in [
        "INFO",
        "CLIENT ID",
        "SELECT 1",
        "SUNIONSTORE out in",
        "SORT in STORE out",
        "MGET other",
        "STRLEN out",
        "SET out 1",
    ] {
        assert!(allows(&user, command), "{command}");
    }
    for command in
        ["KEYS *", "CLIENT HELP", "SELECT 2", "SUNIONSTORE in out", "MGET in other", "SET out 1 GET", "INCR out"]
    {
        assert!(!allows(&user, command), "{command}");
    }
}

#[test]
fn a_login_is_void_if_the_node_had_missed_a_change() {
    let address = ([127, 0, 0, 1], 1).into();
    let mut client = ClientState::new(1, (address, address), true, 100);
    (client.user, client.credential) =
        (Some(user("on >old").unwrap().into()), Credential::Password(hash_password(b"old")));
    for (rules, generation, changed_ms, stays) in [
        ("on >new", 0, 101, true),
        ("on >new", 0, 99, false),
        ("off >old", 0, 99, false),
        ("on >old +get", 0, 99, true),
        ("on >old", 1, 101, false),
    ] {
        let mut changed = user(rules).unwrap();
        changed.version = UserVersion { generation, changed_ms };
        assert_eq!(login::outlasts(&client, &changed), stays, "{rules} {generation} {changed_ms}");
    }
}

#[test]
fn a_newer_version_s_commands_stay_in_the_rules() {
    let stored = b"on\nsanitize-payload\n~*\n&*\n+@all\n-future";
    let user = User::decode(b"u"[..].into(), stored);
    assert!(allows(&user, "GET k") && user.encode() == stored);
    assert!(!allows(&User::decode(b"u"[..].into(), b"on\n~*\n+@all\nfuture"), "GET k"));
}

#[test]
fn a_file_is_imported_whole_or_not_at_all() {
    let import = |text: &str| {
        let change = UserChange {
            token: 0,
            action: UserAction::Import(text.into()),
            default_password: None,
            allows_nopass: false,
        };
        change::edits(&change, &UserTable::default()).map(|(edits, _)| edits.len())
    };
    assert_eq!(import("# users\r\n\r\nuser a on >1 (+get ~a)\r\n  user\tdefault off"), Ok(2));
    for (text, error) in [
        ("user a\nuser a", "line 2: the user 'a' is defined twice"),
        ("\nrequirepass x", "line 2: it does not begin"),
        ("user a +what", "line 1: Error in ACL SETUSER modifier '+what'"),
        ("user a on nopass", "needs a password"),
        ("user a on # the shop", "line 1: a comment needs a line of its own"),
        ("", "no line"),
    ] {
        assert!(import(text).unwrap_err().contains(error), "{text}");
    }
}

#[test]
fn a_file_of_redis_or_valkey_is_taken_but_does_not_open_default() {
    let text = "user default on nopass ~* &* alldbs +@all\nuser a on >1 alldbs -@all +@json +ft.search -commandlog|get (alldbs)";
    for default_password in [None, Some(hash_password(b"kept"))] {
        let change =
            UserChange { token: 0, action: UserAction::Import(text.into()), default_password, allows_nopass: true };
        let (edits, _) = change::edits(&change, &UserTable::default()).unwrap();
        let default = User::parse(edits[0].name.clone(), edits[0].rules.as_ref().unwrap());
        assert!(default_password.map_or(default.has_nopass, |hash| !default.has_nopass && default.has_password(&hash)));
    }
    assert!(user("db=0,1").unwrap_err().contains("cannot restrict a user to some databases"));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_stored_user_is_the_same_user(
        rules in prop::collection::vec(r"\(?([-+](@read|@all|@slow|get|set|client|client\|id|select\|[01])|(~|%R~|%W~|&)[ab*)]{0,2}|resetkeys)\)?|on|>a", 0..8),
        command in "(GET [ab]|SET [ab] 1|CLIENT ID|SELECT [01]|PUBLISH [ab] 1)",
    ) {
        check_rules(&rules.iter().map(String::as_bytes).collect::<Vec<_>>(), &words(command.as_bytes()).collect::<Vec<_>>());
    }
}

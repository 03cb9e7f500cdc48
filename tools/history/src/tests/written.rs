//! Each illegal history stands beside a legal twin that differs in one place.
//!
//! A line is `connection start end request -> reply`, with times in milliseconds. The end `-` means no reply, and the
//! line `connection time time MESSAGE -> payload` is the arrival of a message. `{a|b}` is `a` in the illegal history
//! and `b` in its twin.

use std::time::Duration;

use super::reference::bulk;
use crate::Guarantee::{self, *};
use crate::{History, Level, Request, Violation, check};

fn encode(reply: &str) -> String {
    if let Some(list) = reply.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        return format!("*{}\r\n{}", list.split(' ').count(), list.split(' ').map(encode).collect::<String>());
    }
    match reply {
        "OK" => "+OK\r\n".to_owned(),
        "nil" => bulk(None),
        _ if reply.starts_with(['-', ':']) => format!("{reply}\r\n"),
        _ => bulk(Some(reply)),
    }
}

fn history(text: &str) -> History {
    let mut events = Vec::new();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (head, reply) = line.split_once(" -> ").unwrap_or((line, ""));
        let [connection, start, end, request] = head.splitn(4, ' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
        let connection: usize = connection.parse().unwrap();
        let mut bytes = encode(&format!("[message events {reply}]"));
        if request != "MESSAGE" {
            let request = Request::parse(request);
            bytes = "+OK\r\n".repeat(request.commands.len() - 1) + &encode(reply);
            events.push((start.parse::<u64>().unwrap(), connection, Ok(request)));
        }
        events.extend(end.parse().ok().map(|end| (end, connection, Err(bytes))));
    }
    events.sort_by_key(|(time, ..)| *time);
    let mut history = History::default();
    let connections: Vec<_> = (0..10).map(|client| history.connect(client)).collect();
    for (time, connection, event) in events {
        match event {
            Ok(request) => drop(history.send(connections[connection], request, Duration::from_millis(time))),
            Err(bytes) => drop(history.receive(connections[connection], bytes.as_bytes(), Duration::from_millis(time))),
        }
    }
    history
}

fn verdict(level: Level, text: &str) -> Result<(), Violation> {
    check(&history(text), level, Duration::from_millis(10)).map(|statistics| assert_eq!(statistics.undecided, 0))
}

#[track_caller]
fn twins_at(level: Level, guarantee: Guarantee, text: &str) {
    let variant = |side: usize| -> String {
        let choose = |(position, part): (usize, &'_ str)| match position % 2 {
            0 => part.to_owned(),
            _ => part.split('|').nth(side).unwrap().to_owned(),
        };
        text.split(['{', '}']).enumerate().map(choose).collect()
    };
    let violation = verdict(level, &variant(0)).expect_err("the illegal history");
    assert_eq!(violation.guarantee, guarantee, "{violation}");
    assert_eq!(verdict(level, &variant(1)).map_err(|violation| violation.to_string()), Ok(()), "the legal twin");
}

#[track_caller]
fn twins(guarantee: Guarantee, text: &str) {
    twins_at(Level::Strict, guarantee, text);
}

#[test]
fn a_pipelined_delete_follows_its_set() {
    for level in [Level::Strict, Level::Sloppy] {
        let missed = "1 0 9 SET k a -> OK
                      1 0 9 DEL k -> {:0|:1}
                      1 10 11 GET k -> {a|nil}";
        twins_at(level, ConnectionOrder, missed);
        let overtaken = "1 0 1 SET k a -> OK
                         1 2 9 SET k b -> OK
                         1 2 9 DEL k -> :1
                         1 10 11 GET k -> {b|nil}";
        twins_at(level, ConnectionOrder, overtaken);
    }
}

#[test]
fn a_pipelined_read_stays_between_its_writes() {
    for level in [Level::Strict, Level::Sloppy] {
        for (read, last) in [("{b|a}", "b"), ("{nil|a}", "b"), ("a", "{a|b}")] {
            let text = format!(
                "1 0 9 SET k a -> OK
                 1 0 9 GET k -> {read}
                 1 0 9 SET k b -> OK
                 1 10 11 GET k -> {last}"
            );
            twins_at(level, ConnectionOrder, &text);
        }
    }
}

#[test]
fn a_command_sees_a_set_that_was_acknowledged_before_it_began() {
    for request in ["GET k -> 100", "INCR k -> :101", "GETSET k 300 -> 100"] {
        let text = format!(
            "1 0 1 SET k 100 -> OK
             3 2 20 GET k -> 100
             1 3 5 SET k 200 -> OK
             2 {{6|4}} 20 {request}"
        );
        twins(Linearizability, &text);
    }
    twins(Linearizability, "1 3 5 SET k a -> OK \n 2 {6|4} 20 DEL k -> :0");
}

#[test]
fn a_set_replaces_an_earlier_exact_write() {
    let text = "1 0 1 SET k a NX -> OK
                2 2 4 SET k b -> OK
                3 5 6 GET k -> {a|b}";
    twins(Linearizability, text);
}

#[test]
fn a_replaced_value_stays_away_when_its_replacement_expires() {
    let text = "1 0 {1|3} SET k a -> OK
                2 2 4 SET k b PX 50 -> OK
                3 5 6 GET k -> b
                3 100 101 GET k -> a";
    twins(Linearizability, text);
}

#[test]
fn a_flush_removes_values_and_their_derivatives() {
    for (request, value) in [("INCR k -> :101", "101"), ("PEXPIRE k 9000 -> :1", "100"), ("APPEND k _x -> :5", "100_x")]
    {
        let text = format!(
            "1 0 1 SET k 100 -> OK
             2 2 9 FLUSHALL -> OK
             1 3 12 {request}
             3 13 14 GET k -> {{{value}|nil}}"
        );
        twins(Flush, &text);
    }
}

#[test]
fn a_flush_is_not_atomic_but_spares_later_writes_and_other_databases() {
    let flicker = "1 0 1 SET k a -> OK
                   1 2 3 SET k b -> OK
                   2 4 20 FLUSHALL -> OK
                   1 5 6 GET k -> nil
                   1 7 8 SET k c NX GET -> a
                   1 {21|9} 22 SET k d -> OK
                   1 23 24 GET k -> nil";
    twins(Linearizability, flicker);
    let databases = "1 0 1 SET k a -> OK
                     2 2 3 SELECT {1|0} -> OK
                     2 4 5 FLUSHDB -> -NOQUORUM
                     1 6 7 GET k -> nil";
    twins(Linearizability, databases);
    let late = "1 0 1 SET k a -> OK
                2 2 3 FLUSHALL -> {OK|-INDOUBT}
                1 6 7 GET k -> a
                1 8 9 GET k -> nil";
    twins(Flush, late);
}

#[test]
fn a_delete_beside_an_expiry_command_or_set_xx_removes_the_key() {
    for (request, value) in [("PEXPIRE k 9000 -> :1", "a"), ("SET k b XX -> OK", "b"), ("GETEX k PX 9000 -> a", "a")] {
        let text = format!(
            "1 0 1 SET k a -> OK
             1 2 9 DEL k -> :1
             2 2 9 {request}
             3 10 11 GET k -> {{{value}|nil}}"
        );
        twins(Linearizability, &text);
    }
}

#[test]
fn only_one_exact_command_takes_a_value() {
    for (first, second) in [
        ("DEL k -> :1", "DEL k -> {:1|:0}"),
        ("GETDEL k -> a", "EVAL <compare-and-set> 1 k a b -> {:1|:0}"),
        ("UNLINK k -> :1", "EVAL <compare-and-delete> 1 k a -> {:1|:0}"),
    ] {
        twins(Linearizability, &format!("1 0 1 SET k a -> OK \n 1 2 9 {first} \n 2 2 9 {second}"));
    }
}

#[test]
fn a_transaction_fails_after_a_write_of_its_watched_key() {
    let text = "1 0 1 SET k a -> OK
                1 2 3 WATCH k -> OK
                2 2 3 WATCH k -> OK
                2 2 3 GET k -> a
                1 4 9 MULTI; SET k b; EXEC -> [OK]
                2 4 9 MULTI; SET k c; EXEC -> {[OK]|nil}";
    twins(Linearizability, text);
}

#[test]
fn a_transaction_fails_after_its_watched_key_was_created_and_removed() {
    let deleted = "1 0 {1|7} WATCH k -> OK
                   2 2 3 SET k a -> OK
                   2 4 5 DEL k -> :1
                   2 8 9 DEL k -> :0
                   1 10 11 MULTI; SET k b; EXEC -> [OK]";
    twins(Linearizability, deleted);
    let expired = "1 0 1 WATCH k -> OK
                   2 2 3 SET k a PX 5 -> OK
                   1 50 51 MULTI; SET k b; EXEC -> {[OK]|nil}";
    twins(Linearizability, expired);
}

#[test]
fn a_message_follows_the_earlier_commands_of_its_publisher() {
    let text = "1 0 20 INCRBY k 3 -> :3
                1 0 20 PUBLISH events m -> :1
                2 5 5 MESSAGE -> m
                3 5 7 GET k -> {nil|3}";
    twins(CrossKeyOrder, text);
}

#[test]
fn messages_arrive_in_order_and_at_most_once() {
    let published = "1 0 9 PUBLISH events a -> :1 \n 1 0 9 PUBLISH events b -> :1 \n 1 0 9 PUBLISH events c -> -BUSY";
    for (first, second) in [("{b|a}", "{a|b}"), ("a", "{a|b}"), ("a", "{c|b}")] {
        twins(MessageOrder, &format!("{published} \n 2 5 5 MESSAGE -> {first} \n 2 6 6 MESSAGE -> {second}"));
    }
}

#[test]
fn a_plain_write_follows_earlier_exact_commands_but_not_expiry_commands() {
    let text = "1 0 1 SET k a -> OK
                1 2 20 {DEL k|PEXPIRE k 1} -> :1
                1 2 20 SET flag up -> OK
                2 3 4 GET flag -> up
                2 20 21 GET flag -> up
                3 5 6 GET k -> a";
    twins(CrossKeyOrder, text);
}

#[test]
fn a_value_that_an_exact_command_has_seen_never_vanishes() {
    let text = "1 0 1 SET k a NX -> -INDOUBT
                2 2 3 {SET k b NX GET|GET k} -> a
                3 4 5 SET k c NX -> OK";
    twins(Linearizability, text);
}

#[test]
fn reads_are_regular() {
    let text = "1 0 1 SET k a -> OK
                1 2 {5|9} SET k b -> OK
                2 3 4 GET k -> b
                2 6 7 GET k -> a";
    twins(Linearizability, text);
    let uncommitted_batch = "1 0 1 INCR k -> :1
                             1 2 - INCR k
                             1 2 - INCR k
                             2 3 4 GET k -> 3
                             2 5 6 INCR k -> {:5|:2}";
    twins(Linearizability, uncommitted_batch);
}

#[test]
fn a_write_in_doubt_takes_effect_late_and_an_exact_one_only_once() {
    let text = "1 0 1 INCRBY k 3 -> -INDOUBT
                1 2 3 INCR k -> :1
                1 4 5 INCR k -> :5
                1 6 7 INCR k -> {:9|:6}";
    twins(Linearizability, text);
    let hidden_sibling = "1 0 1 SET k 100 -> OK
                          1 2 3 INCR k -> -INDOUBT
                          2 4 5 SET k 200 -> OK
                          2 6 7 GET k -> 200
                          2 8 9 GETDEL k -> {101|200}";
    twins(Linearizability, hidden_sibling);
}

#[test]
fn a_set_beside_an_exact_command_wins_and_may_take_effect_twice() {
    let lost = "1 0 1 SET k 100 -> OK
                1 2 9 INCR k -> :101
                2 3 4 SET k 200 -> OK
                2 5 6 GET k -> 200
                2 10 11 GET k -> {101|200}";
    twins(Linearizability, lost);
    let created = "1 0 9 SET k a NX -> OK
                   2 1 2 SET k b -> OK
                   2 10 11 GET k -> {a|b}";
    twins(Linearizability, created);
    let repeated = "1 0 9 SET k a -> OK
                    2 1 2 GETDEL k -> a
                    2 3 4 GETDEL k -> a
                    2 5 6 GETDEL k -> {a|nil}";
    twins(Linearizability, repeated);
    let replaced = "1 0 5 SET k a -> OK
                    2 0 5 SET k b -> OK
                    3 {6|4} 7 DEL k -> :1
                    3 8 9 GET k -> a";
    twins(Linearizability, replaced);
}

#[test]
fn a_key_flickers_only_within_the_clock_slack() {
    twins(Linearizability, "1 0 1 SET k a PX 100 -> OK \n 2 {80 81|95 96} GET k -> nil \n 2 105 106 GET k -> a");
    twins(Linearizability, "1 0 1 SET k a PX 100 -> OK \n 2 {120 121|105 106} GET k -> a");
}

#[test]
fn refused_writes_leave_nothing_and_other_errors_are_violations() {
    for level in [Level::Strict, Level::Sloppy] {
        twins_at(level, NoInventedValues, "1 0 1 SET k a -> {-NOQUORUM|-INDOUBT} \n 2 2 3 MGET j k -> [nil a]");
        twins_at(level, ValidReplies, "1 0 1 SET k a -> {-ERR syntax error|-MISCONF the disk is full}");
    }
}

#[test]
fn the_sloppy_level_allows_stale_reads_but_keeps_exact_keys_linearizable() {
    let stale = "1 0 1 SET k a -> OK
                 2 2 3 GETSET k b -> a
                 {2|3} 4 5 GET k -> a";
    twins_at(Level::Sloppy, ConnectionOrder, stale);
    let counter = "1 0 1 INCR k -> :1
                   2 2 3 {INCR k -> :1|GET k -> nil}";
    twins_at(Level::Sloppy, Linearizability, counter);
}

#[test]
fn bytes_that_answer_no_request_are_a_violation() {
    for bytes in ["+OK\r\n", "?\r\n", "$1\r\nabc\r\n"] {
        let mut history = History::default();
        let connection = history.connect(0);
        history.receive(connection, bytes.as_bytes(), Duration::ZERO);
        assert_eq!(check(&history, Level::Strict, Duration::ZERO).unwrap_err().guarantee, ValidReplies);
    }
}

#[test]
fn a_violation_names_the_key_and_marks_the_request() {
    let violation = verdict(Level::Strict, "1 0 1 SET k a -> OK \n 2 2 3 GET k -> nil").unwrap_err();
    let expected = "key k in database 0: the commands have no legal order
  c1        0.000 ..      1.000 ms  SET k a -> OK
> c2        2.000 ..      3.000 ms  GET k -> nil
  (2 of the key's 2 operations; refused ones are left out)";
    assert_eq!(violation.to_string(), expected);
}

#[test]
fn under_last_writer_wins_a_delete_that_finds_nothing_may_win_over_an_overlapping_set() {
    let lost = "1 0 3 SET k a -> OK \n 2 1 2 {PERSIST|DEL} k -> :0 \n 3 4 5 GET k -> nil";
    twins_at(Level::LastWriterWins, Linearizability, lost);
    assert!(verdict(Level::Strict, &lost.replace("{PERSIST|DEL}", "DEL")).is_err());
    let later = "2 1 2 DEL k -> :0 \n 1 {3|0} 4 SET k a -> OK \n 3 5 6 GET k -> nil";
    twins_at(Level::LastWriterWins, Linearizability, later);
}

#[test]
fn a_lossy_cluster_may_undo_a_set_but_no_exact_command() {
    let undone = "1 0 1 SET k a -> OK \n 1 2 3 GET k -> nil";
    assert!(verdict(Level::Sloppy, undone).is_err() && verdict(Level::Lossy, undone).is_ok());
    twins_at(Level::Lossy, NoInventedValues, "1 0 1 SET k a -> OK \n 1 2 3 GET k -> {b|a}");
    twins_at(Level::Lossy, Linearizability, "1 0 1 INCR k -> :1 \n 2 2 3 INCR k -> {:1|:2}");
}

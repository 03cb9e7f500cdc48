//! Short histories with known verdicts, and a long one.

use std::time::Duration;

use super::{TransactionContract, check_transactions};
use crate::{History, Level, Request};

/// Encodes the next reply among the words: `[ a b ]`, `nil`, `:1`, `+OK`, `-ERROR` or a string.
fn encode<'a>(words: &mut impl Iterator<Item = &'a str>) -> Option<String> {
    Some(match words.next().filter(|word| *word != "]")? {
        "[" => {
            let parts: Vec<String> = std::iter::from_fn(|| encode(words)).collect();
            format!("*{}\r\n{}", parts.len(), parts.concat())
        }
        "nil" => "$-1\r\n".to_owned(),
        word if word.starts_with([':', '+', '-']) => format!("{word}\r\n"),
        word => format!("${}\r\n{word}\r\n", word.len()),
    })
}

/// Each line is `connection start end request -> replies`, in send order. `T` begins a script, in which `x+a` appends
/// to the list x and `x?` reads it.
fn history<Line: AsRef<str>>(lines: &[Line]) -> History {
    let mut history = History::default();
    let connections: Vec<_> = (0..5).map(|client| history.connect(client)).collect();
    for line in lines {
        let (request, replies) = line.as_ref().split_once(" ->").unwrap();
        let mut words = request.split(' ');
        let [connection, start, end] = [(); 3].map(|()| words.next().unwrap().parse::<u64>().unwrap());
        let expand = |word: &str| match (word.split_once('+'), word.strip_suffix('?')) {
            (Some((list, element)), _) => format!("RPUSH,{list}list,{element}"),
            (_, Some(list)) => format!("LRANGE,{list}list,0,-1"),
            _ if word == "T" => "EVAL <calls> 0".to_owned(),
            _ => word.to_owned(),
        };
        let request = Request::parse(&words.map(expand).collect::<Vec<_>>().join(" "));
        let connection = connections[connection as usize];
        history.send(connection, request, Duration::from_millis(start));
        let replies = replies.replace('[', " [ ").replace(']', " ] ");
        let mut words = replies.split_whitespace();
        let bytes: String = std::iter::from_fn(|| encode(&mut words)).collect();
        history.receive(connection, bytes.as_bytes(), Duration::from_millis(end));
    }
    history
}

#[track_caller]
fn expect_under(contract: TransactionContract, verdict: &str, lines: &[&str]) {
    let found = check_transactions(&history(lines), &contract).map_or_else(|it| it.excerpt, |_| "legal".to_owned());
    assert!(found.starts_with(verdict), "{found}");
}

#[track_caller]
fn expect(verdict: &str, lines: &[&str]) {
    expect_under(TransactionContract::default(), verdict, lines);
}

#[test]
fn cycles_are_found_and_named() {
    expect("legal", &["0 0 9 T x+a y+b -> [:2 :2]", "1 1 9 T x+c y+d -> [:1 :1]", "2 2 9 T x? y? -> [[c] [d]]"]);
    expect("write cycle", &["0 0 9 T x+a y+b -> [:1 :2]", "1 1 9 T x+c y+d -> [:2 :1]"]);
    expect("circular information", &["0 0 9 T x+a y? -> [:1 [b]]", "1 1 9 T y+b x? -> [:1 [a]]"]);
    expect("read skew", &["0 0 9 T x+a y+b -> [:1 :1]", "1 1 9 T x? y? -> [[a] []]"]);
    expect("write skew", &["0 0 9 T x? y+a -> [[] :1]", "1 1 9 T y? x+b -> [[] :1]"]);
    let long_fork =
        ["0 0 9 T x+a -> [:1]", "1 1 9 T y+b -> [:1]", "2 2 9 T x? y? -> [[a] []]", "3 3 9 T x? y? -> [[] [b]]"];
    expect("write skew", &long_fork);
}

#[test]
fn real_time_and_send_order_count() {
    let (reader, first) = ("0 0 9 T x? y? -> [[] [b]]", "1 1 3 RPUSH xlist a -> :1");
    expect("legal", &[reader, first, "2 2 5 RPUSH ylist b -> :1"]);
    expect("read skew", &[reader, first, "2 4 5 RPUSH ylist b -> :1"]);
    expect("write cycle", &["0 0 9 T x+a y+b -> [:2 :1]", "0 1 9 RPUSH xlist c -> :1"]);
    expect("lost append", &["0 0 9 T x+a y+b -> [:1 :1]", "0 1 9 LRANGE xlist 0 -1 -> []"]);
    expect("future read", &["0 0 9 LRANGE xlist 0 -1 -> [a]", "0 1 9 T x+a y+b -> [:1 :1]"]);
}

#[test]
fn anomalies_of_one_key_are_found() {
    let write = "0 0 2 T x+a x+b y+c -> [:1 :2 :1]";
    expect("garbage read", &[write, "1 3 4 T x? -> [[a b c]]"]);
    expect("duplicated append", &[write, "1 3 4 T x? -> [[a b a b]]"]);
    expect("intermediate read", &[write, "1 1 4 LRANGE xlist 0 -1 -> [a]"]);
    expect("lost append", &[write, "1 3 4 T y? -> [[]]"]);
    expect("incompatible order", &[write, "1 1 4 RPUSH ylist d -> :1"]);
    expect("internal", &["0 0 2 T x+a x? -> [:1 []]"]);
    expect("aborted read", &["0 0 2 T x+a y+b -> -NOQUORUM", "1 1 4 LRANGE xlist 0 -1 -> [a]"]);
    expect("a reply is of the wrong kind", &["0 0 2 T x+a y+b -> -CROSSSLOT"]);
    expect("a reply is of the wrong kind", &["0 0 2 T x+a y+b -> [:1]"]);
    expect("incompatible order", &["0 0 2 APPEND text 00001. -> :12", "1 1 4 T GET,text -> [00001.]"]);
}

#[test]
fn a_transaction_in_doubt_is_whole_or_absent() {
    for doubt in ["0 0 1 T x+a y+b -> -INDOUBT", "0 0 1 T x+a y+b ->"] {
        expect("legal", &[doubt, "1 2 3 T x? y? -> [[] []]", "1 4 5 T x? y? -> [[a] [b]]"]);
        expect("legal", &[doubt, "1 2 3 T x? y+c -> [[a] :2]"]);
        expect("circular information", &[doubt, "1 2 3 T x? y+c -> [[a] :1]"]);
        expect("read skew", &[doubt, "1 2 3 T x? y? -> [[a] []]"]);
        expect("partial transaction", &[doubt, "1 2 3 LRANGE xlist 0 -1 -> [a]", "2 4 5 T y? -> [[]]"]);
    }
}

#[test]
fn plain_reads_are_regular() {
    let (seen, missed) = ("1 1 2 LRANGE xlist 0 -1 -> [a]", "2 3 4 LRANGE xlist 0 -1 -> []");
    expect("legal", &["0 0 9 RPUSH xlist a -> :1", seen, missed]);
    let stale = ["0 0 9 T x+a y+b -> [:1 :1]", seen, missed];
    expect("lost append or stale read", &stale);
    expect_under(TransactionContract { level: Level::Sloppy, ..Default::default() }, "legal", &stale);
}

#[test]
fn a_multi_is_atomic_unless_it_may_run_key_by_key() {
    let per_key = TransactionContract { is_multi_atomic: false, ..Default::default() };
    let torn = "1 1 9 T x? y? -> [[a] []]";
    let multi = "0 0 9 MULTI; RPUSH xlist a; RPUSH ylist b; EXEC -> +OK +QUEUED +QUEUED";
    for (verdict, reply) in [("read skew", "[:1 :1]"), ("a reply is of the wrong kind", "[:1 -NOQUORUM]")] {
        expect(verdict, &[&format!("{multi} {reply}"), torn]);
        expect_under(per_key, "legal", &[&format!("{multi} {reply}"), torn]);
    }
    expect_under(per_key, "read skew", &["0 0 9 MULTI; T x+a y+b ; EXEC -> +OK +QUEUED [[:1 :1]]", torn]);
    let watch = "0 0 9 WATCH xlist; T x? ; MULTI; RPUSH ylist a; EXEC -> +OK [[]] +OK +QUEUED";
    expect("write skew", &[&format!("{watch} [:1]"), "1 1 9 T y? x+b -> [[] :1]"]);
    expect("aborted read", &[&format!("{watch} nil"), "1 1 9 T y? -> [[a]]"]);
}

#[test]
fn a_flush_excuses_losses_and_leaves_nothing() {
    let (write, flush) = ("0 0 1 T x+a y+b -> [:1 :1]", "0 2 5 FLUSHALL -> +OK");
    expect("legal", &[write, flush, "1 3 4 T x? y? -> [[a] []]", "1 6 7 T x? y+c -> [[] :1]"]);
    expect("a was flushed", &[write, flush, "1 6 7 T x? y? -> [[a] []]"]);
}

#[test]
fn an_audit_finds_the_whole_bank() {
    let opening = "0 0 1 EVAL <once> 1 opened SET,account0,5 SET,account1,5 RPUSH,queue0,p,q -> nil";
    let audit = "1 4 5 T GET,opened GET,account0 GET,account1 LRANGE,queue0,0,-1 LRANGE,queue1,0,-1 ->";
    for (verdict, reply) in [
        ("legal", "[1 3 7 [q] [p]]"),
        ("the total is 8", "[1 3 5 [q] [p]]"),
        ("the total is 0", "[nil nil nil [] []]"),
        ("the tokens are [q]", "[1 3 7 [q] []]"),
        ("the tokens are [p p q]", "[1 3 7 [p q] [p]]"),
    ] {
        expect(verdict, &[opening, &format!("{audit} {reply}")]);
    }
    expect("legal", &[opening, "0 2 3 FLUSHALL -> +OK", &format!("{audit} [nil nil nil [] []]")]);
    expect("the tokens are [p]", &[opening, "0 2 3 FLUSHALL -> +OK", &format!("{audit} [nil nil nil [] [p]]")]);
}

#[test]
fn plain_sets_keep_their_order_and_survive_a_rollback() {
    let (reader, first) = ("0 0 9 T GET,register0 GET,register1 -> [nil b]", "1 1 3 SET register0 a -> +OK");
    expect("legal", &[reader, first, "2 2 5 SET register1 b -> +OK"]);
    expect("a read misses a SET", &[reader, first, "1 4 5 SET register1 b -> +OK"]);
    expect("a read misses a SET", &[first, "1 4 5 SET register0 b -> +OK", "2 6 7 GET register0 -> a"]);
}

#[test]
fn leases_expire_together() {
    let set = "0 0 1 T SET,lease0,a,PX,30 SET,lease1,a,PX,30 -> [+OK +OK]";
    expect("legal", &[set, "1 2 3 T GET,lease0 GET,lease1 -> [a a]", "1 29 31 T GET,lease0 GET,lease1 -> [a nil]"]);
    expect("keys that were set together", &[set, "1 2 3 T GET,lease0 GET,lease1 -> [a nil]"]);
    expect("a value outlives", &[set, "1 40 41 T GET,lease0 GET,lease1 -> [a a]"]);
}

#[test]
fn a_long_history_has_a_short_counterexample() {
    let mut lines = vec!["1 0 99999 T x? z? -> [[] [last]]".to_owned(), "0 1 2 T x+first -> [:1]".to_owned()];
    lines.extend((1..10_000).map(|step| format!("0 {step}0 {step}1 T y+{step} -> [:{step}]")));
    lines.push("0 99995 99996 T z+last -> [:1]".to_owned());
    let contract = TransactionContract::default();
    assert_eq!(check_transactions(&history(&lines[1..]), &contract).unwrap().acknowledged, 10_001);
    let excerpt = check_transactions(&history(&lines), &contract).unwrap_err().excerpt;
    assert_eq!(excerpt.matches("EVAL").count(), 3, "{excerpt}");
    assert!(excerpt.contains("rw: read xlist without") && excerpt.contains("real time"), "{excerpt}");
}

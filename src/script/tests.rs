//! Scripts against a host that has a few commands and counts questions instead of time.

use super::*;
use annulus_net::resp::{reader, writer};

#[derive(Default)]
struct Mock {
    questions: usize,
    questions_max: usize,
}

impl Host for Mock {
    fn call(&mut self, args: &[&[u8]], _: Protocol, out: &mut Vec<u8>) {
        assert!(self.questions <= self.questions_max, "no command runs after the end");
        match args {
            [b"echo", text] => writer::bulk(out, text),
            [b"raw", reply] => out.extend_from_slice(reply),
            [b"count", rest @ ..] => writer::integer(out, rest.len() as i64),
            _ => writer::error(out, "ERR Unknown Redis command called from script"),
        }
    }

    fn is_overdue(&mut self) -> bool {
        self.questions += 1;
        self.questions > self.questions_max
    }
}

/// The reply is escaped, with a space for CR LF and `SHA` for the script's SHA-1.
fn eval(interpreter: &mut Interpreter, source: &str, protocol: Protocol, questions_max: usize) -> (Ended, String) {
    let script = Script::new(source.as_bytes()).unwrap();
    let call = Call { keys: &[b"key"], arguments: &[b"one", b"2"], protocol };
    let mut out = writer::OK.to_vec();
    let ended = interpreter.run(&script, call, &mut Mock { questions: 0, questions_max }, &mut out);
    let reply = out.strip_prefix(writer::OK).expect("earlier replies stay");
    assert_eq!(reader::reply_end(reply, usize::MAX), Ok(Some(reply.len())), "{source}");
    let hex = sha_to_hex(script.sha()).escape_ascii().to_string();
    let text = reply.escape_ascii().to_string().replace("\\r\\n", " ").replace("\\'", "'").replace("\\\"", "\"");
    (ended, text.replace(&hex, "SHA").trim_end().into())
}

#[test]
fn a_run_ends_in_one_of_three_ways() {
    let mut interpreter = Interpreter::default();
    for (source, ended, reply) in [
        ("return {KEYS[1], redis.call('echo', ARGV[2])}", Ended::Returned, "*2 $3 key $1 2"),
        ("return redis.error_reply('NO way')", Ended::Returned, "-NO way"),
        ("#!lua\nerror('x')", Ended::Failed, "-ERR user_script:2: x script: SHA, on @user_script:2."),
        ("return redis.call('raw', '-NO way\\r\\n')", Ended::Failed, "-NO way script: SHA, on @user_script:1."),
        (
            "while true do end",
            Ended::Overdue,
            "-BUSY The script ran longer than busy-reply-threshold, was ended and has changed nothing",
        ),
    ] {
        assert_eq!(eval(&mut interpreter, source, Protocol::Resp2, 0), (ended, reply.into()));
    }
}

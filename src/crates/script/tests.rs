//! Scripts against a host that has a few commands and counts questions instead of time.

use super::*;
use annulus_net::resp::{reader, writer};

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
            [b"panic"] => panic!("the host's own panic"),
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

#[test]
fn a_reply_is_converted_alike_at_any_depth_and_length() {
    let mut interpreter = Interpreter::default();
    for depth in [0, 1, 7, 8, 9, 20] {
        for bytes in [0, 3, 64 << 10] {
            let string = format!("${bytes} {} ", "a".repeat(bytes));
            let reply = format!("{}*5 :-7 $-1 +OK *0 {string}", "*1 ".repeat(depth));
            let source = format!("return redis.call('raw', (('{reply}'):gsub(' ', '\\r\\n')))");
            let (ended, returned) = eval(&mut interpreter, &source, Protocol::Resp2, usize::MAX);
            assert!(ended == Ended::Returned && returned == reply.trim_end(), "{depth}, {bytes}");
        }
    }
}

#[test]
#[should_panic(expected = "the host's own panic")]
fn a_script_does_not_catch_a_panic_of_its_host() {
    eval(&mut Interpreter::default(), "return pcall(redis.call, 'panic')", Protocol::Resp2, 0);
}

/// Runs all scripts in one interpreter. Each reply must contain the text beside its script.
fn check(ended: Ended, questions_max: usize, cases: &[(&str, &str)]) {
    let mut interpreter = Interpreter::default();
    for (source, part) in cases {
        let got = eval(&mut interpreter, source, Protocol::Resp2, questions_max);
        assert!(got.0 == ended && got.1.contains(part), "{source}: {got:?}");
        let next = eval(&mut interpreter, "return {redis.call('echo', 1), false}", Protocol::Resp2, 0);
        assert_eq!(next.1, "*2 $1 1 $-1", "after {source}");
    }
}

#[test]
fn replies_are_those_of_redis() {
    let mut interpreter = Interpreter::default();
    let mut differences = Vec::new();
    for case in include_str!("tests/redis.txt").split("\n\n").filter(|case| !case.starts_with('#')) {
        let lines: Vec<&str> = case.lines().collect();
        for (protocol, expected) in [(Protocol::Resp2, lines[1]), (Protocol::Resp3, lines[lines.len() - 1])] {
            let (_, reply) = eval(&mut interpreter, lines[0], protocol, 1000);
            if reply != expected {
                differences.push(format!("{case}\nbut in {protocol:?}: {reply}"));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
}

#[test]
fn patterns_match_as_in_lua() {
    let source = include_str!("tests/patterns.lua");
    let expected: String = mlua::Lua::new().load(source).eval().unwrap();
    let (_, reply) = eval(&mut Interpreter::default(), source, Protocol::Resp2, usize::MAX);
    let (length, lines) = reply.split_once(' ').unwrap();
    lines.split(';').zip(expected.split(';')).for_each(|(line, expected)| assert_eq!(line, expected));
    assert_eq!(length, format!("${}", expected.len()));
}

#[test]
fn replies_of_commands_pass_through_a_script() {
    let mut interpreter = Interpreter::default();
    let unchanged =
        ["+OK", "-NO", ":-1", "_", "#f", ",1.5", ",-inf", "(12", "=5 txt:a", "%1 $1 a *1 :1", "~1 :2", "*0"];
    for (given, expected) in unchanged.map(|reply| (reply, reply)).into_iter().chain([("$-1", "#f"), ("*-1", "#f")]) {
        let source = format!("redis.setresp(3) return redis.pcall('raw', (('{given} '):gsub(' ', '\\r\\n')))");
        assert_eq!(eval(&mut interpreter, &source, Protocol::Resp3, 0), (Ended::Returned, expected.into()));
    }
}

#[test]
fn no_script_escapes_the_time_limit() {
    let cases = [
        "while true do pcall(spin) end",
        "pcall(spin) redis.pcall('echo', 1) return 1",
        "while true do xpcall(spin, spin) end",
        "while true do xpcall(error, spin) end",
        "while true do coroutine.resume(coroutine.create(spin)) end",
        "while true do pcall(coroutine.wrap(spin)) end",
        "while true do load(spin) end",
        "while true do redis.pcall('echo', 1) end",
        "local function f(n) for i = 1, n do coroutine.wrap(f)(n - 1) end end f(20)",
        "string.find(('a'):rep(99), ('a*'):rep(20) .. 'b')",
        "string.gsub('a', 'a', spin)",
        "table.sort({('a'):rep(7000):byte(1, -1)}, rawequal)",
        "return wide",
        "cjson.encode(wide)",
        "cmsgpack.pack(wide)",
    ];
    let start = "local function spin() while true do end end local wide for i = 1, 25 do wide = {wide, wide, wide} end";
    let sources = cases.map(|case| format!("{start} {case}"));
    check(Ended::Overdue, 10, &sources.each_ref().map(|source| (source.as_str(), "-BUSY")));
}

#[test]
fn sizes_and_depths_are_limited() {
    let cases = [
        ("local s = ('a'):rep(2^25) return s .. s .. s .. s .. s .. s .. s .. s", "not enough memory"),
        ("return ('a'):rep(2^40)", "'rep' needs more than"),
        ("local s = ('a'):rep(2^25) return {s, s, s}", "larger than"),
        ("local s = ('a'):rep(2^25) redis.call('count', s, s, s)", "'call' needs more than"),
        ("local t = {} t[1] = t t[2] = t return t", "nested deeper than 30"),
        ("local t = {} t.map = {a = t} return t", "nested deeper than 30"),
        ("local t = {} t.a = t cjson.encode(t)", "excessive nesting"),
        ("cjson.decode(('['):rep(1e5))", "too many nested"),
        ("cmsgpack.unpack(('\\145'):rep(1e5))", "Too many nested"),
        ("cmsgpack.unpack(('\\1'):rep(1e5))", "too many results"),
        ("cmsgpack.unpack(('\\160'):rep(1e5))", "stack"),
        ("string.find(('a'):rep(1e5), ('a?'):rep(1e5))", "pattern too complex"),
        ("local function f() ('a'):gsub('a', f) end f()", "stack overflow"),
        ("local function f() table.sort({1, 2}, f) end f()", "stack overflow"),
        ("table.insert({}, -2^31, 1)", "out of bounds"),
        ("error(select(2, loadstring('return ' .. ('a or '):rep(5001) .. 'a')))", "more than 5000 of the words"),
        ("\x1bLua", "binary chunk"),
    ];
    with_full_stack(|| check(Ended::Failed, 10_000, &cases));
}

#[test]
fn the_time_limit_holds_after_a_caught_stack_overflow() {
    let source = "local function f() pcall(f) while true do end end f()";
    with_full_stack(|| check(Ended::Overdue, 100, &[(source, "-BUSY")]));
}

fn with_full_stack(test: impl FnOnce() + Send) {
    std::thread::scope(|scope| drop(std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, test)));
}

#[test]
fn the_deepest_json_fits_the_stack_below_the_deepest_calls() {
    let source = "local text = ('{\"a\":'):rep(1000) .. 1 .. ('}'):rep(1000)
        local function f(n) if n > 0 then return select(2, pcall(f, n - 1)) end return cjson.encode(cjson.decode(text)) end
        return f(180) == text";
    with_full_stack(|| check(Ended::Returned, 10_000, &[(source, ":1")]));
}

/// Each loop would end before the count of instructions leads to a question.
#[test]
fn the_watchdog_ends_a_script_with_slow_instructions() {
    let _watchdog = Watchdog::start().unwrap();
    let cases = [
        "for i = 1, 300 do local _ = s < s end",
        "for i = 1, 300 do local _ = s .. i end",
        "coroutine.wrap(function() for i = 1, 300 do local _ = s < s end end)()",
    ];
    let mut interpreter = Interpreter::default();
    for case in cases {
        let source = format!("local s = '\\0' for i = 1, 22 do s = s .. s end {case}");
        assert_eq!(eval(&mut interpreter, &source, Protocol::Resp2, 2).0, Ended::Overdue, "{case}");
    }
}

#[test]
fn a_lower_memory_limit_holds_for_lua_and_for_buffers() {
    let mut interpreter = Interpreter::with_memory_limit(4 << 20);
    for (source, part) in [
        ("local t = {} for i = 1, 1e6 do t[i] = i end", "not enough memory: a script's share of memory-limit"),
        ("return ('a'):rep(2^23)", "needs more than 4194304"),
        ("local s = ('a'):rep(2^20) return {s, s, s, s, s}", "larger than 4194304"),
        ("return #('a'):rep(2^21)", ":2097152"),
    ] {
        let (_, reply) = eval(&mut interpreter, source, Protocol::Resp2, usize::MAX);
        assert!(reply.contains(part) && interpreter.memory_bytes() <= 512 << 10, "{source}: {reply}");
    }
    for number in 0..100 {
        let source = format!("return '{number}{}'", "a".repeat(100_000));
        interpreter.compile(&Script::new(source.as_bytes()).unwrap()).unwrap();
    }
    eval(&mut interpreter, "return 1", Protocol::Resp2, 0);
    eval(&mut interpreter, "return 1", Protocol::Resp2, 0);
    assert!(interpreter.memory_bytes() > 0, "a small state is kept");
}

#[test]
fn coroutines_without_memory_fail_with_an_error() {
    let too_deep = "
        local chain, keep, n = {}, {}, 0
        for i = 1, 210 do
          chain[i] = coroutine.wrap(function() for j = 1, 9 do end coroutine.yield() chain[i + 1]() end)
          chain[i]()
        end
        for i = 1, 9000 do keep[i] = false end
        local function large() while true do n = n + 1 keep[n] = string.rep('x', 60000) .. n end end
        local function small() while true do local last = keep[9000] keep[9000] = function() return last end end end
        local function tiny() while true do n = n + 1 keep[n] = function() end end end
        pcall(large) pcall(small) pcall(tiny)
        chain[1]()";
    for source in [too_deep, "coroutine.wrap(function() local t = {} for i = 1, 1e6 do t[i] = i end end)()"] {
        let (_, reply) = eval(&mut Interpreter::with_memory_limit(4 << 20), source, Protocol::Resp2, usize::MAX);
        assert!(reply.contains("memory-limit"), "{source}: {reply}");
    }
}

/// The texts are those of redis-server 8.8.
#[test]
fn numbers_convert_as_in_redis() {
    let mut interpreter = Interpreter::default();
    let mut text = |source: String| eval(&mut interpreter, &source, Protocol::Resp2, 0).1;
    let bulk = |text: &str| format!("${} {text}", text.len());
    let unchanged = "0.00001 0.000001 1e-7 -1.5e-7 1.2345678e-4 0.30000000000000004 1234.5678901234567 123456.5 \
        1.234567812345679e+7 4611686018427387904 4611686018427389000 5e+18 12345678901234000000 1e+21 5e-324";
    for number in unchanged.split(' ') {
        assert_eq!(text(format!("return redis.call('echo', {number})")), bulk(number));
        assert_eq!(text(format!("return {{double = {number}}}")), bulk(number));
    }
    for (number, argument, double) in
        [("-1/0", "-inf", "-inf"), ("-1/math.huge", "0", "-0"), ("tonumber('-nan')", "-nan", "nan")]
    {
        assert_eq!(text(format!("return redis.call('echo', {number})")), bulk(argument));
        assert_eq!(text(format!("return {{double = {number}}}")), bulk(double));
    }
    assert_eq!(text("return cjson.encode(cjson.decode('[0x10,-0X1.8,+1,-.5]'))".into()), bulk("[16,-1.5,1,-0.5]"));
    for word in [".5", "0x", "1a", "-"] {
        assert!(text(format!("return cjson.decode('{word}')")).starts_with("-ERR"), "{word}");
    }
}

#[test]
fn large_but_allowed_work_succeeds() {
    let cases = [
        ("return ('aB'):upper() .. ('aB'):lower() .. ('aB'):reverse()", "ABabBa"),
        ("return #redis.call('echo', ('a'):rep(2^25))", ":33554432"),
        ("local t = {} for i = 1, 7900 do t[i] = 'a' end return redis.call('count', unpack(t))", ":7900"),
        ("return #redis.call('raw', '*20000\\r\\n' .. ('+a\\r\\n'):rep(20000))", ":20000"),
        ("return {redis.call('echo', 0.1), redis.call('echo', 1e17)}", "0.1 $18 100000000000000000"),
    ];
    check(Ended::Returned, 10_000, &cases);
}

#[test]
fn every_reachable_table_is_read_only() {
    let walk = "local seen = {[KEYS] = 1, [ARGV] = 1}
        local function walk(t)
          if type(t) ~= 'table' or seen[t] then return end
          seen[t] = 1
          assert(not pcall(rawset, t, 'a', 1) and not pcall(function() t.a = 1 end))
          walk(getmetatable(t))
          for _, inner in pairs(t) do walk(inner) end
        end
        walk(_G) walk(getmetatable('')) return seen[redis]";
    let absent = "for name in ('io debug require dofile loadfile getfenv setfenv newproxy print'):gmatch('%a+') do
        assert(not rawget(_G, name), name) end return not string.dump";
    check(Ended::Returned, 100, &[(walk, ":1"), (absent, ":1")]);
}

#[test]
fn settings_of_cjson_end_with_their_run() {
    let cases = [
        ("cjson.encode_sparse_array(true) return cjson.encode {[20] = 1}", r#"{"20":1}"#),
        ("return {cjson.encode_sparse_array()}", "*3 $-1 :2 :10"),
        ("cjson.encode_number_precision(3) return cjson.encode(math.pi)", "$4 3.14"),
        ("cjson.encode_invalid_numbers('on') return cjson.encode {1 / 0, 1234.5}", "[inf,1234.5]"),
        ("cjson.encode_max_depth(1) return {pcall(cjson.encode, {{}})}", "excessive nesting (2)"),
        ("cjson.decode_max_depth(1) return {pcall(cjson.decode, '[[]]')}", "too many nested"),
        ("return {pcall(cjson.decode_max_depth, 1001)}", "between 1 and 1000"),
    ];
    check(Ended::Returned, 100, &cases);
}

#[test]
fn a_seed_ends_with_its_run() {
    let mut interpreter = Interpreter::default();
    let source = "local drawn = {math.random(1e9), math.random(1e9)} math.randomseed(1) return drawn";
    let [_, second, third] = [(); 3].map(|()| eval(&mut interpreter, source, Protocol::Resp2, 0));
    assert_ne!(second, third);
}

#[test]
fn more_short_scripts_than_the_cache_holds_run_without_a_question() {
    let mut interpreter = Interpreter::default();
    for number in (0..1500).chain(0..10) {
        assert_eq!(eval(&mut interpreter, &format!("return {number}"), Protocol::Resp2, 0).1, format!(":{number}"));
    }
}

#[test]
fn the_first_line_has_flags() {
    for (source, expected) in [
        ("return 1", Ok(true)),
        ("#!lua flags=\n", Ok(true)),
        ("#!lua flags=allow-oom,no-writes\r\n", Ok(false)),
        ("#!lua", Err("ERR Invalid script shebang")),
        ("#!js\n", Err("ERR Unexpected engine in script shebang: #!js")),
        ("#!lua a\n", Err("ERR Unknown lua shebang option: a")),
        ("#!lua flags=x\n", Err("ERR Unexpected flag in script shebang: x")),
    ] {
        assert_eq!(Script::new(source.as_bytes()).map(|script| script.may_write()), expected.map_err(String::from));
    }
}

#[test]
fn a_sha_is_read_in_any_case() {
    let hex = b"e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    assert_eq!(&sha_to_hex(&sha(b"return 1")), hex);
    assert_eq!(sha_from_hex(&hex.to_ascii_uppercase()), Some(sha(b"return 1")));
    assert_eq!((sha_from_hex(&hex[1..]), sha_from_hex(&[b'g'; 40])), (None, None));
}

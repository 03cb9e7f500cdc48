//! Any bytes as the input of the Lua libraries that are written in Rust, and as a stored function library: never a panic,
//! and exactly one reply. The first byte chooses the script, and byte 1 separates its arguments.
#![no_main]

use std::cell::RefCell;

use annulus_net::resp::{reader, writer};
use annulus_script::{Call, FunctionLibrary, Host, Interpreter, Protocol, Script};
use libfuzzer_sys::fuzz_target;

const SCRIPTS: [&str; 9] = [
    "return cjson.encode(cjson.decode(ARGV[1]))",
    "return cmsgpack.pack(cmsgpack.unpack(ARGV[1]))",
    "return {struct.size(ARGV[1]), struct.unpack(ARGV[1], ARGV[2])}",
    "return struct.pack(unpack(ARGV))",
    "return {string.find(ARGV[1], ARGV[2])}",
    "return {string.gsub(ARGV[1], ARGV[2], ARGV[3])}",
    "local all = {} for one in string.gmatch(ARGV[1], ARGV[2]) do all[#all + 1] = one end return all",
    "return string.format(unpack(ARGV))",
    "return {tonumber(ARGV[1]), bit.tohex(ARGV[1], ARGV[2])}",
];

/// Ends a script after so many looks at the time.
struct Limit(usize);

impl Host for Limit {
    fn call(&mut self, _: &[&[u8]], _: Protocol, out: &mut Vec<u8>) {
        writer::error(out, "ERR no commands");
    }

    fn is_overdue(&mut self) -> bool {
        self.0 = self.0.saturating_sub(1);
        self.0 == 0
    }
}

thread_local! {
    static INTERPRETER: RefCell<Interpreter> = RefCell::new(Interpreter::with_memory_limit(16 << 20));
}

fuzz_target!(|data: &[u8]| {
    let Some((choice, input)) = data.split_first() else { return };
    let _ = (Script::new(input), FunctionLibrary::name_in(input), FunctionLibrary::decode(&input.into()));
    let choice = usize::from(*choice) % SCRIPTS.len();
    let script = Script::new(SCRIPTS[choice].as_bytes()).expect("it has no flags");
    let arguments: Vec<&[u8]> =
        if choice < 2 { vec![input] } else { input.split(|byte| *byte == 1).take(16).collect() };
    let (call, mut out) = (Call { keys: &[], arguments: &arguments, protocol: Protocol::Resp2 }, Vec::new());
    INTERPRETER.with_borrow_mut(|interpreter| interpreter.run(&script, call, &mut Limit(50), &mut out));
    assert_eq!(reader::reply_end(&out, usize::MAX), Ok(Some(out.len())));
});

//! Any words as ACL rules and as a command: never a panic, and the stored user is the same user. Byte 1 separates words,
//! and byte 2 the rules from the command.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let mut parts = data.splitn(2, |byte| *byte == 2).map(|part| part.split(|byte| *byte == 1).collect::<Vec<_>>());
    annulus::commands::acl::check_rules(&parts.next().unwrap_or_default(), &parts.next().unwrap_or_default());
});

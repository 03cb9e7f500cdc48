//! Which commands change a key by what it was, so that nobody else may change it in between.
//!
//! In a cluster such a command claims its key (`cluster::promises`). What a command is answered follows from what it has replaced.

use super::Args;
use super::table::Command;

/// Whether a command claims its key.
pub fn claims_key(command: Command, args: Args<'_>) -> bool {
    match command {
        Command::Set => args.get(3..).is_some_and(|options| options.iter().any(|option| is_condition(option))),
        // Without an option it only reads.
        Command::GetEx => args.len() > 2,
        Command::Exec => super::unit::claims(args),
        Command::SetNx
        | Command::Eval
        | Command::EvalSha
        | Command::GetSet
        | Command::GetDel
        | Command::Incr
        | Command::IncrBy
        | Command::Decr
        | Command::DecrBy
        | Command::IncrByFloat
        | Command::Append
        | Command::SetRange
        | Command::Expire
        | Command::PExpire
        | Command::ExpireAt
        | Command::PExpireAt
        | Command::Persist => true,
        _ => false,
    }
}

/// Whether a command is refused where too few copies answer for a claim. One that only sets or keeps an expiry goes on without: it never
/// hides a claimed change ([`annulus_object::SiblingRef::newness`]), and sessions need it while machines are away.
pub fn needs_claim(command: Command, args: Args<'_>) -> bool {
    match command {
        Command::Set => args[3..].iter().any(|option| is_condition(option) && !option.eq_ignore_ascii_case(b"KEEPTTL")),
        Command::GetEx
        | Command::Expire
        | Command::PExpire
        | Command::ExpireAt
        | Command::PExpireAt
        | Command::Persist => false,
        _ => claims_key(command, args),
    }
}

/// Whether a command can run on a draft that others have changed. A draft has no version to watch.
pub fn may_share(command: Command, args: Args<'_>) -> bool {
    command != Command::Exec || !super::unit::watches(args)
}

/// An option of SET after which the value that was there decides what happens, or is answered.
fn is_condition(option: &[u8]) -> bool {
    [&b"NX"[..], b"XX", b"GET", b"KEEPTTL"].iter().any(|name| option.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_depends_on_what_was_there_claims_it() {
        let claims = |command, text: &str| {
            let args: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
            claims_key(command, &args)
        };
        for text in ["SET k v", "SET k nx", "SET k v EX 5"] {
            assert!(!claims(Command::Set, text), "{text}");
        }
        for text in ["SET k v nx", "SET k v PX 5 XX", "SET k v get", "SET k v KEEPTTL"] {
            assert!(claims(Command::Set, text), "{text}");
        }
        assert!(claims(Command::GetEx, "GETEX k PERSIST") && !claims(Command::GetEx, "GETEX k"));
        assert!(claims(Command::Incr, "INCR k") && !claims(Command::Del, "DEL k"));
    }
}

//! The entry point of the fuzz target for data commands.

use annulus_net::resp::{Protocol, reader};

use super::call::{self, CollectionState, ReplyWriter, Scope};
use super::detached::DetachedKey;
use super::draft::Draft;
use super::table::{Route, Row};
use super::transaction::{Form, form};

const NOW_MS: u64 = 1_700_000_000_000;

/// Runs commands on one new key, as a transaction does. It skips those that need more than that key.
///
/// Panics unless each command writes exactly one reply.
pub fn run_commands<'a>(commands: impl Iterator<Item = (&'static Row, Vec<&'a [u8]>)>) {
    let (mut absent, mut collections) = (DetachedKey::default(), CollectionState::default());
    collections.stream_block_entries = 100;
    let mut draft = Draft::new(&mut absent, &[], NOW_MS);
    for (row, args) in commands.filter(|(row, args)| row.data.is_some() && row.check_arity(args.len())) {
        let has_one_key = match row.route {
            Route::OneKey => true,
            Route::SeveralKeys => row.keys_in(&args).is_ok() && matches!(form(row, &args), Form::OneKey),
            _ => false,
        };
        if !has_one_key {
            continue;
        }
        let scope = Scope {
            key_name: Some(b"key"),
            now_ms: NOW_MS,
            default_expiry_ms: 0,
            value_bytes_max: 1 << 16,
            hits: &mut 0,
            misses: &mut 0,
            caller: Default::default(),
            scripts: None,
            collections: &mut collections,
            is_nested: true,
            waiters: 0,
        };
        let mut out = Vec::new();
        let reply = ReplyWriter { out: &mut out, protocol: Protocol::Resp3 };
        let change = call::run(row, &args, &mut draft, scope, reply).expect("the key is loaded");
        draft.apply(change, &args);
        assert_eq!(reader::reply_end(&out, usize::MAX), Ok(Some(out.len())), "{}", row.name);
    }
}

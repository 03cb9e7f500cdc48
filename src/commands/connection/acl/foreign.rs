//! The names in the rules of Redis 8.8 and Valkey 9.1 that the command table lacks. A rule for one is kept, and has no
//! effect. Other unknown names are refused, because a misspelt `-flushall` would deny nothing.

const NAMES: &str = "@array @bloom @cms @cuckoo @json @search @tdigest @timeseries @topk";

/// The prefixes of the commands of their own modules.
const MODULES: &str = "_ft. bf. cf. cms. ft. json. search. tdigest. timeseries. topk. ts.";

/// `name` is in lower case.
pub(super) fn is_known(name: &[u8]) -> bool {
    let is_of_module = MODULES.split(' ').any(|prefix| name.starts_with(prefix.as_bytes()));
    is_of_module && name.iter().all(u8::is_ascii_graphic) || NAMES.split(' ').any(|known| known.as_bytes() == name)
}

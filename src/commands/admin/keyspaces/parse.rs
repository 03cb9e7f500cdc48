//! The arguments of DYN.ADMIN KEYSPACE, and the presets.
//!
//! Invariant: an error names the argument at fault.

use std::time::Duration;

use annulus_cluster::control_plane::membership::SettingChange;
use annulus_object::Database;
use annulus_object::keyspace::{Conflicts, CutOffAfter, Index, KeyspaceName, PREFIX_BYTES_MAX, Policy, Replicas};

use crate::commands::Args;
use crate::commands::data::parse_integer;
use crate::config::{Durability, duration_of_text};

/// The longest default time to live: a hundred years.
const TTL_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);
const FIELDS: &str =
    "db, preset, r, w, pr, pw, dw, when-cut-off, cut-off-after, conflicts, durability, ttl, index and compression";

const fn quorums(r: Replicas, w: Replicas) -> Policy {
    Policy { r: Some(r), w: Some(w), ..Policy::DEFAULT }
}

const MAJORITIES: Policy = quorums(Replicas::Majority, Replicas::Majority);
const READ_MOSTLY: Policy = quorums(Replicas::Count(1), Replicas::All);

/// The patterns of the Dynamo paper's section 6.
pub(super) const PRESETS: [(&str, Policy); 5] = [
    ("cart", Policy { conflicts: Conflicts::Merge, serves_cut_off: Some(true), ..MAJORITIES }),
    ("timestamp", Policy { conflicts: Conflicts::Lww, ..MAJORITIES }),
    ("read-mostly", READ_MOSTLY),
    ("write-mostly", quorums(Replicas::All, Replicas::Count(1))),
    ("cache", Policy { conflicts: Conflicts::Lww, serves_cut_off: Some(true), ..READ_MOSTLY }),
];
pub(super) const CONFLICTS: [(&str, Conflicts); 3] =
    [("siblings", Conflicts::Siblings), ("lww", Conflicts::Lww), ("merge", Conflicts::Merge)];
pub(super) const INDEXES: [(&str, Index); 3] =
    [("auto", Index::Auto), ("hash", Index::Hash), ("ordered", Index::Ordered)];
pub(super) const WHEN_CUT_OFF: [(&str, bool); 2] = [("refuse", false), ("serve", true)];
pub(super) const COMPRESSION: [(&str, bool); 2] = [("none", false), ("zstd", true)];

/// The facts of a cluster that limit a policy.
#[derive(Debug, Clone, Copy)]
pub(super) struct PolicyLimits {
    /// The replication factor.
    pub(super) copies: usize,
    pub(super) durability: Durability,
    pub(super) is_cache: bool,
}

/// Parses the words after KEYSPACE, of which there are at least two. The error is the reply.
pub(super) fn change(words: Args<'_>, limits: PolicyLimits) -> Result<SettingChange, String> {
    let is_set = choice("KEYSPACE", words[0], &[("set", true), ("drop", false), ("check", true)])?;
    let (pairs, rest) = words[2..].as_chunks::<2>();
    let mut fields: Vec<(String, &[u8])> = Vec::new();
    for [name, value] in pairs {
        let name = shown(name).to_ascii_lowercase();
        if fields.iter().any(|(earlier, _)| *earlier == name) {
            return Err(format!("ERR {name} is given twice"));
        }
        fields.push((name, value));
        if fields.len() > 16 {
            return Err(format!("ERR there are too many fields: a keyspace has {FIELDS}"));
        }
    }
    if let [name] = rest {
        return Err(format!(
            "ERR '{}' has no value: write each field before its value, as in `preset cart`",
            shown(name)
        ));
    }
    let mut take = |wanted: &str| fields.extract_if(.., |(name, _)| name == wanted).next().map(|(_, value)| value);
    let (database, preset) = (take("db").map_or(Ok(Database::ZERO), database)?, take("preset"));
    let after = take("cut-off-after").map(cut_off_after).transpose()?;
    let compresses = take("compression").map(|word| choice("compression", word, &COMPRESSION)).transpose()?;
    let name = KeyspaceName::new(database, words[1]).ok_or_else(|| {
        format!("ERR the prefix has {} bytes; a prefix has at most {PREFIX_BYTES_MAX}", words[1].len())
    })?;
    if !is_set {
        let is_bare = fields.is_empty() && preset.is_none() && after.is_none() && compresses.is_none();
        return is_bare.then_some(SettingChange::Keyspace(name, None)).ok_or("ERR DROP takes a prefix and db".into());
    }
    let mut policy = preset.map_or(Ok(Policy::DEFAULT), |preset| choice("preset", preset, &PRESETS))?;
    for (name, value) in &fields {
        set_field(&mut policy, name, value, limits)?;
    }
    let is_cart = preset.is_some_and(|preset| preset.eq_ignore_ascii_case(b"cart"));
    if limits.is_cache && !policy.is_lww() && (is_cart || fields.iter().any(|(name, _)| name == "conflicts")) {
        let asked = if is_cart { "preset cart keeps siblings, but conflicts" } else { "conflicts" };
        return Err(format!(
            "ERR {asked} cannot be 'siblings' or 'merge' in a cache: with maxmemory-policy allkeys-lrm every key is lww"
        ));
    }
    if policy.dw.is_some_and(|dw| dw != Replicas::Count(0))
        && (policy.acks_early || limits.durability != Durability::Sync)
    {
        return Err("ERR dw must be 0: only with `sync` durability does a write wait for stable storage".to_owned());
    }
    let options = after.unwrap_or(CutOffAfter::DEFAULT).with_compression(compresses == Some(true));
    Ok(SettingChange::KeyspaceWithCutOff(name, policy, options))
}

fn set_field(policy: &mut Policy, name: &str, value: &[u8], limits: PolicyLimits) -> Result<(), String> {
    let replicas = |least| replicas(name, value, least, limits.copies).map(Some);
    match name {
        "r" => policy.r = replicas(1)?,
        "w" => policy.w = replicas(1)?,
        "pr" => policy.pr = replicas(0)?,
        "pw" => policy.pw = replicas(0)?,
        "dw" => policy.dw = replicas(0)?,
        "when-cut-off" => policy.serves_cut_off = Some(choice(name, value, &WHEN_CUT_OFF)?),
        "conflicts" => policy.conflicts = choice(name, value, &CONFLICTS)?,
        "index" => policy.index = choice(name, value, &INDEXES)?,
        "durability" => policy.acks_early = acks_early(value, limits.durability)?,
        "ttl" => policy.ttl_ms = ttl_ms(value)?,
        "n" | "copies" => {
            return Err("ERR all keyspaces have the same replication factor: `annulus admin copies` changes it".into());
        }
        "eviction" | "max-memory" | "maxmemory" | "maxmemory-policy" => {
            return Err(
                "ERR a keyspace cannot evict; a whole cluster with memory durability can: see `annulus help cache`"
                    .into(),
            );
        }
        _ => return Err(format!("ERR a keyspace has no field '{name}'; it has {FIELDS}")),
    }
    Ok(())
}

/// An argument as an error quotes it.
fn shown(word: &[u8]) -> String {
    word[..word.len().min(32)].escape_ascii().to_string()
}

fn choice<T: Copy>(field: &str, word: &[u8], choices: &[(&str, T)]) -> Result<T, String> {
    let found = choices.iter().find(|(name, _)| name.as_bytes().eq_ignore_ascii_case(word));
    found.map(|(_, value)| *value).ok_or_else(|| {
        let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
        format!("ERR {field} cannot be '{}': choose one of {}", shown(word), names.join(", "))
    })
}

fn number(word: &[u8]) -> Option<u8> {
    parse_integer(word).and_then(|number| u8::try_from(number).ok())
}

fn database(word: &[u8]) -> Result<Database, String> {
    let last = Database::COUNT - 1;
    number(word)
        .and_then(Database::new)
        .ok_or_else(|| format!("ERR db cannot be '{}': databases are 0 to {last}", shown(word)))
}

fn replicas(field: &str, word: &[u8], least: u8, copies: usize) -> Result<Replicas, String> {
    let count = number(word).filter(|count| *count >= least && usize::from(*count) <= copies).map(Replicas::Count);
    let named = || choice(field, word, &[("majority", Replicas::Majority), ("all", Replicas::All)]).ok();
    count.or_else(named).ok_or_else(|| {
        let word = shown(word);
        format!("ERR {field} cannot be '{word}': the replication factor is {copies}, so choose {least} to {copies}, majority or all")
    })
}

fn acks_early(word: &[u8], of_node: Durability) -> Result<bool, String> {
    match (choice("durability", word, &[("sync", Durability::Sync), ("interval", Durability::Interval)])?, of_node) {
        (Durability::Sync, Durability::Sync) => Ok(false),
        (Durability::Interval, Durability::Sync | Durability::Interval) => Ok(true),
        (wanted, _) => Err(format!(
            "ERR durability cannot be {}: a keyspace is never more durable than its node, which has {}",
            wanted.name(),
            of_node.name()
        )),
    }
}

fn ttl_ms(word: &[u8]) -> Result<u64, String> {
    if word.eq_ignore_ascii_case(b"none") {
        return Ok(0);
    }
    let ttl = duration_of_text(&shown(word)).map_err(|text| format!("ERR ttl: {text}"))?;
    let is_valid = (Duration::from_millis(1)..=TTL_MAX).contains(&ttl);
    let ms = u64::try_from(ttl.as_millis()).ok().filter(|_| is_valid);
    ms.ok_or_else(|| format!("ERR ttl cannot be '{}': choose 1ms to 100 years, or none", shown(word)))
}

fn cut_off_after(word: &[u8]) -> Result<CutOffAfter, String> {
    let after = duration_of_text(&shown(word)).map_err(|text| format!("ERR cut-off-after: {text}"))?;
    let after = u64::try_from(after.as_millis()).ok().and_then(CutOffAfter::from_ms);
    after.ok_or_else(|| format!("ERR cut-off-after cannot be '{}': choose 125ms to 1s", shown(word)))
}

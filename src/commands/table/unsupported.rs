//! Refused commands that came after Redis 7.2. Subcommands of older containers stand with those.

use super::Row;
use super::build::rows;
use super::refusals::{
    ARRAYS, BOUNDED_COUNTERS, COMMAND_LOG, DIGESTS, HOT_KEYS, OWN_PLACEMENT, SLOT_SCANS, STREAM_EXTENSIONS, VECTOR_SETS,
};

// The group `Server` gives them no ACL category.
pub(super) static TYPES: &[Row] = rows! { Server:
    "arcount" 2 (1 1 1) [READONLY FAST] "8.8.0" => refused(ARRAYS);
    "ardel" -3 (1 1 1) [WRITE FAST] "8.8.0" => refused(ARRAYS);
    "ardelrange" -4 (1 1 1) [WRITE] "8.8.0" => refused(ARRAYS);
    "arget" 3 (1 1 1) [READONLY FAST] "8.8.0" => refused(ARRAYS);
    "argetrange" 4 (1 1 1) [READONLY] "8.8.0" => refused(ARRAYS);
    "argrep" -6 (1 1 1) [READONLY] "8.8.0" => refused(ARRAYS);
    "arinfo" -2 (1 1 1) [READONLY] "8.8.0" => refused(ARRAYS);
    "arinsert" -3 (1 1 1) [WRITE DENYOOM FAST] "8.8.0" => refused(ARRAYS);
    "arlastitems" -3 (1 1 1) [READONLY] "8.8.0" => refused(ARRAYS);
    "arlen" 2 (1 1 1) [READONLY FAST] "8.8.0" => refused(ARRAYS);
    "armget" -3 (1 1 1) [READONLY FAST] "8.8.0" => refused(ARRAYS);
    "armset" -4 (1 1 1) [WRITE DENYOOM FAST] "8.8.0" => refused(ARRAYS);
    "arnext" 2 (1 1 1) [READONLY FAST] "8.8.0" => refused(ARRAYS);
    "arop" -5 (1 1 1) [READONLY] "8.8.0" => refused(ARRAYS);
    "arring" -4 (1 1 1) [WRITE DENYOOM] "8.8.0" => refused(ARRAYS);
    "arscan" -4 (1 1 1) [READONLY] "8.8.0" => refused(ARRAYS);
    "arseek" 3 (1 1 1) [WRITE FAST] "8.8.0" => refused(ARRAYS);
    "arset" -4 (1 1 1) [WRITE DENYOOM FAST] "8.8.0" => refused(ARRAYS);
    "vadd" -5 (1 1 1) [WRITE DENYOOM] "8.0.0" => refused(VECTOR_SETS);
    "vcard" 2 (1 1 1) [READONLY FAST] "8.0.0" => refused(VECTOR_SETS);
    "vdim" 2 (1 1 1) [READONLY FAST] "8.0.0" => refused(VECTOR_SETS);
    "vemb" -3 (1 1 1) [READONLY FAST] "8.0.0" => refused(VECTOR_SETS);
    "vgetattr" 3 (1 1 1) [READONLY FAST] "8.0.0" => refused(VECTOR_SETS);
    "vinfo" 2 (1 1 1) [READONLY FAST] "8.0.0" => refused(VECTOR_SETS);
    "vismember" 3 (1 1 1) [READONLY] "8.2.0" => refused(VECTOR_SETS);
    "vlinks" -3 (1 1 1) [READONLY FAST] "8.0.0" => refused(VECTOR_SETS);
    "vrandmember" -2 (1 1 1) [READONLY] "8.0.0" => refused(VECTOR_SETS);
    "vrange" -4 (1 1 1) [READONLY] "8.4.0" => refused(VECTOR_SETS);
    "vrem" 3 (1 1 1) [WRITE] "8.0.0" => refused(VECTOR_SETS);
    "vsetattr" 4 (1 1 1) [WRITE FAST] "8.0.0" => refused(VECTOR_SETS);
    "vsim" -4 (1 1 1) [READONLY] "8.0.0" => refused(VECTOR_SETS);
};

pub(super) static STRING: &[Row] = rows! { String:
    "digest" 2 (1 1 1) [READONLY FAST] "8.4.0" => refused(DIGESTS);
    "increx" -2 (1 1 1) [WRITE DENYOOM FAST] "8.8.0" => refused(BOUNDED_COUNTERS);
};

pub(super) static STREAM: &[Row] = rows! { Stream:
    "xcfgset" -2 (1 1 1) [WRITE FAST] "8.6.0" => refused(STREAM_EXTENSIONS);
    "xidmprecord" 5 (1 1 1) [WRITE DENYOOM FAST] "8.6.2" => refused(STREAM_EXTENSIONS);
    "xnack" -7 (1 1 1) [WRITE FAST] "8.8.0" => refused(STREAM_EXTENSIONS);
};

pub(super) static SERVER: &[Row] = rows! { Server:
    "clusterscan" -2 (1 1 1) [READONLY] "9.1.0" => refused(SLOT_SCANS);
    "commandlog" -2 () [] "8.1.0" => refused(COMMAND_LOG).container(COMMANDLOG);
    "hotkeys" -2 () [] "8.6.0" => refused(HOT_KEYS).container(HOTKEYS);
    "trimslots" -5 () [WRITE] "8.4.0" => refused(OWN_PLACEMENT);
};

static COMMANDLOG: &[Row] = rows! { Server:
    "commandlog|get" 4 () [ADMIN LOADING STALE] "8.1.0" => refused(COMMAND_LOG);
    "commandlog|help" 2 () [LOADING STALE] "8.1.0" => refused(COMMAND_LOG);
    "commandlog|len" 3 () [ADMIN LOADING STALE] "8.1.0" => refused(COMMAND_LOG);
    "commandlog|reset" 3 () [ADMIN LOADING STALE] "8.1.0" => refused(COMMAND_LOG);
};

static HOTKEYS: &[Row] = rows! { Server:
    "hotkeys|get" 2 () [ADMIN NOSCRIPT] "8.6.0" => refused(HOT_KEYS);
    "hotkeys|help" 2 () [LOADING STALE] "8.6.1" => refused(HOT_KEYS);
    "hotkeys|reset" 2 () [ADMIN NOSCRIPT] "8.6.0" => refused(HOT_KEYS);
    "hotkeys|start" -2 () [ADMIN NOSCRIPT] "8.6.0" => refused(HOT_KEYS);
    "hotkeys|stop" 2 () [ADMIN NOSCRIPT] "8.6.0" => refused(HOT_KEYS);
};

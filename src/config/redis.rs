//! Advice for a redis.conf, and for Redis' keys in our file. No message repeats a value, which may be a password.

use super::keys;

/// Redis' keys, and their equivalent.
const EQUIVALENTS: &[(&str, &str)] = &[
    ("maxmemory", "use `memory-limit`"),
    ("bind port", "use `listen = \"HOST:PORT\"`"),
    ("dir", "use `data`"),
    (
        "appendonly appendfsync",
        "use `durability`: \"sync\" for always, \"interval\" for everysec, \"memory\" for no log",
    ),
    ("save", "every write is logged; for periodic copies use `backup-to` and `backup-every`"),
    ("dbfilename appendfilename appenddirname", "load the files with `annulus import`"),
    ("replicaof slaveof cluster-enabled", "use `cluster`, `seeds` and `secret-file`"),
    ("masterauth masteruser primaryauth primaryuser", "use `secret-file`"),
    ("min-replicas-to-write min-slaves-to-write", "use `write-quorum`"),
    ("cluster-announce-ip cluster-announce-hostname replica-announce-ip", "use `announce-host`"),
    ("cluster-announce-port replica-announce-port", "use `announce-port`"),
    ("cluster-port", "use `peer-listen`"),
    ("aclfile user", "load the users with `annulus admin users import FILE`"),
    ("rename-command", "deny the command in a user's rules: see `annulus help users`"),
    ("protected-mode", "beyond loopback a node needs `requirepass` or `insecure`"),
    ("tls-port", "use `tls-cert-file` and `tls-key-file`; TLS is served on the port of `listen`"),
    ("tls-cluster tls-replication", "use `peer-encryption`"),
    ("io-threads server-cpulist server_cpulist", "use `cores`"),
    ("loglevel", "use `log-level`"),
    ("logfile syslog-enabled", "a node logs to standard error"),
    ("daemonize supervised pidfile", "a node runs in the foreground: see `annulus help install`"),
    ("databases", "there are always 16"),
    ("lua-time-limit", "use `busy-reply-threshold`"),
    ("notify-keyspace-events", "send CONFIG SET once, and the cluster stores it: see `annulus help notifications`"),
    ("unixsocket", "a node serves only TCP: use `listen`"),
];

pub(crate) fn equivalent(key: &str) -> Option<&'static str> {
    let has_key = |names: &str| names.split(' ').any(|name| name.eq_ignore_ascii_case(key));
    EQUIVALENTS.iter().find(|(names, _)| has_key(names)).map(|(_, advice)| *advice)
}

/// The advice for each known key of a text whose lines mostly have the form `key value`.
pub(super) fn advice_for_file(text: &str) -> Option<String> {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let pairs = lines.clone().filter_map(|line| line.split_once(char::is_whitespace));
    let names = pairs.filter(|(key, value)| !key.contains('=') && !value.trim().starts_with('=')).map(|(key, _)| key);
    let mut advice = Vec::new();
    for name in names.clone() {
        let line = match (equivalent(name), keys::find(name)) {
            (Some(text), _) => format!("\n  {}: {text}", name.to_ascii_lowercase()),
            (None, Some(_)) => format!("\n  {name}: write `{name} = …`"),
            (None, None) => continue,
        };
        if !advice.contains(&line) {
            advice.push(line);
        }
    }
    (!advice.is_empty() && 2 * names.count() > lines.count()).then(|| {
        let intro = "this looks like a redis.conf, but Annulus reads TOML, as in `memory-limit = \"4gb\"`";
        format!("{intro}:{}\nLeave other keys out; `annulus help settings` lists ours.", advice.concat())
    })
}

#[cfg(test)]
mod tests {
    use crate::config::Sources;

    #[test]
    fn the_files_and_keys_of_redis_get_our_equivalents() {
        let error = |text| Sources::parse("file", text).unwrap_err().to_string();
        assert_eq!(error("maxmemory = \"1gb\""), "file:1: `maxmemory` is a key of Redis: use `memory-limit`");
        let said = error("# Redis\r\nbind 0.0.0.0\r\nhz 10\r\nsave 1 1\r\nsave 2 2\r\nrequirepass hunter2=\r\n");
        assert!(said.contains("bind: use `listen") && said.contains("write `requirepass = …`"), "{said}");
        assert!(said.matches("save:").count() == 1 && !said.contains("hunter2"), "{said}");
        assert!(!error("cores = 1\ntimeout 5").contains("redis.conf"));
    }
}

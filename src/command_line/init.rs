//! `annulus init`: writes everything that the nodes of a secured cluster need.
//!
//! ```text
//! DIR/  ca.crt  ca.key  secret  template.toml        for the nodes that are added later
//!       admin.toml  admin.password                   for `annulus admin`
//!       cluster.conf  app.password                   the first user, for `annulus admin configure`
//!       HOST/  annulus.toml  secret  node.crt  node.key
//! ```
//!
//! Invariant: no file is overwritten, and `template.toml` is written last. Only a directory without it gets founders.

mod files;
mod host;

use std::collections::BTreeSet;
use std::path::PathBuf;

use annulus_net::tls::{PemPair, SelfSignedAuthority};

use super::admin::AdminError;
use crate::commands::connection::acl::user::hash_password;
use crate::config::{Config, ConfigLimits, Environment, Raw, Sources, cluster_name};
use files::Files;
use host::Host;

const TEMPLATE: &str = "template.toml";
const CONFIG_DIRECTORY: &str = "/etc/annulus";
/// In the template, this stands for the name of a node's directory.
const HOST: &str = "{host}";
/// The settings that this command chooses itself.
const OWN_KEYS: [&str; 9] = [
    "cluster",
    "listen",
    "announce-host",
    "seeds",
    "found",
    "requirepass",
    "secret-file",
    "tls-cert-file",
    "tls-key-file",
];

#[derive(Debug, clap::Args)]
pub(super) struct Init {
    /// Directory for the files. Give it again to add nodes or to renew certificates: no file is ever overwritten
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// The name or address of each machine, with a port if that is not 7379
    #[arg(value_name = "HOST", required = true, value_parser = Host::parse)]
    hosts: Vec<Host>,
    /// Name of the cluster [default: the name of DIR]
    #[arg(long, value_name = "NAME", value_parser = cluster_name)]
    cluster: Option<String>,
    /// Where each node will find its files; {host} stands for the name of its directory in DIR [default: /etc/annulus]
    #[arg(long, value_name = "DIR")]
    config_dir: Option<String>,
    /// A further setting of all nodes, such as backup-to=s3://bucket/shop; may be repeated, and may contain {host}
    #[arg(long, value_name = "KEY=VALUE", value_parser = setting)]
    set: Vec<(String, String)>,
}

fn setting(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("write the setting's name, an equals sign and its value")?;
    let key = key.trim();
    if OWN_KEYS.contains(&key) {
        return Err(format!("this command chooses `{key}` itself"));
    }
    if key.is_empty() || !key.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-') {
        return Err(format!("{key:?} is no setting: see `annulus help settings`"));
    }
    Ok((key.to_owned(), value.trim().to_owned()))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A line with 256 random bits.
fn random_line() -> Result<String, String> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|error| format!("the system has no random bytes: {error}"))?;
    Ok(hex(&bytes) + "\n")
}

/// The password in a file, which is made if it is missing.
fn password(files: &mut Files, name: &str) -> Result<String, String> {
    let text = files.ensure(name, random_line)?;
    let line = text.lines().next().filter(|line| !line.is_empty());
    line.map(str::to_owned).ok_or_else(|| format!("{}: its first line is empty", files.path(name)))
}

fn line(key: &str, value: &str) -> String {
    format!("{key} = {}\n", toml::Value::from(value))
}

impl Init {
    pub(super) fn run(&self) -> Result<String, AdminError> {
        let mut files = Files::new(&self.directory);
        let advice = self.plan(&mut files).map_err(|why| AdminError::Usage(format!("{why}. Nothing was written")))?;
        let written = files.write().map_err(AdminError::Refused)?;
        if written.is_empty() {
            return Ok(
                "The files of these hosts exist already. To renew a certificate, delete node.crt and node.key first."
                    .into(),
            );
        }
        Ok(format!("Wrote:\n  {}\n\n{advice}", written.join("\n  ")))
    }

    /// Adds the missing files, and returns what the operator does next.
    fn plan(&self, files: &mut Files) -> Result<String, String> {
        let mut names = self.hosts.iter().map(Host::endpoint).chain(self.set.iter().map(|(key, _)| key.clone()));
        let mut seen = BTreeSet::new();
        if let Some(twin) = names.find(|name| !seen.insert(name.clone())) {
            return Err(format!("{twin} is given twice"));
        }
        let admin = format!("annulus admin --config {}", files.path("admin.toml"));
        let Some(template) = files.read(TEMPLATE)? else {
            self.plan_cluster(files)?;
            return Ok(format!(
                "Keep this directory secret. Copy each host's directory to its machine, and start the nodes. Then run:\n  \
                 {admin} status --check\n  {admin} configure {}",
                files.path("cluster.conf")
            ));
        };
        if self.cluster.is_some() || self.config_dir.is_some() || !self.set.is_empty() {
            return Err(format!(
                "{} has this cluster's settings: change them there, not by flags",
                files.path(TEMPLATE)
            ));
        }
        for host in &self.hosts {
            plan_node(files, host, &template, "")?;
        }
        Ok(format!(
            "Copy these files to their machines. A node with a new annulus.toml founds no cluster: start it, and unless it \
             replaces a member, run:\n  {admin} join --endpoint HOST:PORT"
        ))
    }

    fn plan_cluster(&self, files: &mut Files) -> Result<(), String> {
        // The new founders would make a second cluster with the secret of the first.
        let is_foreign = |name: &String| self.hosts.iter().all(|host| host.directory() != *name);
        if let Some(other) = files.node_directories().into_iter().find(is_foreign) {
            return Err(format!("{} is missing, although {other} has its files: restore it", files.path(TEMPLATE)));
        }
        let founders = self.hosts.len();
        if founders > ConfigLimits::FOUNDERS_MAX.into() {
            return Err(format!("begin with at most {} hosts, and add the others later", ConfigLimits::FOUNDERS_MAX));
        }
        if files.read("ca.crt")?.is_none() && files.read("ca.key")?.is_none() {
            let authority = SelfSignedAuthority::generate_for_cluster().map_err(|error| error.to_string())?;
            files.add("ca.key", authority.key());
            files.add("ca.crt", authority.certificate());
        }
        files.ensure("secret", random_line)?;
        let template = self.template(&password(files, "admin.password")?)?;
        let endpoint = line("endpoint", &self.hosts[0].endpoint());
        files.ensure("admin.toml", || Ok(endpoint + "password-file = \"admin.password\"\ncacert = \"ca.crt\"\n"))?;
        let hash = hex(&hash_password(password(files, "app.password")?.as_bytes()));
        files.ensure("cluster.conf", || Ok(include_str!("init/cluster.conf").replace("{hash}", &hash)))?;
        for host in &self.hosts {
            plan_node(files, host, &template, &format!("found = {founders}\n"))?;
        }
        files.add(TEMPLATE, template);
        Ok(())
    }

    /// The settings that all nodes share.
    fn template(&self, password: &str) -> Result<String, String> {
        let of_directory = || {
            let name = self.directory.file_name().unwrap_or_default().to_string_lossy();
            cluster_name(&name).map_err(|why| format!("give the cluster a name with --cluster: {why}"))
        };
        let name = self.cluster.clone().map_or_else(of_directory, Ok)?;
        let seeds = self.hosts.iter().take(ConfigLimits::SEEDS_MAX).map(Host::endpoint);
        let mut text = line("cluster", &name) + &format!("seeds = {}\n", toml::Value::from(seeds.collect::<Vec<_>>()));
        text += &line("requirepass", password);
        let directory = self.config_dir.as_deref().unwrap_or(CONFIG_DIRECTORY).trim_end_matches('/');
        for (key, file) in [("secret-file", "secret"), ("tls-cert-file", "node.crt"), ("tls-key-file", "node.key")] {
            text += &line(key, &format!("{directory}/{file}"));
        }
        for (key, value) in [("peer-encryption", "required"), ("data", "/var/lib/annulus")] {
            if self.set.iter().all(|(given, _)| given != key) {
                text += &line(key, value);
            }
        }
        Ok(self.set.iter().fold(text, |text, (key, value)| text + &line(key, value)))
    }
}

/// Adds the files that a node's directory lacks. `founding` has the settings of a founder.
fn plan_node(files: &mut Files, host: &Host, template: &str, founding: &str) -> Result<(), String> {
    let directory = host.directory();
    let needed = |files: &Files, name| files.read(name)?.ok_or_else(|| format!("{} is missing", files.path(name)));
    files.ensure(&format!("{directory}/annulus.toml"), || {
        let settings = format!("{}\n{founding}{}", template.replace(HOST, &directory).trim_end(), host.settings());
        check(&settings).map(|()| settings)
    })?;
    let secret = needed(files, "secret");
    files.ensure(&format!("{directory}/secret"), || secret)?;
    let [certificate, key] = ["node.crt", "node.key"].map(|name| format!("{directory}/{name}"));
    match (files.read(&certificate)?, files.read(&key)?) {
        (Some(_), Some(_)) => Ok(()),
        (None, None) => {
            let stored = PemPair { certificate: needed(files, "ca.crt")?, key: needed(files, "ca.key")? };
            let issued = SelfSignedAuthority::of_cluster(stored)
                .and_then(|authority| authority.issue(&[&host.name]))
                .map_err(|error| format!("{} and ca.key: {error}", files.path("ca.crt")))?;
            files.add(&key, issued.key);
            files.add(&certificate, issued.certificate);
            Ok(())
        }
        _ => Err(format!(
            "{} has only one of node.crt and node.key: delete it to get a new pair",
            files.path(&directory)
        )),
    }
}

/// Refuses settings with which no node would start. The node's machine is not known, so this assumes an ample one.
fn check(settings: &str) -> Result<(), String> {
    let mut sources = Sources::parse(TEMPLATE, settings).map_err(|error| error.to_string())?;
    if !settings.parse::<toml::Table>().is_ok_and(|table| table.contains_key("cores")) {
        sources.flag("cores", Raw::Text("1".to_owned()));
    }
    let machine = Environment { affinity: (0..1024).collect(), cpu_quota: None, memory_bytes: 1 << 44 };
    match Config::build(&sources, &machine) {
        Err(error) if !error.is_unresolved_name() => Err(error.to_string()),
        _ => Ok(()),
    }
}

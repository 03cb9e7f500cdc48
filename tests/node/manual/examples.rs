//! Runs the commands of the README and the manual, topic by topic, on free ports and in a directory of the test.
//!
//! A command is an indented line or a line in an `sh` fence; output belongs in a `text` fence. `→` is followed by the
//! expected reply. `redis-cli` and `curl` lines are sent by the test's own clients. A command of `annulus` within a sentence
//! is parsed, and run if it leaves the node as it is.

use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use annulus::command_line::{Action, Invocation, parse_action_from};
use annulus::commands::table;
use annulus::config::Environment;
use support::directory::Directory;
use support::local_cluster::LocalCluster;
use support::node::{Node, Options, binary, free_ports_for};
use support::resp::{Client, Reply};
use support::{machine, wait_until};

use super::{documents, read, root};

/// Commands with one of these texts are not run. The shell parses them, and `annulus` parses its own.
const NOT_RUN: &[(&str, &str)] = &[
    ("10.0.0.", "needs other machines"),
    ("--cluster shop-2", "needs the snapshots of a cluster; `recovery` runs it"),
    ("shop/admin.toml", "needs other machines; `set_up` runs it"),
    ("rolling-restart", "needs other machines; `maintenance` runs it"),
    ("forget loss", "needs a cluster that has lost data"),
    ("sudo ", "changes the machine"),
    ("rustup ", "changes the toolchain"),
    ("docker ", "needs a container engine"),
    ("cargo ", "would build or test the project within its own test"),
    ("redis-benchmark ", "is a benchmark"),
    ("annulus-inspect ", "is the program of another package, which tests it"),
];

/// Questions that are asked where a sentence names them.
const HARMLESS: &[&str] = &["status", "ring", "members", "hints", "partitions", "scrub", "compaction"];

/// The commands in blocks, and the prose around them. An `sh` fence that cannot run stays in one piece.
fn commands_and_prose(text: &str) -> (Vec<&str>, String) {
    let (mut commands, mut prose) = (Vec::new(), String::new());
    for (number, part) in text.split("```").enumerate() {
        if number % 2 == 0 {
            commands.extend(part.lines().filter(|line| line.starts_with("    ")).map(str::trim));
            prose += part;
        } else if let Some(script) = part.strip_prefix("sh\n") {
            if why_not_run(script).is_some() { commands.push(script) } else { commands.extend(script.lines()) }
        }
    }
    commands.retain(|line| !line.is_empty());
    (commands, prose)
}

fn why_not_run(line: &str) -> Option<&'static str> {
    NOT_RUN.iter().find(|(text, _)| line.contains(text)).map(|(_, why)| *why)
}

/// Splits at blanks outside double quotes.
fn words(line: &str) -> Vec<&str> {
    let parts = line.split('"').enumerate();
    parts
        .flat_map(|(number, part)| if number % 2 == 1 { vec![part] } else { part.split_whitespace().collect() })
        .collect()
}

/// A reply as the pages write it.
fn written(reply: &Reply) -> String {
    match reply {
        Reply::Error(text) => format!("{} …", text.split(' ').next().unwrap_or_default()),
        Reply::Aggregate(_, items) => format!("[{}]", items.iter().map(written).collect::<Vec<_>>().join(", ")),
        _ if reply.is_null() => "(nil)".to_owned(),
        _ => reply.to_string().trim_start_matches(['+', ':']).to_owned(),
    }
}

/// Runs the examples of one manual topic, in their order.
struct Reader {
    node: Option<Node>,
    cluster: Option<LocalCluster>,
    /// The connection of lines that begin with `>`.
    session: Option<Client>,
    /// What the last DYN.GET has returned.
    context: String,
    /// The nodes of the local cluster that have a fault.
    hurt: Vec<String>,
    /// Stands for 7379.
    port: u16,
    directory: Directory,
}

impl Reader {
    fn new() -> Self {
        let directory = Directory::new("manual");
        for name in ["backup", "var/lib"] {
            std::fs::create_dir_all(directory.path().join(name)).expect("a directory");
        }
        Self {
            node: None,
            cluster: None,
            session: None,
            context: String::new(),
            hurt: Vec::new(),
            port: free_ports_for(5),
            directory,
        }
    }

    /// Starts a node, unless a node or a cluster runs.
    fn serve(&mut self) {
        self.serve_with(&[]);
    }

    fn serve_with(&mut self, flags: &[&str]) {
        if self.node.is_none() && self.cluster.is_none() {
            let options = Options { port: self.port, ..Options::new(&self.directory.path().join("var/lib/annulus")) };
            let http = format!("127.0.0.1:{}", self.port + 2000);
            let options =
                flags.iter().fold(options, |options, flag| options.argument(&self.in_home(flag).to_string_lossy()));
            self.node = Some(options.cores(1).argument("--http").argument(&http).start());
        }
    }

    /// An argument, with a full path moved into the test's directory.
    fn in_home(&self, word: &str) -> PathBuf {
        word.strip_prefix('/').map_or(word.into(), |path| self.directory.path().join(path))
    }

    fn stop(&mut self) {
        if let Some(mut node) = self.node.take() {
            node.stop();
        }
    }

    fn follow(&mut self, line: &str) {
        let line = line.replace("cargo run -- ", "annulus ").replace("target/debug/annulus ", "annulus ");
        let (command, expected) =
            line.split_once('→').map_or((&*line, None), |(left, right)| (left, Some(right.trim())));
        let words = words(command.split(" # ").next().unwrap_or_default());
        if let Some(why) = why_not_run(&line) {
            eprintln!("not run, because it {why}: {line}");
            assert!(Command::new("sh").args(["-nc", &line]).status().expect("a shell").success(), "{line}");
            for words in command.lines().map(|line| self::words(line.split(" # ").next().unwrap_or_default())) {
                if let ["annulus", arguments @ ..] | ["sudo", "-u", _, "annulus", arguments @ ..] = &words[..] {
                    self.parse(arguments, "");
                }
            }
            return;
        }
        eprintln!("run: {line}");
        let address = format!("127.0.0.1:{}", self.port);
        match &words[..] {
            ["annulus", "serve", flags @ ..] => {
                self.cluster = None;
                self.serve_with(flags);
            }
            ["annulus", "dev", "--nodes", nodes, more @ ..] => {
                self.stop();
                let (path, nodes) = (self.directory.path().join("annulus-dev"), nodes.parse().expect("a number"));
                self.hurt.clear();
                self.cluster = Some(LocalCluster::start_with(&path, self.port, nodes, &more.join(" ")));
            }
            ["annulus", "check", ..] => self.run(&words, &["--listen", &address]),
            ["annulus", "admin", "restore", ..] => {
                self.stop();
                self.run(&words, &[]);
            }
            ["annulus", "help" | "version", ..] | ["annulus", "admin", .., "--backup", _] => self.run(&words, &[]),
            ["annulus", "admin", "configure", name, ..] => {
                let page = read(&root().join("src/manual/administration.md"));
                let example = page.split("```").find_map(|part| part.strip_prefix("text\n"));
                std::fs::write(self.directory.path().join(name), example.expect("the page shows one")).expect("a file");
                self.serve();
                self.run(&words, &["--endpoint", &address]);
            }
            ["annulus", "admin" | "import" | "export", ..] => {
                self.serve();
                self.run(&words, &["--endpoint", &address]);
            }
            ["annulus", "dev", "kill" | "pause" | "cut" | "slow", node, ..] => {
                self.run(&words, &[]);
                self.hurt.push((*node).to_owned());
            }
            ["annulus", "dev", "split", one_side, ..] => {
                self.run(&words, &[]);
                self.hurt.extend(one_side.split(',').map(str::to_owned));
            }
            ["annulus", "dev", "heal", node, ..] => {
                self.run(&words, &[]);
                self.hurt.retain(|hurt| hurt != node);
                self.wait_if_healed();
            }
            ["redis-cli", "-p", port, request @ ..] => {
                self.serve();
                let mut client = Client::connect(self.port + (port.parse::<u16>().expect("a port") - 7379));
                if command.contains("# within seconds") {
                    let arguments: Vec<&[u8]> = request.iter().map(|word| word.as_bytes()).collect();
                    wait_until("convergence", || expected == Some(&*written(&client.command(&arguments))));
                }
                self.session = Some(client);
                self.ask(request, expected);
            }
            [">", request @ ..] => {
                self.serve();
                self.ask(request, expected);
            }
            ["curl", url] => self.fetch(url.strip_prefix("http://127.0.0.1:9379").expect("the node's HTTP port")),
            _ => panic!("this test cannot run `{line}`: teach it, or name the reason in NOT_RUN"),
        }
    }

    /// The test types faster than a person, and a command can end in doubt while the nodes connect again.
    fn wait_if_healed(&self) {
        let arguments = ["admin", "--endpoint", &format!("127.0.0.1:{}", self.port), "status", "--check"];
        let check = || Command::new(binary()).args(arguments).env_remove("ANNULUS_PASSWORD").output();
        wait_until("a healthy cluster", || !self.hurt.is_empty() || check().expect("it starts").status.success());
    }

    fn run(&self, words: &[&str], more: &[&str]) {
        let home = self.directory.path();
        let arguments = words[1..].iter().map(|word| self.in_home(word));
        let mut command = Command::new(binary());
        command.args(arguments).args(more).current_dir(home).env_remove("ANNULUS_PASSWORD");
        let output = command.output().expect("it starts");
        assert!(output.status.success(), "{words:?}: {output:?}");
    }

    fn ask(&mut self, request: &[&str], expected: Option<&str>) {
        let client = self.session.get_or_insert_with(|| Client::connect(self.port));
        let filled = request.iter().map(|word| if *word == "<context>" { self.context.as_str() } else { word });
        let unescaped: Vec<String> = filled.map(|word| word.replace("\\n", "\n")).collect();
        let arguments: Vec<&[u8]> = unescaped.iter().map(String::as_bytes).collect();
        let mut reply = Reply::Null;
        // The test types faster than a person: nodes may not have found each other again, or built an index, yet. A
        // write that is to be refused ends in doubt until its node has noticed the fault.
        wait_until("a quorum", || {
            reply = client.command(&arguments);
            let early = if expected == Some("NOQUORUM …") { "INDOUBT …" } else { "NOQUORUM …" };
            ![early, "NOINDEX …"].contains(&&*written(&reply)) || expected == Some(&*written(&reply))
        });
        if request[0].eq_ignore_ascii_case("dyn.get") {
            self.context = String::from_utf8_lossy(reply.items()[0].bytes()).into_owned();
        }
        match expected.map(|text| text.replace("<context>", &format!("\"{}\"", self.context))) {
            Some(expected) => assert_eq!(written(&reply), expected, "{request:?}: {reply}"),
            None => assert_eq!(reply.error(), None, "{request:?}"),
        }
    }

    fn fetch(&mut self, path: &str) {
        self.serve();
        wait_until(path, || {
            let client = Client::connect(self.port + 2000);
            let (mut stream, mut status) = (client.stream(), [0; 12]);
            stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: node\r\n\r\n").as_bytes()).expect("it listens");
            stream.read_exact(&mut status).is_ok() && status.ends_with(b"200")
        });
    }

    /// Parses arguments of `annulus`. Any configuration file holds `toml`, or else only a password.
    fn parse(&self, arguments: &[&str], toml: &str) {
        let file = self.directory.path().join("annulus.toml");
        std::fs::write(&file, if toml.is_empty() { "requirepass = \"example\"" } else { toml }).expect("a file");
        let all = ["annulus"].iter().chain(arguments);
        let all = all.map(|word| if word.ends_with(".toml") { file.as_path() } else { Path::new(word) }.into());
        let machine = || Ok(Environment { affinity: (0..8).collect(), cpu_quota: None, memory_bytes: 64 << 30 });
        match parse_action_from(all, machine) {
            Ok(Action::Invocation(Invocation::Admin(question))) => {
                let row = table::resolve(b"dyn.admin", Some(question.words[0].as_bytes()));
                assert!(row.is_ok_and(|row| row.check_arity(1 + question.words.len())), "{arguments:?}");
            }
            Ok(_) => {}
            Err(refusal) => assert_eq!(refusal.code, 0, "{arguments:?}: {}", refusal.text),
        }
    }

    /// A command within a sentence. It may be only a name, or have placeholders.
    fn mention(&mut self, span: &str) {
        let words: Vec<&str> = words(span).into_iter().map(|word| if word == "N" { "0" } else { word }).collect();
        let has_placeholder = words.iter().any(|word| word.contains(|c: char| c.is_uppercase() || "[…|".contains(c)));
        match words[1..] {
            ["admin", question, ..] if HARMLESS.contains(&question) && !has_placeholder => self.follow(span),
            ["help" | "version", ..] if !has_placeholder => self.follow(span),
            ["admin", "snapshot", _] | ["admin", "forget-missing", _, _] => self.parse(&words[1..], ""),
            [name] | [name @ "admin", "restore" | "configure"] | [name @ "admin", "keyspace", "set"] => {
                self.parse(&[name, "--help"], "")
            }
            [name, ..] if has_placeholder => self.parse(&[name, "--help"], ""),
            _ => self.parse(&words[1..], ""),
        }
    }
}

#[test]
#[ignore = "needs the whole machine"]
fn the_commands_of_every_page_work() {
    let _alone = machine::alone();
    let mut of_sentences = Reader::new();
    let mut mentions = std::collections::BTreeSet::new();
    for path in documents() {
        for text in read(&path).split("<!-- topic: ") {
            let (commands, prose) = commands_and_prose(text);
            let spans = prose.split('`').skip(1).step_by(2);
            mentions.extend(spans.filter(|span| span.starts_with("annulus ")).map(str::to_owned));
            for toml in text.split("```").filter_map(|part| part.strip_prefix("toml\n")) {
                of_sentences.parse(&["serve", "--config", "annulus.toml"], toml);
            }
            if !commands.is_empty() {
                eprintln!("{}", path.display());
                let mut reader = Reader::new();
                commands.into_iter().for_each(|line| reader.follow(line));
            }
        }
    }
    assert!(mentions.len() > 20, "{mentions:?}");
    mentions.iter().for_each(|span| of_sentences.mention(span));
}

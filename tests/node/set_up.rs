//! The manual's set-up of three machines. Ports stand in for the machines, and this test for ssh and systemd.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use support::directory::{Directory, files_below};
use support::node::{binary, free_ports};
use support::process::Process;
use support::{TIMEOUT, wait_until};

const MANUAL: &str = include_str!("../../src/manual/install.md");
const STEPS_MAX: usize = 15;

fn annulus(directory: &Path, line: &str) -> Command {
    let mut command = Command::new(binary());
    command.args(line.split_whitespace().skip(1)).current_dir(directory).env_remove("ANNULUS_PASSWORD");
    command
}

fn run(directory: &Path, line: &str) -> Output {
    annulus(directory, line).output().expect("it starts")
}

fn succeed(directory: &Path, line: &str) -> String {
    let output = run(directory, line);
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).expect("text")
}

fn serve(directory: &Path, port: u16) -> Process {
    let mut command = annulus(directory, &format!("annulus serve --config shop/127.0.0.1_{port}/annulus.toml"));
    Process::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()), "the node").expect("it starts")
}

#[test]
#[ignore = "slow"]
fn the_manual_sets_up_a_secured_cluster_with_backups() {
    let section = MANUAL.split("## Three machines").nth(1).and_then(|rest| rest.split("Your application now").next());
    let blocks = section.expect("the manual has the section").split("```sh\n").skip(1);
    let lines: Vec<&str> = blocks.flat_map(|block| block.lines().take_while(|line| *line != "```")).collect();
    let commands: Vec<&str> = lines.iter().copied().filter(|line| line.starts_with("annulus ")).collect();
    let on_each_machine = lines.iter().filter(|line| line.starts_with("  ")).count();
    assert!(commands.len() + 3 * on_each_machine <= STEPS_MAX);
    let [init, check, configure] = commands[..] else { panic!("the manual has other steps: {commands:?}") };

    let directory = Directory::new("set-up");
    let here = directory.path();
    std::fs::create_dir(here.join("backups")).expect("a directory");
    let ports = [(); 4].map(|()| free_ports());
    let mut init = init.replace("/mnt/backups/shop", &here.join("backups").to_string_lossy());
    for (number, port) in (1..).zip(ports) {
        init = init.replace(&format!("10.0.0.{number}"), &format!("127.0.0.1:{port}"));
    }
    let small = "--set cores=1 --set unpinned=true --set memory-limit=256mb --set hot-log-bytes=32mb --set http=off";
    succeed(here, &format!("{init} --config-dir shop/{{host}} --set data=data-{{host}} {small}"));
    for file in files_below(&here.join("shop")) {
        assert_eq!(file.metadata().expect("it exists").permissions().mode() & 0o077, 0, "{}", file.display());
    }
    let mut nodes: Vec<Process> = ports[..3].iter().map(|port| serve(here, *port)).collect();
    wait_until("the status check to pass", || {
        nodes.iter_mut().for_each(|node| node.check_alive().expect("the node runs"));
        run(here, check).status.success()
    });
    assert!(succeed(here, configure).contains("Changes made: 1."));
    assert!(succeed(here, configure).contains("Changes made: 0."));
    let admin = "annulus admin --config shop/admin.toml";
    wait_until("a backup to succeed", || run(here, &format!("{admin} backup now")).status.success());
    let said = |line: &str| String::from_utf8_lossy(&run(here, line).stderr).into_owned();
    assert!(said(&format!("{admin} --user app --password-file shop/app.password status")).contains("NOPERM"));
    assert!(said(&format!("annulus admin --endpoint 127.0.0.1:{} status", ports[1])).contains("TLS"));

    // The stored authority issues the certificate of a further node.
    let added = format!("127.0.0.1:{}", ports[3]);
    succeed(here, &format!("annulus init shop {added}"));
    let mut node = serve(here, ports[3]);
    node.wait_line("ready ", TIMEOUT).expect("the node starts");
    wait_until("the node to join", || run(here, &format!("{admin} --endpoint {added} join")).status.success());
}

#[test]
fn init_overwrites_nothing_and_writes_nothing_after_a_mistake() {
    let directory = Directory::new("init");
    let here = directory.path();
    let contents = || -> Vec<_> { files_below(here).into_iter().map(|file| std::fs::read(file).ok()).collect() };
    let refuses = |line: &str, why: &str| {
        let before = contents();
        let output = run(here, line);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && said.contains(why), "{line}: {said}");
        assert_eq!(contents(), before, "{line}");
    };
    refuses("annulus init shop 127.0.0.1 127.0.0.1:7379", "twice");
    refuses("annulus init shop 127.0.0.1,127.0.0.2", "separate hosts with spaces");
    refuses("annulus init shop 127.0.0.1 --set durabilty=sync", "durabilty");
    refuses("annulus init shop 127.0.0.1 --set deadline=soon", "not a duration");
    refuses("annulus init shop 127.0.0.1 --set cores=many", "cores");
    succeed(here, "annulus init shop 127.0.0.1 127.0.0.2 localhost --set cores=32");
    let before = contents();
    assert!(succeed(here, "annulus init shop 127.0.0.1 localhost").contains("exist already"));
    assert_eq!(contents(), before);
    refuses("annulus init shop 127.0.0.4 --set deadline=2s", "template.toml");
    std::fs::remove_file(here.join("shop/localhost/node.key")).expect("it exists");
    refuses("annulus init shop localhost", "only one of");
    std::fs::remove_file(here.join("shop/localhost/node.crt")).expect("it exists");
    assert!(succeed(here, "annulus init shop localhost").contains("localhost/node.crt"));
    std::fs::remove_file(here.join("shop/template.toml")).expect("it exists");
    refuses("annulus init shop 127.0.0.4", "template.toml is missing");
}

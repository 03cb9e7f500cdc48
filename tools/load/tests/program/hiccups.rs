//! The hiccup meter, which tells a stall of the generator's machine from one of the server.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

use crate::support::{Faults, Server, number, run};

#[test]
fn a_stopped_generator_reports_its_own_stall() {
    const STALL: Duration = Duration::from_millis(300);
    let server = Server::start(Faults::default());
    let directory = tempfile::tempdir().expect("a temporary directory");
    let json = directory.path().join("report.json");
    let mut generator = Command::new(env!("CARGO_BIN_EXE_annulus-load"))
        .args("run --rate 500 --count 2500 --connections 1 --warm-up 0s --timeout 60s --json".split(' '))
        .arg(&json)
        .args(["--endpoint", &format!("127.0.0.1:{}", server.port)])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("the binary can be started");
    let deadline = Instant::now() + Duration::from_secs(60);
    while server.requests() == 0 {
        assert!(Instant::now() < deadline, "no request came");
        std::thread::sleep(Duration::from_millis(1));
    }
    let pid = Pid::from_child(&generator);
    kill_process(pid, Signal::STOP).expect("it is our child");
    waitpid(Some(pid), WaitOptions::UNTRACED).expect("it stops");
    // This sleep is the fault itself. A longer one passes too.
    std::thread::sleep(STALL);
    kill_process(pid, Signal::CONT).expect("it is our child");
    assert!(generator.wait().expect("it ends").success());

    let report: serde_json::Value = serde_json::from_slice(&std::fs::read(json).expect("a report")).expect("JSON");
    let longest = number(&report, "/hiccups/max");
    assert!(longest >= STALL.as_micros() as f64 - 1000.0, "{report}");
    let seconds = report["seconds"].as_array().expect("seconds");
    assert!(seconds.iter().any(|second| second["hiccup_max"] == longest), "{report}");
}

#[test]
fn the_meter_can_be_turned_off() {
    let server = Server::start(Faults::default());
    for (option, is_measured) in [("", true), ("--no-hiccups", false)] {
        let (output, report) =
            run(server.port, &format!("--closed --connections 1 --duration 1s --warm-up 0s {option}"));
        assert_eq!(report["hiccups"].is_object(), is_measured, "{report}");
        assert_eq!(String::from_utf8_lossy(&output.stdout).contains("\nhiccups "), is_measured, "{output:?}");
    }
}

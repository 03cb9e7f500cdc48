//! A restore that takes a running node back to the state of an earlier time.

use std::time::{Duration, SystemTime};

use annulus_backup_format::manifest::RunId;

use super::*;

fn keys(client: &mut Client, database: u8) -> Vec<String> {
    ask(client, &format!("SELECT {database}"));
    let mut keys = strings(&ask(client, "KEYS *"));
    keys.sort();
    keys
}

fn start_with_backups(directory: &Directory, flags: &str) -> (Node, String) {
    let place = directory.path().join("backups").display().to_string();
    std::fs::create_dir(&place).expect("it can be created");
    (start(directory, "node", &format!("--backup-to {place} --backup-every never {flags}")), place)
}

#[test]
fn a_restore_removes_the_selected_keys_that_came_later() {
    let directory = Directory::new("backup-remove-others");
    let (node, place) = start_with_backups(&directory, "");
    let client = &mut node.client();
    ask(client, "MSET a:kept old b:kept old");
    back_up(client);
    for line in ["MSET a:kept new a:later 1 b:later 1", "SELECT 5", "RPUSH a:later 1"] {
        ask(client, line);
    }
    let restore = format!("import --backup {place} --replace --remove-others");
    assert!(succeeds(node.port, &format!("{restore} --dry-run")).contains("would remove 3 other keys"));
    assert!(succeeds(node.port, &format!("{restore} --match a:* --db 0")).contains("removed 1 other keys"));
    assert_eq!([keys(client, 5), keys(client, 0)], [vec!["a:later"], vec!["a:kept", "b:kept", "b:later"]]);
    assert!(succeeds(node.port, &format!("{restore} --json")).contains("\"removed\":2"));
    succeeds(node.port, &format!("import --backup {place} --verify-only"));
    // The names of damaged and unsupported keys are not all known, so their copies in the target would go.
    for flags in
        ["--remove-others", "--remove-others --replace --skip-damaged", "--remove-others --replace --skip-unsupported"]
    {
        assert!(fails(node.port, &format!("import --backup {place} {flags}")).contains("--remove-others"));
    }
}

#[test]
fn a_user_who_may_not_delete_learns_that_from_the_dry_run() {
    let directory = Directory::new("backup-remove-rights");
    let (node, place) = start_with_backups(&directory, "");
    let client = &mut node.client();
    ask(client, "SET kept 1");
    back_up(client);
    ask(client, "SET later 1");
    ask(client, "ACL SETUSER default -del");
    let restore = format!("import --backup {place} --keys-only --replace --remove-others");
    for flags in ["--dry-run", ""] {
        assert!(fails(node.port, &format!("{restore} {flags}")).contains("'del' command"), "{flags}");
    }
}

/// The FLUSHALL costs the run its cut. The next cut is after the flush, although the run began before it.
#[test]
fn a_time_before_a_flushall_does_not_choose_the_run_that_it_has_interrupted() {
    let directory = Directory::new("backup-at-cut");
    let (node, place) = start_with_backups(&directory, "--backup-rate 1mb");
    let client = &mut node.client();
    ask(client, "SET kept 1");
    back_up(client);
    // At this rate the next run would read for a minute.
    for batch in 0..20 {
        ask(client, &format!("MSET {}", numbers(|key| format!("{batch}:{key} 1"))));
    }
    let mut runner = node.client();
    let run = std::thread::spawn(move || back_up(&mut runner));
    let checkpoints = Path::new(&place).join("checkpoints");
    let mut began = None;
    wait_until("the run", || {
        let name = |file: &std::path::PathBuf| RunId::parse(file.file_name()?.to_str()?);
        began = files_below(&checkpoints).iter().find_map(name);
        began.is_some()
    });
    let before_flush = SystemTime::UNIX_EPOCH + Duration::from_secs(began.unwrap().began_ms / 1000 + 1);
    wait_until("a later second", || SystemTime::now() >= before_flush + Duration::from_secs(1));
    ask(client, "FLUSHALL");
    run.join().unwrap();
    succeeds(node.port, &format!("import --backup {place} --at {}", humantime::format_rfc3339(before_flush)));
    assert_eq!(keys(client, 0), ["kept"]);
}

#[test]
fn the_second_in_which_an_empty_run_began_does_not_choose_it_over_one_with_keys() {
    let directory = Directory::new("backup-at-second");
    let (node, place) = start_with_backups(&directory, "");
    let client = &mut node.client();
    ask(client, "SET kept 1");
    back_up(client);
    ask(client, "FLUSHALL");
    let began = SystemTime::UNIX_EPOCH + Duration::from_millis(RunId::parse(&back_up(client)).unwrap().began_ms);
    let restore = format!("import --backup {place} --at");
    assert!(fails(node.port, &format!("{restore} {}", humantime::format_rfc3339_seconds(began))).contains("its name"));
    let before = began - Duration::from_millis(1);
    succeeds(node.port, &format!("{restore} {}", humantime::format_rfc3339_millis(before)));
    assert_eq!(keys(client, 0), ["kept"]);
}

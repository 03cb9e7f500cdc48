//! The files that hold no records.

use std::fs;

use annulus_node_meta::small_file::Kind;

use crate::support::*;

#[test]
fn the_small_files_are_described_and_verified() {
    let directory = unpack("transactions-1");
    let root = directory.path().join("member");
    fs::copy(fixture("users-2"), root.join("users")).unwrap();
    fs::write(root.join("backup-directory"), Kind::BACKUP_DIRECTORY.encode(b"/backup")).unwrap();
    let shown = inspect_in(&root, &["files", "."]).expect(0);
    let shown =
        shown.expect_text(&["active, 127.0.0.73 port 7610", "8 complete", "user app\n", "library app", "  /backup"]);
    assert!(!shown.text.contains("unknown"), "{shown:?}");
    for name in ["members", "holdings", "users", "watermarks", "backup-directory", "inventory"] {
        flip(&root.join(name), 26);
        inspect_in(&root, &["verify", "."]).expect(2).expect_text(&[&format!("damage: ./{name}"), "1 damaged"]);
        flip(&root.join(name), 26);
    }
    fs::write(root.join("members"), Kind::MEMBERS.encode(b"no map")).unwrap();
    assert_eq!(inspect_in(&root, &["files", "--json", "."]).expect(2).json()["findings"][0]["path"], "./members");
    fs::write(root.join("members"), Kind::MEMBERS.with_version(99).encode(b"")).unwrap();
    inspect_in(&root, &["verify", "."]).expect(1).expect_error(&["has format 99"]);
}

#[test]
fn a_snapshot_needs_the_files_of_its_manifest() {
    let directory = unpack("carts-1");
    let root = directory.path();
    inspect_in(root, &["verify", "."]).expect(0);
    let (segment, _) = contents(root).into_iter().find(|(path, _)| text(path).ends_with(".log")).unwrap();
    fs::remove_file(root.join(segment)).unwrap();
    inspect_in(root, &["verify", "."]).expect(2).expect_text(&["it is missing; the snapshot cannot be restored"]);
    flip(&root.join("core-00.manifest"), 40);
    inspect_in(root, &["verify", "."]).expect(2).expect_text(&["damage: ./core-00.manifest"]);
    fs::remove_file(root.join("core-00.manifest")).unwrap();
    inspect_in(root, &["verify", "."]).expect(2).expect_text(&["damage: ./core-00.manifest: it is missing"]);
    // As a restore leaves it.
    fs::write(root.join("lock"), "").unwrap();
    inspect_in(root, &["verify", "."]).expect(0);
}

#[test]
fn a_snapshot_and_a_node_need_node_meta() {
    for (archive, below) in [("carts-1", "."), ("transactions-1", "member")] {
        let directory = unpack(archive);
        let root = directory.path().join(below);
        fs::remove_file(root.join("node.meta")).unwrap();
        inspect_in(&root, &["verify", "."]).expect(2).expect_text(&["damage: ./node.meta: it is missing"]);
    }
}

#[test]
fn file_names_are_escaped() {
    let directory = unpack("carts-1");
    fs::write(directory.path().join("a\n\x1b"), "").unwrap();
    inspect_in(directory.path(), &["files", "."]).expect(0).expect_text(&[r"./a\n\x1b, 0 B: unknown"]);
    fs::create_dir_all(directory.path().join("partitions")).unwrap();
    fs::write(directory.path().join("partitions/b\x1b"), "").unwrap();
    inspect_in(directory.path(), &["verify", "."]).expect(0).expect_text(&[r"notice: ./partitions/b\x1b: "]);
}

#[test]
fn a_member_needs_its_members_and_replica_states_but_its_snapshot_only_the_members() {
    for (archive, below, name, code) in [
        ("transactions-1", "member", "members", 2),
        ("transactions-1", "member", "holdings", 2),
        ("carts-1", ".", "members", 2),
        ("carts-1", ".", "holdings", 0),
    ] {
        let directory = unpack(archive);
        let root = directory.path().join(below);
        fs::remove_file(root.join(name)).unwrap();
        inspect_in(&root, &["verify", "."]).expect(code).expect_text(&[&format!("./{name}: it is missing")]);
    }
}

#[test]
#[ignore = "slow"]
fn a_hint_watermark_may_be_unwritten_but_not_damaged() {
    let directory = unpack("carts-1");
    let run = |command| inspect_in(directory.path(), &[command, "."]);
    let [plain, paxos] =
        ["hints.low", "paxos-hints.low"].map(|name| directory.path().join("log-0001/core-00").join(name));
    let (block, zeros) = (&fs::read(&paxos).unwrap()[..], &[0; 4096][..]);
    for (blocks, clocks) in [([zeros, zeros], 1), ([zeros, block], 2), ([block, block], 2)] {
        fs::write(&plain, blocks.concat()).unwrap();
        assert_eq!(run("files").expect(0).text.matches("  up to 20").count(), clocks);
    }
    for (path, offset) in [(&plain, 17), (&plain, 4096 + 17), (&paxos, 17)] {
        flip(path, offset);
        run("verify").expect(2).expect_text(&["hints.low: the file", "1 damaged"]);
        flip(path, offset);
    }
    fs::write(&paxos, zeros).unwrap();
    run("verify").expect(2).expect_text(&["paxos-hints.low: the file"]);
}

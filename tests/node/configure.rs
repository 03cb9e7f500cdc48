//! `annulus admin configure`: a file of keyspaces and users, applied again and again.

use support::directory::Directory;
use support::node::{Node, Options};

use crate::readiness::admin;

const FILE: &str = "# The shop.
keyspace cart: preset cart
keyspace \"my \\xff\" db 2 ttl 30min cut-off-after 500ms

user shop on >secret ~cart:* (%R~price:* +get) +@all -@admin
";

struct Server {
    node: Node,
    directory: Directory,
}

impl Server {
    fn start() -> Self {
        let directory = Directory::new("configure");
        Self { node: Options::new(&directory.path().join("data")).cores(1).start(), directory }
    }

    fn configure(&self, file: impl AsRef<[u8]>, flags: &str) -> (String, bool) {
        let path = self.directory.path().join("cluster.conf");
        std::fs::write(&path, file).expect("the file can be written");
        admin(self.node.port, format!("configure {} {flags}", path.display()).trim_end())
    }

    fn expect(&self, file: impl AsRef<[u8]>, flags: &str, summary: &str) {
        let (said, has_succeeded) = self.configure(file, flags);
        assert!(has_succeeded && said.contains(summary) && !said.contains("secret"), "{said}");
    }

    fn state(&self) -> String {
        let mut client = self.node.client();
        format!("{} {}", client.words("DYN.ADMIN KEYSPACES"), client.words("ACL LIST"))
    }
}

#[test]
fn a_file_takes_effect_once_and_a_dry_run_never() {
    let server = Server::start();
    let empty = server.state();
    server.expect(FILE, "--dry-run", "Changes to make: 3.");
    assert_eq!(server.state(), empty);
    server.expect(FILE, "", "Changes made: 3.");
    server.node.client().words("AUTH shop secret").expect_ok();
    let utf16 = format!("\u{feff}{}", FILE.replace('\n', "\r\n"));
    let utf16: Vec<u8> = utf16.encode_utf16().flat_map(u16::to_le_bytes).collect();
    server.expect(utf16, "--prune", "Changes made: 0. Already as in the file: 3.");
    server.expect(FILE.replace("30min", "1h").replace(">secret", ">other"), "", "Changes made: 2.");
    server.node.client().words("AUTH shop other").expect_ok();

    server.expect("keyspace cart: preset cart", "", "kept without --prune: 2.");
    server.expect("keyspace cart: preset cart", "--prune", "Changes made: 2.");
    let state = server.state();
    assert!(state.contains("cart:") && !state.contains("my ") && !state.contains("shop"), "{state}");
}

#[test]
fn one_wrong_line_changes_nothing() {
    let server = Server::start();
    let empty = server.state();
    for (line, why) in [
        ("keyspace session: ttl soon", "ttl"),
        ("keyspace cart: preset timestamp", "defined twice"),
        ("keyspace session:\u{a0}ttl\u{a0}1h", "no-break space"),
        ("user report on +nonsense", "Unknown command"),
        ("user shop off", "defined twice"),
    ] {
        let (said, has_succeeded) = server.configure(format!("{FILE}{line}\n"), "");
        assert!(!has_succeeded && said.contains("line 6: ") && said.contains(why), "{said}");
        assert_eq!(server.state(), empty, "{line}");
    }
    let (said, has_succeeded) = server.configure(format!("{FILE}user {} on\n", "x".repeat(300)), "");
    assert!(!has_succeeded && said.contains("Nothing was changed"), "{said}");
    assert_eq!(server.state(), empty);
    let (said, has_succeeded) = admin(server.node.port, "keyspace set cart:\u{a0}preset\u{a0}cart");
    assert!(!has_succeeded && said.contains("no-break space"), "{said}");
}

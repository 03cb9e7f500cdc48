//! Each rule finds what it is for, and leaves alone what only looks like it.

use super::{Finding, Source, check_source, documents, layering, licences};

fn source(path: &str, text: &str) -> Source {
    Source { path: path.into(), text: text.into() }
}

fn lines(path: &str, text: &str) -> Vec<usize> {
    check_source(&source(path, text)).into_iter().map(|Finding { line, .. }| line).collect()
}

#[test]
fn the_top_level_is_fixed() {
    for stray in ["notes.md", "docs/a.md"] {
        assert_eq!(lines(stray, ""), [0], "{stray}");
    }
    for usual in ["src/a.toml", ".gitignore", "LICENSE-MIT", "tests/x/y"] {
        assert!(lines(usual, "").is_empty(), "{usual}");
    }
}

#[test]
fn unsafe_has_its_places() {
    let text = "//! x\n#![allow(unsafe_code)]\n// #![allow(unsafe_code)]\n";
    assert!(lines("net/src/ring/event.rs", text).is_empty());
    assert_eq!(lines("engine/src/index.rs", text), [2]);
}

#[test]
fn paths_of_one_machine_are_found_in_any_text() {
    let path = ["", "home", "someone", "x"].join("/");
    assert_eq!(lines("README.md", &format!("see\n{path}\n")), [2]);
}

#[test]
fn licences_are_expressions() {
    for good in [
        "MIT",
        "MIT/Apache-2.0",
        "GPL-3.0 OR MIT",
        "(MIT OR Apache-2.0) AND Unicode-3.0",
        "Apache-2.0 WITH LLVM-exception OR MIT",
    ] {
        assert!(licences::is_allowed(good), "{good}");
    }
    for bad in ["", "GPL-3.0", "MIT AND GPL-3.0", "(MIT OR Apache-2.0) AND GPL-2.0"] {
        assert!(!licences::is_allowed(bad), "{bad}");
    }
}

#[test]
fn documents_point_at_what_exists() {
    let text = "[a](../src/lib.rs#x) [b](gone.md) [c](https://example.org/x) `src/lib.rs` `src/gone.rs` `plain.rs`\n```\n[d](gone.md)\n```\n";
    let source = source("engine/README.md", text);
    let exists = |path: &std::path::Path| path == std::path::Path::new("src/lib.rs");
    let found: Vec<String> =
        documents::check_document(&source, &exists).into_iter().map(|finding| finding.what).collect();
    assert_eq!(found, ["the link to gone.md leads nowhere", "there is no src/gone.rs"]);
}

#[test]
fn a_layer_uses_only_layers_below_it_in_the_table() {
    let found = |layers: &[&str], path: &str, text: &str| -> Vec<usize> {
        let rows: String = layers.iter().map(|layer| format!("| `{layer}/` | text |\n")).collect();
        let readme = source("src/README.md", &format!("| layer | what |\n|---|---|\n{rows}\n| `crate/` | text |\n"));
        layering::check(&[readme, source(path, text)]).into_iter().map(|finding| finding.line).collect()
    };
    let layers = ["boot", "shard", "shard/clients", "shard/execution", "shard/core`, `shard/execution/request", "node"];
    for (path, text) in [
        ("src/node.rs", "use crate::boot::Start;"),
        ("src/node/http.rs", "fn f() { super::super::shard::run() }"),
        ("src/shard.rs", "use crate::{\n    node::{self, A as B, c::*},\n    boot::Start,\n};"),
        ("src/shard/execution.rs", "use super::{core::Core, clients::Clients};"),
        ("src/shard/execution.rs", "use super::Shard;"),
        ("src/shard/core.rs", "use super::tracking::Notice;"),
        ("src/shard/execution/request.rs", "use super::key_queue::QueueId;"),
        ("src/node.rs", "use crate::alias_in_compat::Thing;"),
    ] {
        assert_eq!(found(&layers, path, text), [1], "{path}: {text}");
    }
    for (path, text) in [
        ("src/boot.rs", "use crate::{limits, node::Node, shard::clients::Clients};"),
        ("src/shard/clients/input.rs", "use super::*;\nuse crate::shard::{core::Core, execution::Reply};"),
        ("src/node.rs", "/// [`crate::boot`]\n#[cfg(test)]\nmod tests {\n    use crate::boot;\n}"),
        ("src/shard/core.rs", "use super::execution::request::ReplyTo;\npub(in crate::shard) struct A;"),
        ("src/node/tests/http.rs", "use crate::boot;"),
        ("src/crates/node_meta/file.rs", "use crate::boot;"),
    ] {
        assert_eq!(found(&layers, path, text), [0; 0], "{path}: {text}");
    }
    assert_eq!(found(&["node", "boot"], "src/boot.rs", "\nuse crate::node::Node;"), [2], "the table gives the order");
    assert_eq!(found(&[], "src/boot.rs", ""), [0], "a missing table is a finding");
}

//! The syntax of the table's rows, as the server parses it for COMMAND DOCS.

use std::collections::BTreeMap;

use support::figures::fields;
use support::resp::{Client, Reply};

/// One argument, or a group of them.
#[derive(Debug)]
pub(super) struct Argument {
    /// The word that precedes it, such as `COUNT`.
    pub(super) token: Option<String>,
    pub(super) content: Content,
    pub(super) is_optional: bool,
    pub(super) is_repeated: bool,
}

#[derive(Debug)]
pub(super) enum Content {
    Nothing,
    Placeholder(String),
    Choice(Vec<Argument>),
    Sequence(Vec<Argument>),
}

/// The arguments of each served command and subcommand, by the name of its row.
pub(super) fn of_all_commands(client: &mut Client) -> BTreeMap<String, Vec<Argument>> {
    let mut syntaxes = BTreeMap::new();
    add_commands(&mut syntaxes, &client.words("COMMAND DOCS"));
    syntaxes
}

fn add_commands(syntaxes: &mut BTreeMap<String, Vec<Argument>>, commands: &Reply) {
    for (name, documentation) in fields(commands) {
        let documentation = fields(&documentation);
        if let Some(subcommands) = documentation.get("subcommands") {
            add_commands(syntaxes, subcommands);
        }
        syntaxes.insert(name, arguments_of(&documentation));
    }
}

fn arguments_of(parent: &BTreeMap<String, Reply>) -> Vec<Argument> {
    parent.get("arguments").map_or_else(Vec::new, |arguments| arguments.items().iter().map(argument).collect())
}

fn argument(reply: &Reply) -> Argument {
    let fields = fields(reply);
    let text = |reply: &Reply| String::from_utf8_lossy(reply.bytes()).into_owned();
    let flags = fields.get("flags").map_or(&[][..], Reply::items);
    let content = match fields["type"].bytes() {
        b"pure-token" => Content::Nothing,
        b"oneof" => Content::Choice(arguments_of(&fields)),
        b"block" => Content::Sequence(arguments_of(&fields)),
        _ => Content::Placeholder(text(&fields["name"])),
    };
    Argument {
        token: fields.get("token").map(text),
        content,
        is_optional: flags.contains(&Reply::Simple("optional".into())),
        is_repeated: flags.contains(&Reply::Simple("multiple".into())),
    }
}

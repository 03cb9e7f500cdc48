//! A form of a command: its syntax with the options chosen, and a value for each placeholder.

use annulus::commands::table::Row;

use super::stored::Kind;
use super::syntax::{Argument, Content};
use super::vocabulary::{self, Value};

#[derive(Clone, Debug)]
pub(super) enum Word {
    Token(String),
    Value(Value),
}

/// Words that a request has once, or many times.
#[derive(Debug)]
pub(super) struct Phrase {
    pub(super) words: Vec<Word>,
    pub(super) is_repeated: bool,
}

#[derive(Debug)]
pub(super) struct Form {
    pub(super) row: &'static Row,
    /// The name of the row, and the first word of its variant: `sort+STORE`.
    pub(super) name: String,
    pub(super) kind: Kind,
    pub(super) phrases: Vec<Phrase>,
}

impl Form {
    /// The plain form of a command, and its variants.
    pub(super) fn all_of(row: &'static Row, syntax: &[Argument]) -> Vec<Self> {
        let variants = std::iter::once("").chain(vocabulary::variants(row));
        variants.map(|variant| Self::new(row, syntax, variant)).collect()
    }

    fn new(row: &'static Row, syntax: &[Argument], variant: &'static str) -> Self {
        let mut options = Options { row, omitted: vocabulary::omitted_options(row), replaced: Vec::new() };
        let mut kind = vocabulary::kind(row);
        let mut name = row.name.to_owned();
        for word in variant.split_whitespace() {
            if let Some(option) = word.strip_prefix('+') {
                options.omitted.retain(|other| *other != option);
            } else if let Some(option) = word.strip_prefix('-') {
                options.omitted.push(option);
            } else if let Some(kind_name) = word.strip_prefix('@') {
                kind = Kind::named(kind_name);
            } else {
                options.replaced.push(word.split_once('=').expect("the word gives a placeholder a value"));
            }
        }
        if let Some(word) = variant.split_whitespace().next() {
            name += if word.contains('=') { "," } else { "" };
            name += word;
        }
        let title = row.title().split(' ').map(|word| Word::Token(word.into())).collect();
        let mut phrases = vec![Phrase { words: title, is_repeated: false }];
        for argument in syntax {
            options.add(argument, &mut phrases);
        }
        Self { row, name, kind, phrases }
    }

    /// The values that a request has once, or those that it repeats.
    pub(super) fn values(&self, is_repeated: bool) -> impl Iterator<Item = Value> {
        let phrases = self.phrases.iter().filter(move |phrase| phrase.is_repeated == is_repeated);
        phrases.flat_map(|phrase| &phrase.words).filter_map(|word| match word {
            Word::Token(_) => None,
            Word::Value(value) => Some(*value),
        })
    }

    pub(super) fn has(&self, value: Value) -> bool {
        self.values(false).chain(self.values(true)).any(|other| other == value)
    }

    /// Whether the command fails or does nothing if its first key is absent.
    pub(super) fn needs_stored_key(&self) -> bool {
        let reads_key = |value| matches!(value, Value::NewKey | Value::Name | Value::NewName | Value::ReplyTo(_));
        self.values(false).any(reads_key) || ["lset", "linsert", "xsetid"].contains(&self.row.name)
    }

    /// EXEC and DYN.TRACE run other commands, so their own flags do not tell.
    pub(super) fn may_change_keys(&self) -> bool {
        self.row.writes() || ["exec", "dyn.trace"].contains(&self.row.name)
    }

    pub(super) fn has_repetitions(&self) -> bool {
        self.phrases.iter().any(|phrase| phrase.is_repeated)
    }

    pub(super) fn repeats_keys(&self) -> bool {
        self.values(true).any(|value| matches!(value, Value::Key | Value::StoredKey))
    }
}

/// Decides which parts of a syntax a form has.
struct Options {
    row: &'static Row,
    omitted: Vec<&'static str>,
    /// Placeholders with their words.
    replaced: Vec<(&'static str, &'static str)>,
}

impl Options {
    fn is_omitted(&self, argument: &Argument) -> bool {
        match (&argument.token, &argument.content) {
            (Some(name), _) | (None, Content::Placeholder(name)) => self.omitted.contains(&name.as_str()),
            (None, Content::Choice(choices)) => choices.iter().all(|choice| self.is_omitted(choice)),
            (None, Content::Sequence(parts)) => !parts[0].is_optional && self.is_omitted(&parts[0]),
            (None, Content::Nothing) => unreachable!("an argument without content is a token"),
        }
    }

    fn add(&self, argument: &Argument, phrases: &mut Vec<Phrase>) {
        if argument.is_optional && self.is_omitted(argument) {
            return;
        }
        let once = |word| Phrase { words: vec![word], is_repeated: false };
        let mut own = Vec::new();
        match &argument.content {
            Content::Nothing => {}
            Content::Placeholder(name) => own.push(once(Word::Value(self.value(name)))),
            Content::Choice(choices) => {
                let choice = choices.iter().find(|choice| !self.is_omitted(choice));
                self.add(choice.expect("a required choice has an alternative that is not omitted"), &mut own);
            }
            Content::Sequence(parts) => parts.iter().for_each(|part| self.add(part, &mut own)),
        }
        if let Some(token) = &argument.token {
            // COMMAND DOCS does not say whether a token is repeated with its value, so the row's text has to.
            let is_repeated = self.row.syntax.matches(&format!("{token} ")).count() > 1;
            let token = once(Word::Token(token.clone()));
            if is_repeated { own.insert(0, token) } else { phrases.push(token) }
        }
        if argument.is_repeated {
            phrases
                .push(Phrase { words: own.into_iter().flat_map(|phrase| phrase.words).collect(), is_repeated: true });
        } else {
            phrases.extend(own);
        }
    }

    fn value(&self, placeholder: &str) -> Value {
        match self.replaced.iter().find(|(name, _)| *name == placeholder) {
            Some((_, word)) => Value::Words(word),
            None => vocabulary::value(self.row, placeholder),
        }
    }
}

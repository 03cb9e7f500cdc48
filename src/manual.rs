//! The manual: its pages, compiled in, and the search of `annulus help`.
//!
//! The pages are Markdown, so that a code host shows them too, and `cargo xtask site` makes a site of them; `text` lays
//! them out for a terminal. A section behind `<!-- topic: NAME -->` is a topic of its own, up to the next such line. The
//! search indexes the rows of tables between `<!-- NAME:begin -->` and `<!-- NAME:end -->`.
//! `tests/node/manual/tables.rs` generates these tables from the code, except the glossary's.

mod pages;
mod text;

pub use pages::PAGES;

/// Begins the line in front of a section that is a topic.
const TOPIC_MARK: &str = "<!-- topic: ";

/// One page.
#[derive(Debug)]
pub struct Page {
    /// The topic, and the name of the file without `.md`.
    pub name: &'static str,
    /// The part of the manual that it belongs to, such as `Operate`.
    pub part: &'static str,
    /// The question that the page answers.
    pub question: &'static str,
    /// Other words and phrases that lead to the page, with commas between them.
    words: &'static str,
    /// The sections that are topics, in their order.
    sections: &'static [Section],
    /// The source text.
    pub markdown: &'static str,
}

#[derive(Debug)]
struct Section {
    topic: &'static str,
    words: &'static str,
}

/// What the search finds: a section, or the text of a page before its first section.
struct Topic {
    page: &'static Page,
    name: &'static str,
    words: &'static str,
    markdown: &'static str,
}

/// How many topics are suggested for an unknown one.
const SUGGESTIONS: usize = 3;

/// A row of an indexed table: a command, setting, metric, error or term.
struct Entry {
    heading: &'static str,
    row: &'static str,
}

impl Entry {
    /// The names in its first cell. The row of `CLIENT LIST` is also found by `client`.
    fn names(&self) -> Vec<String> {
        let mut names = Vec::new();
        for name in text::cells(self.row).first().into_iter().flat_map(|cell| cell.split(", ")).map(normal) {
            names.extend(name.split_once(' ').map(|(first, _)| first.to_owned()));
            names.extend(
                ["dyn.admin ", "annulus_"].iter().find_map(|prefix| name.strip_prefix(prefix)).map(str::to_owned),
            );
            names.push(name);
        }
        names
    }
}

fn all_topics() -> Vec<Topic> {
    let mut topics = Vec::new();
    for page in PAGES {
        let mut texts = page.markdown.split(TOPIC_MARK);
        topics.push(Topic { page, name: page.name, words: page.words, markdown: texts.next().unwrap_or_default() });
        for Section { topic, words } in page.sections {
            let markdown = texts.next().and_then(|text| text.strip_prefix(topic)?.strip_prefix(" -->\n"));
            topics.push(Topic { page, name: topic, words, markdown: markdown.expect("the page marks its sections") });
        }
        assert!(texts.next().is_none(), "{} marks a section that is not listed", page.name);
    }
    topics
}

impl Topic {
    /// The whole page, or only the section.
    fn text(&self) -> String {
        if self.name == self.page.name {
            return text::page(self.page.markdown);
        }
        format!("{}\n\nThis is a section of `annulus help {}`.\n", text::page(self.markdown).trim_end(), self.page.name)
    }

    fn phrases(&self) -> impl Iterator<Item = &'static str> + use<> {
        std::iter::once(self.name).chain(self.words.split(", "))
    }

    fn entries(&self) -> Vec<Entry> {
        let blocks = self.markdown.split(":begin -->\n").skip(1).filter_map(|rest| rest.split("<!--").next());
        let mut entries = Vec::new();
        for table in blocks.flat_map(|block| block.split("\n\n")) {
            let mut lines = table.lines();
            let heading = lines.next().unwrap_or_default();
            entries.extend(lines.skip(1).map(|row| Entry { heading, row }));
        }
        entries
    }

    /// How well the topic fits; an earlier part of the result outweighs all later parts.
    fn fit(&self, query: &str) -> (bool, bool, usize, bool) {
        let words = padded(query);
        let is_asked = |topic: &str| {
            let singular = topic.strip_suffix('s').unwrap_or(topic);
            words.contains(&padded(singular)) || words.contains(&padded(&format!("{singular}s")))
        };
        // The table of guarantees repeats the names of commands that other pages describe.
        let entries = if self.name == "promises" { Vec::new() } else { self.entries() };
        let names: Vec<String> = entries.iter().flat_map(Entry::names).collect();
        (
            self.phrases().any(|topic| padded(topic) == words),
            names.iter().any(|name| padded(name) == words),
            self.phrases().filter(|topic| is_asked(topic)).map(str::len).sum(),
            names.iter().any(|name| words.starts_with(&padded(name))),
        )
    }
}

/// Lower case, with one blank between words, without punctuation and the dashes of a flag.
fn normal(text: &str) -> String {
    let words = text.split_whitespace().map(|word| word.trim_matches(|c: char| !c.is_alphanumeric()));
    words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ").to_lowercase()
}

/// A phrase in the form in which phrases are compared: between blanks, and with blanks for hyphens.
fn padded(phrase: &str) -> String {
    format!(" {} ", phrase.replace('-', " "))
}

fn find_topic(query: &str) -> Option<Topic> {
    let query = normal(query);
    // The first topic wins a tie.
    let (fit, topic) =
        all_topics().into_iter().rev().map(|topic| (topic.fit(&query), topic)).max_by_key(|(fit, _)| *fit)?;
    (fit != (false, false, 0, false)).then_some(topic)
}

/// The page for a topic, a term, a question, or the name of a command, setting, metric or error.
pub fn find(query: &str) -> Option<&'static Page> {
    find_topic(query).map(|topic| topic.page)
}

/// The output of `annulus help`: all table rows with exactly this name, then the page or section.
pub fn answer(query: &str) -> Option<String> {
    let (topic, query) = (find_topic(query)?, padded(&normal(query)));
    let entries = all_topics().into_iter().flat_map(|topic| topic.entries());
    let entries = entries.filter(|entry| entry.names().iter().any(|name| padded(name) == query));
    let rows: String = entries.map(|entry| text::record(entry.heading, entry.row) + "\n").collect();
    Some(rows + &topic.text())
}

/// The topics at the least edit distance from a query. A page that mentions the query counts as two edits away.
pub fn nearest(query: &str) -> Vec<(String, &'static Page)> {
    let query = normal(query);
    let mut near = Vec::new();
    for topic in all_topics() {
        let mentions = if query.is_empty() { 0 } else { topic.markdown.to_lowercase().matches(&query).count() };
        let names = topic.entries().into_iter().flat_map(|entry| entry.names());
        let phrases = topic.phrases().map(str::to_owned).chain(names);
        let closest =
            phrases.map(|phrase| (strsim::levenshtein(&query, &phrase), phrase)).min_by_key(|(edits, _)| *edits);
        if let Some((edits, phrase)) = closest {
            let (edits, phrase) = if mentions > 0 && edits > 2 { (2, topic.name.to_owned()) } else { (edits, phrase) };
            near.push(((edits, usize::MAX - mentions), phrase, topic.page));
        }
    }
    near.sort_by_key(|(rank, ..)| *rank);
    near.dedup_by(|later, earlier| later.1 == earlier.1);
    near.into_iter().take(SUGGESTIONS).map(|(_, topic, page)| (topic, page)).collect()
}

/// The names of all pages, in lines, by part.
pub fn topics() -> String {
    let lines = PAGES.chunk_by(|one, other| one.part == other.part).map(|pages| {
        let names: Vec<&str> = pages.iter().map(|page| page.name).collect();
        text::wrap(&names.join(", "), &format!("  {:<11}", pages[0].part), &" ".repeat(13))
    });
    lines.collect()
}

//! The page as Markdown: a summary of all comparisons, then one section for each panel.

use super::{Method, Panel, Record};

pub(super) const FILE: &str = "paper.md";
const COLUMNS: usize = 120;

const INTRODUCTION: &str = "\
# The Dynamo paper's experiments

This page repeats the experiments in section 6 of *Dynamo: Amazon's Highly Available Key-value Store* (DeCandia et al.,
SOSP 2007), with N = 3, R = 2 and W = 2. [`cargo xtask paper`](README.md#run-the-benchmarks) writes it; do not edit it.

The paper measured live traffic on a couple of hundred nodes in several data centres, with the hardware of 2006. Our
*measured* panels run server processes on one machine. Our *simulated* panels run the production code for
[replication](../tests/README.md#the-timing-mode), placement or membership on made-up clusters. All our loads are
synthetic, and the paper does not give its own. A result that depends on the load is therefore *not comparable*.
";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    NoWorse,
    Worse,
    /// The result depends on a load or on delays that we had to assume.
    NotComparable,
    /// The paper has no comparable figure, so the comparison is with a target of ours.
    TargetMet,
    TargetMissed,
}

impl Verdict {
    pub(super) fn no_worse_if(holds: bool) -> Verdict {
        if holds { Verdict::NoWorse } else { Verdict::Worse }
    }

    pub(super) fn met_if(holds: bool) -> Verdict {
        if holds { Verdict::TargetMet } else { Verdict::TargetMissed }
    }

    fn text(self) -> &'static str {
        match self {
            Verdict::NoWorse => "no worse",
            Verdict::Worse => "**worse**",
            Verdict::NotComparable => "not comparable",
            Verdict::TargetMet => "meets our target",
            Verdict::TargetMissed => "**misses our target**",
        }
    }
}

/// The paper's result beside ours.
pub(super) struct Comparison {
    pub(super) subject: String,
    pub(super) paper: String,
    pub(super) ours: String,
    pub(super) verdict: Verdict,
}

/// The rendered results of a panel.
#[derive(Default)]
pub(super) struct Section {
    pub(super) comparisons: Vec<Comparison>,
    pub(super) body: String,
    /// The path of each plot from the page, and its SVG.
    pub(super) plots: Vec<(String, String)>,
    /// Guarantees that do not hold. They fail the command.
    pub(super) violations: Vec<String>,
}

impl Section {
    pub(super) fn paragraph(&mut self, text: &str) {
        self.body += &format!("\n{}", wrapped(text));
    }

    /// Adds a table of figures. The header and each row separate their cells by ` | `.
    pub(super) fn table(&mut self, header: &str, rows: impl IntoIterator<Item = String>) {
        self.body += &format!("\n| {header} |\n|---|{}\n", "--:|".repeat(header.matches('|').count()));
        self.body.extend(rows.into_iter().map(|row| format!("| {row} |\n")));
    }

    pub(super) fn plot(&mut self, name: &str, description: &str, svg: String) {
        let path = format!("paper/{name}.svg");
        self.body += &format!("\n![{description}]({path})\n");
        self.plots.push((path, svg));
    }
}

#[derive(Default)]
pub(super) struct Page {
    /// The plots, then the Markdown, each with its relative path.
    pub(super) files: Vec<(String, String)>,
    pub(super) summary: String,
    pub(super) violations: Vec<String>,
    /// Every panel has stored or published results.
    pub(super) is_complete: bool,
}

/// A panel's rows of the summary, and its section, in an earlier page.
fn published_part<'a>(published: &'a str, panel: &Panel) -> Option<(String, &'a str)> {
    let label = format!("| [{}]", panel.source);
    let mut lines = published.split_inclusive('\n').skip_while(|line| !line.starts_with(&label));
    let mut rows = lines.next()?.to_owned();
    rows.extend(lines.take_while(|line| line.starts_with("|  |")));
    let heading = format!("{}\n\n", panel.title);
    let section = published.split("\n## ").find_map(|section| section.strip_prefix(&heading))?;
    Some((rows, section))
}

/// Renders the stored results. A panel that has none keeps its part of the `published` page.
pub(super) fn render(
    panels: &[Panel],
    published: &str,
    load: impl Fn(&Panel) -> Result<Option<Record>, String>,
) -> Result<Page, String> {
    let mut page = Page { is_complete: true, ..Page::default() };
    let (mut sections, mut rows) = (String::new(), String::new());
    for panel in panels {
        let Panel { name, source, title, .. } = panel;
        let method = if panel.method == Method::Measured { "measured" } else { "simulated" };
        let mut label = format!("[{source}](#{}), {method}", title.to_lowercase().replace(' ', "-"));
        sections += &format!("\n## {title}\n\n");
        let Some(Record { origin, is_quick, seconds, results }) = load(panel)? else {
            if let Some((kept_rows, section)) = published_part(published, panel) {
                rows += &kept_rows;
                sections += section;
                continue;
            }
            sections += &format!("{source} has no results: run `cargo xtask paper {name}`.\n");
            rows += &format!("| {source} | | | | **not run** |\n");
            page.is_complete = false;
            continue;
        };
        let mut section = (panel.render)(&results).map_err(|error| format!("{name}: {error}"))?;
        let quick = if is_quick { " **A quick run: do not quote its figures.**" } else { "" };
        sections += &wrapped(&format!("**{source}, {method}.** Panel `{name}`, {seconds} s; {origin}.{quick}"));
        for violation in std::mem::take(&mut section.violations) {
            section.paragraph(&format!("**A guarantee does not hold:** {violation}."));
            page.violations.push(violation);
        }
        sections += &section.body;
        let mut heading = "\n**Worse than the paper:**\n\n";
        for Comparison { subject, paper, ours, verdict } in section.comparisons {
            rows +=
                &format!("| {} | {subject} | {paper} | {ours} | {} |\n", std::mem::take(&mut label), verdict.text());
            if verdict == Verdict::Worse {
                sections += std::mem::take(&mut heading);
                sections += &format!("* {subject}: {ours} against {paper}\n");
            }
        }
        page.files.extend(section.plots);
    }
    let count = |verdict: Verdict| rows.matches(&format!("| {} |\n", verdict.text())).count();
    page.summary = format!(
        "Annulus does worse than the paper in {} of {} comparisons. Another {} results are not comparable.\n\n\
         | experiment | result | paper | Annulus | verdict |\n|---|---|--:|--:|---|\n{rows}",
        count(Verdict::Worse),
        count(Verdict::Worse) + count(Verdict::NoWorse),
        count(Verdict::NotComparable),
    );
    page.files.push((FILE.into(), format!("{INTRODUCTION}\n{}{sections}", page.summary)));
    Ok(page)
}

fn wrapped(text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < COLUMNS => *line += &format!(" {word}"),
            _ => lines.push(word.into()),
        }
    }
    lines.join("\n") + "\n"
}

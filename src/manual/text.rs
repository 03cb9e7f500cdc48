//! Lays out the Markdown of the manual for a terminal. Code stays as it is written, so that it can be copied.

const WIDTH: usize = 80;

/// A whole page.
pub(super) fn page(markdown: &str) -> String {
    let mut out = String::new();
    let mut lines = markdown.lines().filter(|line| !line.starts_with("<!--")).peekable();
    while let Some(line) = lines.next() {
        if is_fence(line) {
            out.extend(lines.by_ref().take_while(|line| !is_fence(line)).map(|code| format!("    {code}\n")));
        } else if line.starts_with('|') {
            let rows = std::iter::from_fn(|| lines.next_if(|row| row.starts_with('|')));
            out.extend(rows.skip(1).map(|row| record(line, row)));
        } else if line.is_empty() || line.starts_with("    ") || line.starts_with('#') {
            out.extend([line, "\n"]);
        } else {
            let mut paragraph = line.to_owned();
            while let Some(more) = lines.next_if(|next| continues_paragraph(next)) {
                paragraph.extend([" ", more]);
            }
            let indent = line.len() - line.trim_start().len();
            out += &wrap(&inline(&paragraph), &line[..indent], &" ".repeat(indent + bullet_width(line)));
        }
    }
    out
}

fn is_fence(line: &str) -> bool {
    line.trim_start().starts_with("```")
}

fn continues_paragraph(line: &str) -> bool {
    !line.is_empty() && !line.starts_with(['|', '#']) && !is_fence(line) && bullet_width(line) == 0
}

/// The width of `* ` or `1. `; 0 for a line that begins no item of a list.
fn bullet_width(line: &str) -> usize {
    let first = line.split_whitespace().next().unwrap_or_default();
    let is_bullet = first == "*" || first.strip_suffix('.').is_some_and(|number| number.parse::<u8>().is_ok());
    if is_bullet { first.len() + 1 } else { 0 }
}

/// The cells of a table's row. A bar behind a backslash is text.
pub(super) fn cells(row: &str) -> Vec<String> {
    let row = row.replace("\\|", "\0");
    row.split_terminator('|').skip(1).map(|cell| cell.trim().replace('\0', "|")).collect()
}

/// A table's row: its first cell, and the others below it. Most tables are too wide for columns.
pub(super) fn record(heading: &str, row: &str) -> String {
    let labels = cells(heading);
    let mut out = String::new();
    for (column, (label, cell)) in labels.iter().zip(cells(row)).enumerate().filter(|(_, (_, cell))| !cell.is_empty()) {
        let text = if label.is_empty() { cell } else { format!("{label}: {cell}") };
        let (first, rest) = if column == 0 { ("  ", "    ") } else { ("      ", "        ") };
        out += &wrap(&inline(&text), first, rest);
    }
    out
}

/// Drops the marks of bold text, and follows the text of a link to a page with the command that shows the page.
fn inline(mut text: &str) -> String {
    let mut out = String::new();
    while let Some((before, after)) = text.split_once("](")
        && let Some((before, label)) = before.rsplit_once('[')
        && let Some((target, after)) = after.split_once(')')
    {
        let file = target.split('#').next().unwrap_or_default();
        out += before;
        out += &match file.strip_suffix(".md").filter(|name| !name.contains('/')) {
            Some(name) => format!("{label} (`annulus help {name}`)"),
            None if file.is_empty() => {
                format!("{label} (section \"{}\")", target.trim_start_matches('#').replace('-', " "))
            }
            None => format!("{label} ({})", file.trim_start_matches("../")),
        };
        text = after;
    }
    (out + text).replace("**", "")
}

/// Breaks text into lines. The first line begins with `first`, the others with `rest`.
pub(super) fn wrap(text: &str, first: &str, rest: &str) -> String {
    let mut words = text.split_whitespace();
    let mut out = format!("{first}{}", words.next().unwrap_or_default());
    let mut column = out.chars().count();
    for word in words {
        let width = word.chars().count();
        if column + 1 + width > WIDTH {
            out.extend(["\n", rest, word]);
            column = rest.len() + width;
        } else {
            out.extend([" ", word]);
            column += 1 + width;
        }
    }
    out + "\n"
}

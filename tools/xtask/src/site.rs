//! `cargo xtask site`: the manual as a site with a search, in `target/site/html`. mdBook builds it from the files that
//! `annulus help` shows, and from the other documents for users. It opens from the disk, without a server.
//!
//! Invariant: no link of the site leads nowhere. A link to a file outside it becomes that file's path in the source.

use crate::shell::{self, at};
use crate::tidy::documents::normal;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const MANUAL: &str = "src/manual";
const TOOLS: [&str; 3] = ["tools/load/README.md", "tools/load/workloads.md", "tools/inspect/README.md"];
const PICTURE_ENDINGS: [&str; 2] = ["png", "svg"];
/// The default preprocessors would rename each `README.md`, and break the links to it.
const CONFIGURATION: &str = r#"[book]
title = "Annulus"

[build]
build-dir = "html"
use-default-preprocessors = false

[output.html]
no-section-label = true
smart-punctuation = false
print.enable = false
search.use-boolean-and = true
"#;

/// A heading of the table of contents, and its documents.
type Part = (String, Vec<PathBuf>);

/// Builds the site, and returns its directory.
pub(crate) fn build() -> Result<PathBuf, String> {
    let mdbook = support::install_conda_program("mdbook", "mdbook")
        .map_err(|why| format!("{why}: run `cargo install mdbook --locked --version 0.5.2`"))?;
    let book = shell::root().join(shell::target()).join("site");
    if book.exists() {
        fs::remove_dir_all(&book).map_err(at(&book))?;
    }
    let parts = parts()?;
    let documents: BTreeSet<&Path> = parts.iter().flat_map(|(_, paths)| paths).map(PathBuf::as_path).collect();
    let mut contents = String::new();
    for (heading, paths) in &parts {
        // Documents before the first heading stand above all parts.
        let bullet = if heading.is_empty() { "" } else { "- " };
        if !heading.is_empty() {
            contents += &format!("\n# {heading}\n\n");
        }
        for path in paths {
            let (text, pictures) = relinked(path, &read(path)?, &documents);
            write(&book.join("src").join(path), text.as_bytes())?;
            for picture in pictures {
                write(
                    &book.join("src").join(&picture),
                    &fs::read(shell::root().join(&picture)).map_err(at(&picture))?,
                )?;
            }
            contents += &format!("{bullet}[{}]({})\n", title(&text), path.display());
        }
    }
    write(&book.join("src/SUMMARY.md"), contents.as_bytes())?;
    write(&book.join("book.toml"), CONFIGURATION.as_bytes())?;
    shell::output(Command::new(mdbook).arg("build").arg(&book))?;
    Ok(book.join("html"))
}

fn read(path: &Path) -> Result<String, String> {
    fs::read_to_string(shell::root().join(path)).map_err(at(path))
}

fn write(path: &Path, bytes: &[u8]) -> Result<(), String> {
    let directory = path.parent().expect("a file is in a directory");
    fs::create_dir_all(directory).and_then(|()| fs::write(path, bytes)).map_err(at(path))
}

/// The manual's parts are the sections of its index.
fn parts() -> Result<Vec<Part>, String> {
    let index = Path::new(MANUAL).join("index.md");
    let mut parts = vec![(String::new(), vec!["README.md".into(), index.clone()])];
    for section in read(&index)?.split("\n## ").skip(1) {
        let pages = section.lines().filter_map(|row| row.strip_prefix("| [")?.split_once(']'));
        let paths = pages.map(|(name, _)| Path::new(MANUAL).join(format!("{name}.md")));
        parts.push((section.lines().next().unwrap_or_default().to_owned(), paths.collect()));
    }
    parts.push(("Tools".into(), TOOLS.map(PathBuf::from).into()));
    let benches = shell::root().join("benches");
    let files =
        fs::read_dir(&benches).map_err(at(&benches))?.flatten().map(|file| Path::new("benches").join(file.file_name()));
    let figures: BTreeSet<PathBuf> =
        files.filter(|path| path.extension().is_some_and(|ending| ending == "md")).collect();
    parts.push(("Benchmarks".into(), figures.into_iter().collect()));
    parts.push(("Versions".into(), vec!["src/CHANGELOG.md".into()]));
    Ok(parts)
}

/// The first heading, without what follows a colon.
fn title(text: &str) -> &str {
    let heading = text.lines().next().unwrap_or_default().trim_start_matches("# ");
    heading.split_once(": ").map_or(heading, |(title, _)| title)
}

/// A document without its links to files outside the site, and the pictures that it needs.
fn relinked(path: &Path, mut text: &str, documents: &BTreeSet<&Path>) -> (String, Vec<PathBuf>) {
    let (mut out, mut pictures) = (String::new(), Vec::new());
    while let Some((before, after)) = text.split_once("](")
        && let Some((target, after)) = after.split_once(')')
    {
        let file = target.split('#').next().unwrap_or_default();
        let linked = normal(&path.with_file_name(file));
        let is_picture = linked.extension().is_some_and(|ending| PICTURE_ENDINGS.iter().any(|known| ending == *known));
        let is_outside = !file.is_empty() && !file.contains("://") && !is_picture && !documents.contains(&*linked);
        match before.rsplit_once('[').filter(|_| is_outside) {
            Some((before, label)) => out += &format!("{before}{label} (`{}` in the source)", linked.display()),
            None => out += &format!("{before}]({target})"),
        }
        pictures.extend(is_picture.then_some(linked));
        text = after;
    }
    (out + text, pictures)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_links_that_leave_the_site_become_text() {
        let kept = "[a](b.md#c) [d](#e) [f](https://example.org/g.md) ![h](../i.png)";
        let documents = [Path::new("doc/b.md")].into();
        let (text, pictures) = relinked(Path::new("doc/a.md"), &format!("{kept} [j](../k/l.rs)."), &documents);
        assert_eq!(text, format!("{kept} j (`k/l.rs` in the source)."));
        assert_eq!(pictures, [Path::new("i.png")]);
    }

    #[test]
    fn the_site_has_every_page_of_the_manual() {
        let documents: Vec<PathBuf> = parts().unwrap().into_iter().flat_map(|(_, paths)| paths).collect();
        for file in fs::read_dir(shell::root().join(MANUAL)).unwrap() {
            let path = Path::new(MANUAL).join(file.unwrap().file_name());
            assert!(path.extension().unwrap() != "md" || documents.contains(&path), "{}", path.display());
        }
        assert!(documents.iter().all(|path| read(path).unwrap().starts_with("# ")));
    }
}

//! Hides from the checker the new enum variants that the upgrade page names as `Enum::Variant`.
//!
//! Only variants at the end of their enum are hidden. One in the middle changes the numbers of released variants, and
//! fails the check like any variant that the page does not name.

use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;

/// The list of deliberate bugs, which the page may name as a whole.
const NAMED_AS_A_WHOLE: &str = "Mutation";

/// Rewrites the rustdoc JSON `current` without the named variants that `released` lacks.
pub(super) fn hide_in_file(released: &Path, current: &Path, page: &str) -> std::io::Result<()> {
    let read = |path| -> std::io::Result<Value> { Ok(serde_json::from_slice(&std::fs::read(path)?)?) };
    let mut library = read(current)?;
    hide(&read(released)?, &mut library, page);
    std::fs::write(current, serde_json::to_vec(&library)?)
}

fn hide(released: &Value, current: &mut Value, page: &str) {
    let released: BTreeSet<String> = enums(released).into_iter().flat_map(|(_, variants)| variants).collect();
    let is_on_page = |name: &str| page.contains(&format!("`{name}`"));
    let is_allowed = |variant: &&String| {
        let is_bug = variant.split("::").next() == Some(NAMED_AS_A_WHOLE);
        !released.contains(*variant) && (is_on_page(variant) || is_bug && is_on_page(NAMED_AS_A_WHOLE))
    };
    for (id, variants) in enums(current) {
        let hidden = variants.iter().rev().take_while(is_allowed).count();
        let ids = current["index"][id]["inner"]["enum"]["variants"].as_array_mut().expect("it is an enum");
        ids.truncate(variants.len() - hidden);
    }
}

/// The id of each enum of a library, and its variants in order as `Enum::Variant`.
fn enums(library: &Value) -> Vec<(String, Vec<String>)> {
    let index = &library["index"];
    let name = |item: &Value| item["name"].as_str().unwrap_or_default().to_owned();
    let describe = |(id, item): (&String, &Value)| {
        let variants = item["inner"]["enum"]["variants"].as_array()?.iter();
        let names = variants.map(|variant| format!("{}::{}", name(item), name(&index[variant.to_string()])));
        Some((id.clone(), names.collect()))
    };
    index.as_object().into_iter().flatten().filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// A library with one enum, whose variants have one letter each.
    fn library(name: &str, variants: &str) -> Value {
        let ids: Vec<usize> = (1..=variants.len()).collect();
        let mut index = json!({ "0": { "name": name, "inner": { "enum": { "variants": ids } } } });
        for (id, variant) in ids.iter().zip(variants.chars()) {
            index[id.to_string()] = json!({ "name": variant, "inner": { "variant": {} } });
        }
        json!({ "index": index })
    }

    #[test]
    fn only_new_variants_at_the_end_that_the_page_names_are_hidden() {
        let cases = [
            ("Message", "ABCD", "`Message::C`, `Message::D`", "AB"),
            ("Message", "ABCD", "`Message::D`", "ABC"),
            ("Message", "ACB", "`Message::C`", "ACB"),
            ("Message", "AB", "`Message::B`", "AB"),
            ("Message", "AC", "`Message::C`", "A"),
            ("Message", "ABC", "`Message`, `Mutation`, `Event::C`, `Message::Cut`, `OtherMessage::C`", "ABC"),
            ("Mutation", "ABCD", "`Mutation`", "AB"),
            ("Mutation", "ACBD", "`Mutation`", "ACB"),
            ("Mutation", "ABC", "", "ABC"),
        ];
        for (name, variants, page, checked) in cases {
            let mut current = library(name, variants);
            hide(&library(name, "AB"), &mut current, page);
            assert_eq!(enums(&current), enums(&library(name, checked)), "{variants} with {page}");
        }
    }
}

//! The pages and sections that messages send their readers to.

use std::fs;
use std::path::{Path, PathBuf};

use crate::readme::{anchor, pages};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
/// Everything that can print a message, or that an operator edits.
const SOURCES: &str = "src crates/core/src crates/cli/src crates/client/src clients/go clients/java/src/main clients/node/src \
                       clients/python/lockfence packaging scripts redis.conf.example";
/// `linked-files` and `release-check` handle the names of pages.
const SKIPPED: [&str; 4] = ["tests", "target", "linked-files", "release-check"];
/// The alerts name its sections without the page.
const RUNBOOK: &str = "operations.md";

/// A page, and a section's anchor unless that is empty.
type Reference = (String, String);

fn files(path: PathBuf) -> Vec<PathBuf> {
    let name = path.file_name().unwrap().to_string_lossy();
    if name.starts_with('.') || name.ends_with(".md") || SKIPPED.contains(&&*name) {
        return Vec::new();
    }
    if path.is_file() {
        return vec![path];
    }
    fs::read_dir(path).unwrap().flat_map(|entry| files(entry.unwrap().path())).collect()
}

/// Joins continued strings, and removes the backslashes before quotes, and the comments that are only for developers.
fn as_one_line(source: &str) -> String {
    let lines =
        source.lines().map(|line| line.trim_matches([' ', '\\', '#'])).filter(|line| !line.starts_with("//"));
    Vec::from_iter(lines).join(" ").replace("\\\"", "\"")
}

/// Finds `page.md`, `page.md#anchor`, `"Section" in page.md` and `See "Section".`
fn references(text: &str) -> Vec<Reference> {
    let of_title = |title| anchor(&format!("# {title}"));
    let mut found = Vec::new();
    for (at, _) in text.match_indices(".md") {
        let (before, after) = text.split_at(at + ".md".len());
        let start = before.trim_end_matches(|c: char| c.is_alphanumeric() || "./-_".contains(c));
        let page =
            before[start.len()..].trim_start_matches("/usr/share/doc/lockfence/").trim_start_matches("../");
        if page == ".md" {
            continue; // a pattern, such as `*.md`
        }
        let section = match (start.strip_suffix("\" in "), after.strip_prefix('#')) {
            (Some(quoted), _) => of_title(quoted.rsplit('"').next().unwrap()),
            (None, Some(rest)) => rest.chars().take_while(|c| c.is_alphanumeric() || *c == '-').collect(),
            (None, None) => String::new(),
        };
        found.push((page.to_owned(), section));
    }
    for (title, rest) in text.split("See \"").skip(1).filter_map(|rest| rest.split_once('"')) {
        found.extend(rest.starts_with('.').then(|| (RUNBOOK.to_owned(), of_title(title))));
    }
    found
}

#[test]
fn each_form_of_a_reference_is_found() {
    let source = "\"see \\\"A b\\\" \\\n  in a.md, docs/b.md#c-d or c.md.\" *.md 'See \"E f\".'";
    let expected = [("a.md", "a-b"), ("docs/b.md", "c-d"), ("c.md", ""), (RUNBOOK, "e-f")];
    assert_eq!(
        references(&as_one_line(source)),
        expected.map(|(page, section)| (page.into(), section.into()))
    );
}

#[test]
fn each_section_that_a_message_names_is_on_its_page() {
    let pages = Vec::from_iter(pages().into_iter().map(|page| (fs::read_to_string(&page).unwrap(), page)));
    let exists = |(page, section): &Reference| {
        let mut named = pages.iter().filter(|(_, path)| path.ends_with(page));
        let is_heading = |line: &str| line.starts_with('#') && anchor(line) == *section;
        named.any(|(text, _)| section.is_empty() || text.lines().any(is_heading))
    };
    let mut all = Vec::new();
    for file in SOURCES.split_whitespace().flat_map(|source| files(Path::new(ROOT).join(source))) {
        let text = as_one_line(&String::from_utf8_lossy(&fs::read(&file).unwrap()));
        all.extend(references(&text).into_iter().map(|reference| (reference, file.clone())));
    }
    assert!(all.iter().any(|((_, section), _)| section == "turn-the-aof-on"));
    all.retain(|(reference, _)| !exists(reference));
    assert!(all.is_empty(), "{all:#?}");
}

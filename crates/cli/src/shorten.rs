//! Shortens names for a terminal, so that different names still look different.

use std::collections::{BTreeMap, BTreeSet};

use unicode_width::{UnicodeWidthChar as _, UnicodeWidthStr as _};

type Group<'n> = BTreeSet<&'n str>;

/// Each name in at most `width` columns. Equal names stay equal, and different names stay different.
pub(crate) fn distinct(names: &[String], width: usize) -> Vec<String> {
    let mut taken: BTreeSet<String> = names.iter().filter(|name| name.width() <= width).cloned().collect();
    let mut shortened: BTreeMap<&str, String> = BTreeMap::new();
    // Names often differ only at the end, so the middle goes first.
    let usual =
        by_short_form(&names.iter().map(String::as_str).collect(), |name| without_middle(name, width));
    for (name, best) in usual.into_iter().flat_map(|(short, group)| tell_apart(&short, &group, width)) {
        if name.width() > width {
            let numbered = (2..=names.len()).map(|number| with_number(&best, number, width));
            let free = [best.clone()].into_iter().chain(numbered).find(|short| !taken.contains(short));
            let short = free.unwrap_or(best);
            taken.insert(short.clone());
            shortened.insert(name, short);
        }
    }
    names.iter().map(|name| shortened.get(name.as_str()).unwrap_or(name).clone()).collect()
}

/// A line in at most `width` columns.
pub(crate) fn without_end(line: &str, width: usize) -> String {
    if line.width() <= width { line.to_owned() } else { start(line, width.saturating_sub(1)) + "…" }
}

fn by_short_form<'n>(names: &Group<'n>, shorten: impl Fn(&str) -> String) -> BTreeMap<String, Group<'n>> {
    let mut alike: BTreeMap<String, Group> = BTreeMap::new();
    for name in names {
        alike.entry(shorten(name)).or_default().insert(name);
    }
    alike
}

/// Better short forms for names that would all be shown as `short`.
fn tell_apart<'n>(short: &str, group: &Group<'n>, width: usize) -> Vec<(&'n str, String)> {
    let (prefix, suffix) = shared_ends(group);
    let alike = by_short_form(group, |name| between(name, prefix, suffix, width));
    if alike.len() == 1 {
        return group.iter().map(|name| (*name, short.to_owned())).collect();
    }
    alike.iter().flat_map(|(short, fewer)| tell_apart(short, fewer, width)).collect()
}

/// The text that all these names begin with, and the text that they all end with. The two do not overlap.
fn shared_ends<'n>(group: &Group<'n>) -> (&'n str, &'n str) {
    let first = group.first().copied().unwrap_or_default();
    let at_start = group.iter().map(|name| shared_bytes(first.chars(), name.chars())).min().unwrap_or(0);
    let (prefix, rest) = first.split_at(at_start);
    let rests = group.iter().filter_map(|name| name.strip_prefix(prefix));
    let at_end = rests.map(|other| shared_bytes(rest.chars().rev(), other.chars().rev())).min().unwrap_or(0);
    (prefix, rest.split_at(rest.len() - at_end).1)
}

fn shared_bytes(one: impl Iterator<Item = char>, other: impl Iterator<Item = char>) -> usize {
    one.zip(other).take_while(|(one, other)| one == other).map(|(one, _)| one.len_utf8()).sum()
}

/// What a name has between `prefix` and `suffix`, with as much of its beginning and its end as then fits.
fn between(name: &str, prefix: &str, suffix: &str, width: usize) -> String {
    let inside = |before: &str, after: &str| name.strip_prefix(before)?.strip_suffix(after);
    let room = width.saturating_sub(2); // for two marks
    let room_inside = room.saturating_sub(width / 5);
    // `…10002…` is easier to recognise than `…2…`.
    let words = inside(
        prefix.trim_end_matches(char::is_alphanumeric),
        suffix.trim_start_matches(char::is_alphanumeric),
    );
    let own = words.filter(|words| words.width() <= room_inside).or_else(|| inside(prefix, suffix));
    let own = without_middle(own.unwrap_or(name), room_inside);
    let left = room.saturating_sub(own.width());
    let head = start(prefix, left.div_ceil(2).max(width / 5));
    format!("{head}…{own}…{}", end(suffix, left.saturating_sub(head.width())))
}

fn without_middle(text: &str, width: usize) -> String {
    if text.width() <= width {
        return text.to_owned();
    }
    let end = end(text, width / 2);
    format!("{}…{end}", start(text, width.saturating_sub(end.width() + 1)))
}

fn start(text: &str, width: usize) -> String {
    fitting(text.chars(), width)
}

fn end(text: &str, width: usize) -> String {
    fitting(text.chars().rev(), width).chars().rev().collect()
}

fn fitting(characters: impl Iterator<Item = char>, width: usize) -> String {
    let mut used = 0;
    let fitting = characters.take_while(|character| {
        used += character.width().unwrap_or(0);
        used <= width
    });
    fitting.collect()
}

/// The last resort, for names that differ in too many places.
fn with_number(short: &str, number: usize, width: usize) -> String {
    let mark = format!("…#{number}");
    start(short, width.saturating_sub(mark.width())) + &mark
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use unicode_width::UnicodeWidthStr as _;

    use super::distinct;

    #[test]
    fn a_difference_in_the_middle_is_shown() {
        let names =
            ["3f2b8c1e", "a90d44e7", "3f2b8c1e"].map(|id| format!("lock:{{tenant:{id}}}:invoice:2026-12"));
        assert_eq!(
            distinct(&names, 20),
            ["lock:…3f2b8c1e…26-12", "lock:…a90d44e7…26-12", "lock:…3f2b8c1e…26-12"]
        );
    }

    #[test]
    fn different_names_never_look_alike() {
        let mut names = vec!["aaa…aaa".to_owned()];
        for filler in ["a", "宽"] {
            names.extend((0..60).map(|at| format!("{}b{}", filler.repeat(at), filler.repeat(60 - at))));
            names.extend((1..60).map(|length| filler.repeat(length)));
        }
        for width in [7, 8, 26, 61] {
            let short = distinct(&names, width);
            assert_eq!(BTreeSet::from_iter(&short).len(), names.len(), "{short:?}");
            assert!(short.iter().all(|name| name.width() <= width), "{short:?}");
        }
    }
}

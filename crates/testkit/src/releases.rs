//! Reads the list of releases.

const LIST: &str = include_str!("../../../tests/released/releases.txt");

/// The commits of all releases, oldest first.
pub fn releases() -> impl Iterator<Item = &'static str> {
    LIST.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_whitespace().nth(1))
}

/// The commit of the most recent release.
pub fn previous_release() -> &'static str {
    releases().last().expect("a release")
}

//! Reads the list of releases.

const LIST: &str = include_str!("../../../tests/released/releases.txt");

/// The commit of the most recent release.
pub fn previous_release() -> &'static str {
    LIST.split_whitespace().last().expect("a release")
}

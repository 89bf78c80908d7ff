//! How long the tests run whose length is a choice.

/// Chooses a value by `LOCKFENCE_LENGTH`, which is unset in `make test`, `long` in `make test-long`, and `full` in the release checks.
pub fn by_length<T>(quick: T, long: T, full: T) -> T {
    match std::env::var("LOCKFENCE_LENGTH").ok().as_deref() {
        None => quick,
        Some("long") => long,
        Some("full") => full,
        Some(other) => panic!("LOCKFENCE_LENGTH must be long or full, not {other:?}"),
    }
}

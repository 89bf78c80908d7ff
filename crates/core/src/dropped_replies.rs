//! The versions of Valkey whose I/O threads can drop replies. The module and `doctor` must agree on them.

/// The first version with all fixes, if `version` can drop replies on this processor.
///
/// `processor` is a name such as `x86_64`, on which Rust and `uname -m` agree.
#[must_use]
pub fn fixed_in(version: [u32; 3], processor: &str) -> Option<&'static str> {
    // Others, such as aarch64, can show one thread's stores to another thread out of order.
    let keeps_order = processor == "x86_64";
    match version {
        // valkey#4060
        [9, 0, 0..5] => Some("9.0.5"),
        [9, 1, 0] if keeps_order => Some("9.1.1"),
        // valkey#5669. Valkey 9.0 never lost the memory barrier that this fix restores.
        [9, 1, 0..5] if !keeps_order => Some("9.1.5"),
        [9, 2, 0..2] if !keeps_order => Some("9.2.2"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::fixed_in;

    #[test]
    fn each_processor_has_its_versions() {
        for (version, on_amd64, on_arm64) in [
            ([8, 1, 4], None, None),
            ([9, 0, 0], Some("9.0.5"), Some("9.0.5")),
            ([9, 0, 4], Some("9.0.5"), Some("9.0.5")),
            ([9, 0, 5], None, None),
            ([9, 0, 10], None, None),
            ([9, 1, 0], Some("9.1.1"), Some("9.1.5")),
            ([9, 1, 1], None, Some("9.1.5")),
            ([9, 1, 4], None, Some("9.1.5")),
            ([9, 1, 5], None, None),
            ([9, 2, 0], None, Some("9.2.2")),
            ([9, 2, 1], None, Some("9.2.2")),
            ([9, 2, 2], None, None),
            ([9, 3, 0], None, None),
            ([10, 0, 0], None, None),
        ] {
            assert_eq!(fixed_in(version, "x86_64"), on_amd64, "{version:?}");
            assert_eq!(fixed_in(version, "aarch64"), on_arm64, "{version:?}");
        }
    }
}

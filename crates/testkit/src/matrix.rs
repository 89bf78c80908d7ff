//! Chooses the servers that a test runs on. A test always runs on at least one.

use std::env;

use crate::ServerKind;

/// Runs `body` on each server that `LOCKFENCE_SERVERS` chooses. [`server_tests!`](crate::server_tests) calls this.
pub fn on_each_server(body: impl Fn(ServerKind)) {
    on_servers_with(|_| true, body);
}

/// Runs `body` on each chosen server that has a feature. If none has it, the newest servers stand in, so such a test
/// belongs to `make test-all`.
pub fn on_servers_with(feature: impl Fn(ServerKind) -> bool, body: impl Fn(ServerKind)) {
    let mut kinds = choose(&env::var("LOCKFENCE_SERVERS").unwrap_or_default());
    kinds.retain(|kind| feature(*kind));
    if kinds.is_empty() {
        kinds.extend(ServerKind::NEWEST.into_iter().filter(|kind| feature(*kind)));
    }
    assert!(!kinds.is_empty(), "no server has the feature that this test needs");
    for kind in kinds {
        eprintln!("on {kind}, version {}", kind.version()); // shown when the test fails
        body(kind);
    }
}

fn choose(names: &str) -> Vec<ServerKind> {
    let group = |name: &str| match name.trim() {
        "" => vec![ServerKind::System],
        "newest" => ServerKind::NEWEST.to_vec(),
        "older" => ServerKind::OLDER.to_vec(),
        "all" => ServerKind::ALL.to_vec(),
        name => match ServerKind::ALL.into_iter().find(|kind| kind.name() == name) {
            Some(kind) => vec![kind],
            None => panic!(
                "LOCKFENCE_SERVERS names {name:?}; there are newest, older, all, {}",
                ServerKind::ALL.map(ServerKind::name).join(", ")
            ),
        },
    };
    names.split(',').flat_map(group).collect()
}

/// Makes each `fn name(kind: ServerKind)` a test that runs on all servers that `LOCKFENCE_SERVERS` chooses.
#[macro_export]
macro_rules! server_tests {
    ($($(#[$attribute:meta])* fn $name:ident($kind:ident: $type:ty) $body:block)+) => {$(
        $(#[$attribute])*
        #[test]
        fn $name() {
            fn body($kind: $type) $body
            $crate::on_each_server(body);
        }
    )+};
}

#[cfg(test)]
mod tests {
    use super::{choose, on_servers_with};
    use crate::ServerKind::{Redis72, Redis88, System, Valkey91};

    #[test]
    fn names_and_groups_choose_servers() {
        assert_eq!(choose(""), [System]);
        assert_eq!(choose("redis-7.2, newest"), [Redis72, Redis88, Valkey91]);
    }

    #[test]
    #[should_panic(expected = "names \"valkey-8.1\"")]
    fn an_unknown_server_fails_the_test() {
        choose("valkey-8.1");
    }

    #[test]
    #[should_panic(expected = "no server has the feature")]
    fn a_test_that_runs_nowhere_fails() {
        on_servers_with(|_| false, |_| ());
    }
}

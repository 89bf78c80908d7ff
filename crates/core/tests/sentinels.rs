//! How a server finds its sentinels, and when they are witnesses.

use lockfence_core::clock::Instant;
use lockfence_core::limits::{SENTINEL_LIST_MS, SENTINEL_SEARCH_IDS, SENTINEL_SEARCH_OLD_IDS};
use lockfence_core::replicas::{Connection, Deployment, Sentinels};

/// Searches and lists a server's clients. Each sentinel is a name, a client ID and its idle time.
fn list(sentinels: &mut Sentinels, highest_id: u64, connected: &[(&str, u64, u64)]) {
    let mut ids: Vec<u64> = sentinels.search(highest_id, 3).collect();
    assert!(ids.len() as u64 <= SENTINEL_SEARCH_IDS + SENTINEL_SEARCH_OLD_IDS);
    ids.extend(sentinels.ids());
    let listed = connected.iter().filter(|(_, id, _)| ids.contains(id));
    let lines = listed
        .map(|(name, id, idle)| format!("id={id} fd=8 name=sentinel-{name}-cmd age=9 idle={idle} flags=N"));
    sentinels.observe(lines.filter_map(|line| Connection::parse(&line)), Instant::default());
}

#[test]
fn witnesses_are_half_of_the_sentinels_that_keep_their_connections_busy() {
    let mut sentinels = Sentinels::new(Some(Deployment { sentinels: 1, replicas: 1 }));
    for (connected, has_witnesses) in [
        (&[("a", 1, 0), ("b", 2, 0), ("c", 3, 0)][..], false),
        (&[("a", 1, 0), ("b", 2, 0), ("c", 3, 0)], true),
        (&[("a", 1, 0), ("b", 2, 2), ("c", 3, 3)], true),
        (&[("a", 1, 0), ("b", 2, 3), ("c", 3, 4)], false),
        (&[("a", 1, 0), ("b", 2, 0)], false),
        (&[("a", 1, 0), ("b", 2, 0)], true),
        (&[("a", 1, 0), ("b", 4, 0)], false),
        (&[("a", 1, 0), ("a", 5, 0)], false),
    ] {
        list(&mut sentinels, 10, connected);
        assert_eq!(sentinels.has_witnesses(), has_witnesses, "{connected:?}");
    }
    assert_eq!(sentinels.deployment(), Some(Deployment { sentinels: 3, replicas: 1 }));
}

#[test]
fn sentinels_are_found_among_many_clients_and_one_is_not_taken_for_all() {
    const MANY: u64 = 10 * SENTINEL_SEARCH_IDS;
    let mut sentinels = Sentinels::new(Some(Deployment { sentinels: 1, replicas: 1 }));
    let connected = [("a", MANY - 1, 0), ("b", MANY / 2, 0), ("c", MANY / 2 + 1, 0)];
    for round in 0..12 {
        list(&mut sentinels, MANY, &connected);
        assert_eq!(sentinels.has_witnesses(), round > 6, "round {round}");
    }
}

#[test]
fn subscribers_that_a_whole_search_has_not_found_are_not_taken_for_sentinels() {
    let mut sentinels = Sentinels::new(Some(Deployment { sentinels: 1, replicas: 1 }));
    for _ in 0..2 {
        list(&mut sentinels, 10, &[("a", 1, 0)]);
    }
    assert!(sentinels.has_witnesses());
}

#[test]
fn a_file_that_counts_no_sentinels_does_not_replace_a_witness() {
    let mut sentinels = Sentinels::new(Some(Deployment { sentinels: 0, replicas: 1 }));
    list(&mut sentinels, 10, &[]);
    assert!(!sentinels.has_witnesses());
}

#[test]
fn each_new_client_is_searched_twice_and_old_ones_only_while_a_sentinel_is_not_in_contact() {
    let mut sentinels = Sentinels::new(None);
    for highest_id in [10, 20] {
        list(&mut sentinels, highest_id, &[("a", 1, 0), ("b", 2, 0), ("c", 3, 0)]);
    }
    assert!(sentinels.search(30, 3).eq(10..30));
    assert!(sentinels.search(40, 4).eq((20..40).chain(0..20)));
}

#[test]
fn the_search_of_old_clients_takes_what_new_ones_leave_and_then_begins_again() {
    let mut sentinels = Sentinels::new(None);
    for (highest_id, new, old) in [
        (8000, 3000..8000, 0..500),
        (8000, 3000..8000, 500..1000),
        (8100, 8000..8100, 1000..5900),
        (8100, 8000..8100, 5900..8000),
        (8100, 8100..8100, 0..5000),
    ] {
        assert!(sentinels.search(highest_id, 0).eq(new.chain(old.clone())), "{old:?}");
    }
}

#[test]
fn only_a_command_connection_counts_as_a_sentinel() {
    let is_sentinel = |name| Connection::parse(&format!("id=7 name={name} idle=0")).is_some();
    assert!(is_sentinel("sentinel-1f-cmd"));
    assert!(!is_sentinel("sentinel-1f-pubsub") && !is_sentinel("worker-cmd"));
}

#[test]
fn sentinels_are_listed_at_once_and_then_at_intervals() {
    let (mut sentinels, now) = (Sentinels::new(None), Instant::default());
    assert!(sentinels.is_due(now));
    sentinels.observe([], now);
    assert!(!sentinels.is_due(now.plus_ms(SENTINEL_LIST_MS - 1)));
    assert!(sentinels.is_due(now.plus_ms(SENTINEL_LIST_MS)));
}

#[test]
fn a_watched_server_keeps_its_number_of_replicas_until_it_gets_another() {
    let mut sentinels = Sentinels::new(None);
    for (given, replicas) in [(None, 0), (Some(2), 2), (None, 2), (Some(1), 1)] {
        sentinels.note_watched(given);
        assert_eq!(sentinels.deployment(), Some(Deployment { sentinels: 1, replicas }));
    }
}

#[test]
fn the_file_of_sentinels_keeps_its_format_and_damage_does_not_end_the_wait() {
    const VERSION_1: &str = "lockfence-sentinels 1\nsentinels 5\nreplicas 1\n";
    let deployment = Deployment { sentinels: 5, replicas: 1 };
    assert_eq!(
        (deployment.encode().as_str(), Deployment::decode(VERSION_1.as_bytes())),
        (VERSION_1, deployment)
    );
    for damaged in
        [&b""[..], b"\0\xff", b"lockfence-sentinels 1\nsentinels -", b"lockfence-sentinels 2\nsentinels 1\n"]
    {
        assert_eq!(Deployment::decode(damaged), Deployment { sentinels: 3, replicas: 2 });
    }
}

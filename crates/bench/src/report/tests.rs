use std::fs;
use std::path::Path;

use super::{CHART, END, JSON, SUMMARY_PAGE, TABLES_PAGE, chart, check, fill, goals, tables, text};
use crate::results::{
    Column, Entry, Figures, Machine, Measured, OURS, Part, ROUND_TRIPS, Race, Results, Row, Score, Series,
};

fn published(file: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(file)).unwrap()
}

fn race(rates: &[(&str, &str, f64)]) -> Results {
    let entry = |&(language, library, per_second): &(&str, &str, f64)| {
        let score = Score { per_second, longest_wait_ms: per_second, least_share: 1.0, requests: Some(2.0) };
        let series = Series::of(&[score]);
        Entry {
            language: language.to_owned(),
            library: library.to_owned(),
            version: "1.0".to_owned(),
            tuning: None,
            alone: series.clone(),
            no_hold: series.clone(),
            holding: series,
        }
    };
    let race = Race {
        title: "One".to_owned(),
        server: "Redis".to_owned(),
        entries: rates.iter().map(entry).collect(),
    };
    Results(
        [(Part::Single, Measured { machine: Machine::this(), rounds: 1, figures: Figures::Race(race) })]
            .into(),
    )
}

#[test]
fn the_page_and_the_chart_show_the_published_figures() {
    let results = serde_json::from_str(&published(JSON)).unwrap();
    let remedy = "run: crates/bench/run --publish docs/performance.json";
    for file in [SUMMARY_PAGE, TABLES_PAGE] {
        assert_eq!(fill(file, published(file), &results).unwrap(), published(file), "{remedy}");
    }
    assert_eq!(chart::draw(&results), published(CHART), "{remedy}");
}

#[test]
fn the_published_figures_pass_the_check_and_their_missed_goals_are_shown() {
    let results = serde_json::from_str(&published(JSON)).unwrap();
    assert_eq!(check(&results), Ok(()));
    assert!(tables::goals(&goals::all(&results)).contains("| missed |"));
}

#[test]
fn the_check_names_what_is_slower_than_the_release() {
    let rows = vec![Row::new("fast", "/s", 92.0, 100.0), Row::new("slow", "/s", 70.0, 100.0)];
    let figures = Figures::Columns(vec![Column { title: "Go".to_owned(), rows }]);
    let results =
        Results([(Part::Released, Measured { machine: Machine::this(), rounds: 1, figures })].into());
    assert_eq!(check(&results).unwrap_err(), "beyond the limit: released: Go, slow");
    assert!(
        tables::goals(&goals::all(&results)).contains("| slow | 70/s, 0.70× | – | ≥ 0.8× | **failed** |")
    );
}

#[test]
fn the_cost_of_a_lock_is_shown_beside_that_of_the_peer() {
    let column = |unit: &str, ours, theirs| Column {
        title: unit.to_owned(),
        rows: vec![Row::new("Go", unit, ours, theirs)],
    };
    let table =
        tables::lock(&[column(ROUND_TRIPS, 2.0, 3.0), column("µs", 90.0, 60.0), column("/s", 7.0, 10.0)])
            .unwrap();
    assert!(table.ends_with("| Go | 2.0 vs. 3.0 | 90 vs. 60 µs, 1.50× | 0.70× |\n"), "{table}");
}

#[test]
fn a_peer_with_only_one_feature_keeps_its_place_in_the_table() {
    let column = |libraries: &[&str]| {
        let rows = libraries.iter().map(|&library| Row::new(library, "ms", 40.0, 20.0)).collect();
        Column { title: String::new(), rows }
    };
    let table = tables::round_trips(&[column(&["a", "c"]), column(&["a", "b"])]).unwrap();
    assert!(table.ends_with("| a | 2.0 | 2.0 |\n| b | – | 2.0 |\n| c | 2.0 | – |\n"), "{table}");
}

#[test]
fn a_goal_is_judged_by_the_fastest_peer_in_the_same_language() {
    let results =
        race(&[("Python", OURS, 96.0), ("Python", "a", 50.0), ("Python", "b", 100.0), ("Go", "c", 900.0)]);
    let table = tables::goals(&goals::all(&results));
    assert!(table.contains("| alone, to the fastest peer | 96/s, 0.96× | ≥ 1× | – | missed |"), "{table}");
    assert!(table.contains("| holding, to the fastest peer | 96/s, 0.96× | ≥ 0.95× | – | ok |"), "{table}");
    assert!(
        table.contains("| longest wait, to the fairest peer | 96 ms, 1.92× | ≤ 1× | – | missed |"),
        "{table}"
    );
}

#[test]
fn go_has_its_goal_beside_redsync_but_the_page_shows_the_fastest_peer() {
    let results = race(&[
        ("Go", OURS, 100.0),
        ("Go", "redsync", 100.0),
        ("Go", "redislock", 200.0),
        ("Go", "etcd", 10.0),
    ]);
    assert!(!goals::all(&results).iter().any(goals::Judged::misses_goal));
    let page = fill(TABLES_PAGE, published(TABLES_PAGE), &results).unwrap();
    assert!(page.contains("| longest wait | 1.00× |\n| rate alone | 0.50× |"), "{page}");
}

#[test]
fn each_java_driver_has_its_goals_and_the_chart_shows_the_first() {
    let results = race(&[
        ("Java", "lockfence-lettuce", 200.0),
        ("Java", "lockfence-jedis", 150.0),
        ("Java", "redisson", 100.0),
    ]);
    let table = tables::goals(&goals::all(&results));
    assert!(
        table.contains("| Java, lettuce | alone, to redisson | 200/s, 2.00× | ≥ 2× | – | ok |"),
        "{table}"
    );
    assert!(
        table.contains("| Java, jedis | no hold, to redisson | 150/s, 1.50× | ≥ 2× | – | missed |"),
        "{table}"
    );
    let chart = chart::draw(&results);
    assert!(chart.contains("lettuce") && !chart.contains("jedis"), "{chart}");
}

#[test]
fn a_page_that_lacks_a_mark_is_refused() {
    let page = published(TABLES_PAGE).replacen(END, "", 1);
    assert!(fill(TABLES_PAGE, page, &Results::default()).unwrap_err().contains(END));
}

#[test]
fn bars_are_proportional_and_names_stay_text() {
    let chart =
        chart::draw(&race(&[("Python", OURS, 50.0), ("Python", "<&", 170.0), ("Python", "b", 900.0)]));
    let first_bar =
        |class| chart.lines().find(|line| line.starts_with(&format!("<rect class='{class}'"))).unwrap();
    assert!(first_bar("ours").contains("width='50'") && first_bar("peer").contains("width='170'"), "{chart}");
    assert!(chart.contains(">&lt;&amp; 1.0<"), "{chart}");
}

#[test]
fn numbers_have_three_significant_digits() {
    let shown = [0.0, 2.04, 17.6, 225.0, 999.7, 23_456.0, 456_789.0, 1_234_567.0].map(text::number);
    assert_eq!(shown, ["0.0", "2.0", "18", "225", "1,000", "23,500", "457,000", "1,230,000"]);
}

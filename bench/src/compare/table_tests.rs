//! Tests for the calculations in the tables.

use std::collections::BTreeMap;

use super::*;
use crate::compare::suite;
use crate::load::LatencyPercentiles;
use crate::stream::PerformanceGoal;

fn load_sample(system: &str, round: u64, throughput: f64, cpu: f64) -> LoadSample {
    let report = LoadReport {
        workload: "put".into(),
        clients: 64,
        connections: 8,
        rate: None,
        seconds: 2.0,
        operations: 100,
        calls: 100,
        throughput,
        latency_us: LatencyPercentiles {
            p50: 500.0,
            p99: 2000.0,
            p999: 3000.0,
            ..LatencyPercentiles::default()
        },
        client_cpu_us: 2.0,
        server_cpu_us: Some(cpu),
        foreign_cpu: Some(0.25),
        failures: round,
        failure_texts: BTreeMap::new(),
    };
    let memory = MemoryUsage { rss_kib: 2048, peak_kib: 4096, anon_kib: 1024, file_kib: 1024 };
    LoadSample {
        medium: "tmpfs".into(),
        point: "put, 64 clients".into(),
        system: system.into(),
        round,
        report,
        memory,
        elections: 0,
    }
}

fn results_from_samples(samples: Vec<LoadSample>) -> ComparisonResults {
    let machine =
        MachineInfo { cores: 2, processor: "p".into(), memory_mib: 1, kernel: "k".into(), disk: "d".into() };
    ComparisonResults {
        date: "2026-01-01".into(),
        profile: "quick".into(),
        suite: None,
        machine,
        systems: vec![("kvorum".into(), "1".into()), ("etcd34".into(), "2".into())],
        members: 1,
        rounds: 3,
        seconds: 2.0,
        samples,
        phases: Vec::new(),
        flows: Vec::new(),
        broken: Vec::new(),
    }
}

fn assert_close(found: f64, expect: f64) {
    assert!((found - expect).abs() < 1e-9, "{found} is not {expect}");
}

#[test]
fn median_handles_empty_odd_and_even_counts() {
    assert_close(median(&[]), 0.0);
    assert_close(median(&[3.0, 1.0, 2.0]), 2.0);
    assert_close(median(&[4.0, 1.0, 2.0, 3.0]), 2.5);
}

#[test]
fn spread_shows_median_lowest_and_highest() {
    assert_eq!(format_median_and_range(&[120.0, 9.5, 49.0]), "49.0 (9.50–120)");
    assert_eq!(format_median_and_range(&[49.0]), "49.0");
    assert_eq!(format_median_and_range(&[]), "-");
}

#[test]
fn ratio_is_undefined_for_zero_or_nan() {
    assert_eq!(ratio(30.0, 10.0), Some(3.0));
    assert_eq!(ratio(30.0, 0.0), None);
    assert_eq!(ratio(f64::NAN, 1.0), None);
    assert_eq!(format_ratio(1.0, 4.0), "0.25x");
    assert_eq!(format_ratio(1.0, 0.0), "-");
}

#[test]
fn row_has_column_medians_and_sum_of_failures() {
    let samples =
        [load_sample("a", 1, 10.0, 9.0), load_sample("a", 2, 30.0, 7.0), load_sample("a", 3, 20.0, 8.0)];
    let row = MedianRow::from_samples(&samples.iter().collect::<Vec<_>>());
    assert_eq!((row.throughput, row.cpu_us, row.rss_mib, row.failures), (20.0, 8.0, 2.0, 6));
}

#[test]
fn report_has_aligned_rows_and_ratios() {
    let text = results_from_samples(vec![
        load_sample("etcd34", 0, 10_000.0, 50.0),
        load_sample("kvorum", 0, 30_000.0, 12.5),
    ])
    .to_markdown(suite::render_tables);
    let rows: Vec<&str> = text.lines().filter(|line| line.starts_with('|')).skip(2).collect();
    let expect = [
        "| put, 64 clients | kvorum          | 30000 |   0.50 |   2.00 |     3.00 |             12.5 |    2.00 |  1.00 |  4.00 |      2.00 |    25% |      0 |",
        "| put, 64 clients | etcd34          | 10000 |   0.50 |   2.00 |     3.00 |             50.0 |    2.00 |  1.00 |  4.00 |      2.00 |    25% |      0 |",
        "|                 | kvorum / etcd34 | 3.00x |  1.00x |  1.00x |    1.00x |            0.25x |   1.00x | 1.00x | 1.00x |           |        |        |",
    ];
    assert_eq!(rows, expect);
}

fn scenario_run(system: &str, events: f64, bytes: f64) -> ScenarioRun {
    ScenarioRun {
        notes: Vec::new(),
        medium: "tmpfs".into(),
        scenario: "watch-one".into(),
        title: "many watches".into(),
        system: system.into(),
        round: 1,
        figures: vec![
            Measurement::new("events per CPU s", events, PerformanceGoal::Times(3.0)),
            Measurement::new("bytes", bytes, PerformanceGoal::Part(2.0)),
            Measurement::new("seconds", 1.0, PerformanceGoal::Less),
        ],
    }
}

#[test]
fn scenario_table_shows_goals_beside_results() {
    let mut results = results_from_samples(Vec::new());
    results.flows = vec![scenario_run("etcd34", 100.0, 300.0), scenario_run("kvorum", 250.0, 150.0)];
    let text = results.to_markdown(suite::render_tables);
    let rows: Vec<&str> = text.lines().filter(|line| line.starts_with('|')).skip(2).collect();
    let expect = [
        "| many watches | events per CPU s |   250 |   100 | 2.50x | >= 3x  |      no |",
        "|              | bytes            |   150 |   300 | 0.50x | <= 1/2 |     yes |",
        "|              | seconds          |  1.00 |  1.00 | 1.00x |        |         |",
    ];
    let squeezed = |line: &&str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    assert_eq!(
        rows.iter().map(squeezed).collect::<Vec<_>>(),
        expect.iter().map(squeezed).collect::<Vec<_>>()
    );
}

#[test]
fn empty_results_render_no_table() {
    assert!(!results_from_samples(Vec::new()).to_markdown(suite::render_tables).contains('|'));
}

//! Runs every input in `corpus/`, truncated versions of it, and versions with one changed byte. Inputs that caused an
//! error are kept there under a descriptive name.

use std::fs;
use std::panic::{self, AssertUnwindSafe};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

use fuzz::{TARGETS, Target};

/// The corpus is part of the repository, so it must stay small.
const CORPUS_BYTES_MAX: u64 = 500_000;
/// Number of truncated versions of each input, and of versions with a changed byte.
const VARIANTS: usize = 8;

/// The runtime catches panics of its tasks, so a panic hook counts them.
static PANICS: AtomicUsize = AtomicUsize::new(0);
/// Memory is measured for the whole process, which `cargo test` shares between tests.
static ALONE: Mutex<()> = Mutex::new(());

fn corpus_dir() -> PathBuf {
    // Read when the test runs, because checkouts share their test programs.
    Path::new(&std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo runs the tests")).join("corpus")
}

fn corpus_inputs(target: &Target) -> Vec<(PathBuf, Vec<u8>)> {
    let dir = corpus_dir().join(target.name);
    let listed = fs::read_dir(&dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    let mut inputs: Vec<_> = listed
        .map(|entry| entry.expect("it is listed").path())
        .map(|path| (path.clone(), fs::read(path).expect("it is a file")))
        .collect();
    inputs.sort();
    inputs
}

/// The input, some truncated versions of it, and some versions with one changed byte.
fn mutated_inputs(input: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let step = input.len().div_ceil(VARIANTS).max(1);
    let places = (0..input.len()).step_by(step);
    let beginnings = places.clone().map(|end| input[..end].to_vec());
    let changed = places.map(|at| {
        let mut changed = input.to_vec();
        changed[at] ^= 1 << (at % 8);
        changed
    });
    std::iter::once(input.to_vec()).chain(beginnings).chain(changed)
}

#[test]
fn fuzz_corpus_causes_no_panic() {
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    check_failures_are_detected();
    check_unscraped_metrics_do_not_leak();
    let before = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        PANICS.fetch_add(1, Ordering::Relaxed);
        before(panic);
    }));
    let mut failed = Vec::new();
    for target in TARGETS {
        target.warm_up();
        for (path, input) in corpus_inputs(target) {
            for variant in mutated_inputs(&input) {
                let panics = PANICS.load(Ordering::Relaxed);
                let passed = panic::catch_unwind(AssertUnwindSafe(|| target.run(&variant))).is_ok();
                if !passed || PANICS.load(Ordering::Relaxed) != panics {
                    failed.push(format!("{}: {}", path.display(), variant.escape_ascii()));
                    break;
                }
            }
        }
    }
    assert!(failed.is_empty(), "{} inputs failed:\n{}", failed.len(), failed.join("\n"));
}

#[test]
fn corpus_is_small_and_has_a_dir_for_each_target() {
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let mut bytes = 0;
    for target in TARGETS {
        let inputs = corpus_inputs(target);
        assert!(inputs.len() >= 5, "{} has {} inputs", target.name, inputs.len());
        bytes += inputs.iter().map(|(_, input)| input.len() as u64).sum::<u64>();
    }
    assert!(bytes <= CORPUS_BYTES_MAX, "the corpus has {bytes} bytes");
    let dirs = fs::read_dir(corpus_dir()).expect("it is there").count();
    assert_eq!(dirs, TARGETS.len(), "the number of directories differs from the number of targets");
}

/// Found by `basic`: each rejected v2 request looked up its counter, whose help text used memory until the metrics
/// were read. This is not a separate test for the same reason as the next function.
fn check_unscraped_metrics_do_not_leak() {
    let count = |_: &[u8]| {
        let registry = telemetry::Registry::new();
        for _ in 0..10_000 {
            registry.counter("refusals_total", "Refused.", &[("code", "400")]).increment(1);
            registry.gauge("level", "Is so high.", &[]).set(1.0);
        }
    };
    Target::new("metrics", 32 << 10, count).run(b"");
}

/// Not a separate test, because memory and panics are counted for the whole process.
fn check_failures_are_detected() {
    let target = |decode| Target::new("test", 1 << 20, decode);
    target(|_| drop(std::hint::black_box(vec![1_u8; 2_000_000]))).run(b"");
    let greedy = target(|_| drop(std::hint::black_box(vec![1_u8; 2_100_000])));
    assert!(panic::catch_unwind(|| greedy.run(b"")).is_err(), "too much memory is not detected");
    let wrong = target(|_| panic!("on purpose"));
    assert!(panic::catch_unwind(|| wrong.run(b"")).is_err(), "a panic is not detected");
    target(|_| ()).run(b"");
    assert!(Target::by_name("frames").is_some() && Target::by_name("nothing").is_none());
}

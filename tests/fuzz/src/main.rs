//! The program of `make fuzz`: runs libFuzzer with the target named by `KVORUM_FUZZ`.
#![no_main]

use std::sync::LazyLock;

use fuzz::{TARGETS, Target};

static TARGET: LazyLock<&'static Target> = LazyLock::new(|| {
    let name = std::env::var("KVORUM_FUZZ").unwrap_or_default();
    let target = Target::by_name(&name).unwrap_or_else(|| {
        let names: Vec<_> = TARGETS.iter().map(|target| target.name).collect();
        panic!("KVORUM_FUZZ={name:?} is not a target; use one of {}", names.join(", "))
    });
    target.warm_up();
    target
});

libfuzzer_sys::fuzz_target!(|input: &[u8]| TARGET.run(input));

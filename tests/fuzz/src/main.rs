//! Gives libFuzzer's inputs to the target that `SKEP_FUZZ` names. `tests/scripts/fuzz` runs it.
#![no_main]

use std::path::Path;
use std::sync::LazyLock;

use skep_fuzz::{TARGETS, Target};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("SKEP_FUZZ").unwrap_or_default();
    TARGETS.iter().find(|target| target.name == name).unwrap_or_else(|| {
        TARGETS.iter().for_each(|target| println!("{}", target.name));
        std::process::exit(i32::from(!name.is_empty()))
    })
});

/// Adds the target's seeds to the folder that `SKEP_FUZZ_CORPUS` names.
fn write_seeds(target: &Target) {
    let Some(corpus) = std::env::var_os("SKEP_FUZZ_CORPUS") else { return };
    for (number, seed) in (target.seeds)().iter().enumerate() {
        std::fs::write(Path::new(&corpus).join(format!("seed-{number}")), seed).expect("the corpus can be written");
    }
}

libfuzzer_sys::fuzz_target!(init: write_seeds(&TARGET), |input: &[u8]| (TARGET.check)(input));

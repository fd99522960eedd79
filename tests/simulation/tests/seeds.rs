//! A few seeds, for about a minute. `tests/scripts/simulate` runs many.

use std::process::{Command, Output};

fn simulate(arguments: &[&str]) -> Output {
    let output = Command::new(env!("CARGO_BIN_EXE_simulate")).args(arguments).output().expect("it starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    output
}

#[test]
fn the_invariants_hold() {
    simulate(&["2", "2", "--jobs=1", "--shrink=0"]);
}

#[test]
fn a_seed_has_one_trace() {
    let [first, second] = [(); 2].map(|()| String::from_utf8(simulate(&["1", "--log"]).stderr).expect("it is text"));
    assert!(first.contains("converged"), "{first}");
    assert_eq!(first.lines().zip(second.lines()).find(|(one, other)| one != other), None);
    assert_eq!(first.len(), second.len());
}

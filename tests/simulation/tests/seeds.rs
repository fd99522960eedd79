//! A few seeds, for about a minute. `tests/scripts/simulate` runs many.

use std::process::{Command, Output};

fn simulate(arguments: &[&str]) -> Output {
    let output = Command::new(env!("CARGO_BIN_EXE_simulate")).args(arguments).output().expect("it starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    output
}

#[test]
fn the_invariants_hold() {
    simulate(&["2", "--shrink=0"]);
}

#[test]
fn the_invariants_hold_for_another_seed() {
    simulate(&["3", "--shrink=0"]);
}

#[test]
fn a_seed_has_one_trace() {
    let runs = [(); 2].map(|()| std::thread::spawn(|| simulate(&["1", "--log"]).stderr));
    let [first, second] = runs.map(|run| String::from_utf8(run.join().expect("it passes")).expect("it is text"));
    assert!(first.contains("converged"), "{first}");
    assert_eq!(first.lines().zip(second.lines()).find(|(one, other)| one != other), None);
    assert_eq!(first.len(), second.len());
}

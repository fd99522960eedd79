//! Generated weeks: a project and thirty steps from a seed, played as a scenario and judged after each step.
//!
//! | file | job |
//! |---|---|
//! | `week` | what a week consists of, how it is drawn, and its shorter variants |
//! | `project` | the user's files |
//! | `player` | turns the steps into the lines of a scenario, and plays them |
//! | `observation` | what containers have, what volumes hold and who can reach what |
//! | `judge` | the rules. It shares no code with the product's guards |
//!
//! A week ends at its first fault. The report has one shortened week for each kind of fault, as a scenario file.

mod judge;
mod observation;
mod player;
mod project;
mod week;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use parking_lot::Mutex;

use self::player::Failure;
use self::week::Week;

/// Plays the weeks, and prints the report. Returns whether all have passed.
pub fn run(seeds: RangeInclusive<u64>) -> anyhow::Result<bool> {
    let seeds: Vec<u64> = seeds.collect();
    let by_kind = Mutex::new(BTreeMap::<String, Vec<u64>>::new());
    let errors = crate::in_parallel(&seeds, |seed| {
        if let Some(failure) = player::play(&Week::draw(*seed))? {
            by_kind.lock().entry(failure.kind).or_default().push(*seed);
        }
        Ok(())
    });
    if let Some((seed, error)) = errors.into_iter().next() {
        return Err(error.context(format!("the week {seed} cannot be played")));
    }
    let mut by_kind = by_kind.into_inner();
    for (kind, seeds) in &mut by_kind {
        seeds.sort_unstable();
        let Failure { detail, script, .. } = shorten(Week::draw(seeds[0]), kind)?;
        println!("# {kind}: {detail}\n# Seeds: {seeds:?}\n\n{script}");
    }
    let failed: usize = by_kind.values().map(Vec::len).sum();
    println!("{} weeks, {failed} failed, with {} kinds of fault", seeds.len(), by_kind.len());
    Ok(failed == 0)
}

/// Leaves out all that the week does not need for a fault of this kind.
fn shorten(mut week: Week, kind: &str) -> anyhow::Result<Failure> {
    let mut failure = player::play(&week)?.ok_or_else(|| anyhow::anyhow!("a week has not failed again: {kind}"))?;
    week.actions.truncate(failure.action + 1);
    let mut next = 0;
    while let Some(shorter) = week.simplifications().into_iter().nth(next) {
        match player::play(&shorter)? {
            Some(same) if same.kind == kind => {
                week = shorter;
                week.actions.truncate(same.action + 1);
                failure = same;
            }
            Some(_) | None => next += 1,
        }
    }
    Ok(failure)
}

#[cfg(test)]
mod tests {
    use super::week::{Action, Apply, Edit, Habits, Way};
    use super::*;

    fn apply(edits: &[Edit]) -> Action {
        Action::Apply(Apply { edits: edits.to_vec(), way: Way::Usual, is_broken: false, is_forced: false })
    }

    fn kind_of_fault(habits: Habits, actions: &[Action]) -> Option<String> {
        let week = Week { habits, consents: true, actions: actions.to_vec() };
        player::play(&week).unwrap().map(|failure| failure.kind)
    }

    #[test]
    fn ordinary_work_has_no_fault() {
        let habits = Habits { has_shell_secret: true, has_env_file: true, has_worker: true, ..Habits::default() };
        let actions = [
            apply(&[]),
            Action::SetKey { is_bad: false },
            Action::BackUp,
            apply(&[Edit::NewVersion, Edit::ToggleGuard, Edit::ToggleMailer]),
            apply(&[Edit::RenameVolume]),
            Action::PowerCut { node: 1 },
            Action::Down { volumes: true },
            apply(&[Edit::ChangeHost]),
        ];
        assert_eq!(kind_of_fault(habits, &actions), None);
    }

    #[test]
    fn the_first_seeds_have_no_fault() {
        assert!(run(1..=6).unwrap());
    }

    #[test]
    fn a_seed_always_means_the_same_week() {
        assert_eq!(Week::draw(7), Week::draw(7));
        assert_ne!(Week::draw(7), Week::draw(8));
    }
}

//! Generated teams: one project in several environments, with each shared thing in one of Compose's spellings.
//!
//! | file | job |
//! |---|---|
//! | `project` | the spellings, and the files that they make |
//! | `judge` | what the containers of each stack have, and what no two stacks may share |
//!
//! Nobody consents to a loss here, so each apply must either keep the environments apart or change nothing.

mod judge;
mod project;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use self::judge::{Fault, Holdings};
use self::project::Project;
use crate::script::{Script, Step};
use crate::shell::{self, DEVELOPER, PROJECT, Shell};

const STEPS: usize = 5;
/// The flags of production and of the other environments.
const ENVIRONMENTS: [&str; 5] = ["", "", " -e staging", " -e qa", " -e pr-1"];

const DEVELOPERS_COMMANDS: [&str; 6] = [
    "skep apply -q",
    "skep apply -q",
    "skep apply -q",
    "skep env set WHO=production",
    "skep env set VALUES=db.env",
    "skep stack rollback -q",
];

#[derive(Debug, Clone, PartialEq, Eq)]
struct Team {
    project: Project,
    commands: Vec<String>,
}

/// Plays the seeds, and prints one shortened scenario for each kind of fault. Returns whether all have passed.
pub fn run(seeds: RangeInclusive<u64>) -> anyhow::Result<bool> {
    let seeds: Vec<u64> = seeds.collect();
    let by_kind = Mutex::new(BTreeMap::<&str, Vec<u64>>::new());
    let errors = crate::in_parallel(&seeds, |seed| {
        if let Some((fault, _)) = Team::draw(*seed).play()? {
            by_kind.lock().entry(fault.kind).or_default().push(*seed);
        }
        Ok(())
    });
    if let Some((seed, error)) = errors.into_iter().next() {
        return Err(error.context(format!("the team {seed} cannot be played")));
    }
    let by_kind = by_kind.into_inner();
    for (kind, seeds) in &by_kind {
        if let Some((fault, script)) = Team::draw(seeds[0]).shortened(kind)?.play()? {
            println!("# {kind}: {}\n# Seeds: {seeds:?}\n\n{script}", fault.detail);
        }
    }
    let failed: usize = by_kind.values().map(Vec::len).sum();
    println!("{} teams, {failed} failed, with {} kinds of fault", seeds.len(), by_kind.len());
    Ok(failed == 0)
}

impl Team {
    fn draw(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let project = Project::draw(&mut rng);
        let mut commands = Vec::new();
        for _ in 0..STEPS {
            let flag = ENVIRONMENTS.choose(&mut rng).copied().unwrap_or_default();
            if project.has_developer && (!flag.is_empty() || rng.random_ratio(1, 4)) {
                let command = DEVELOPERS_COMMANDS.choose(&mut rng).copied().unwrap_or_default();
                commands.push(format!("{DEVELOPER}={PROJECT}-* {command}{flag}"));
            } else {
                commands.push(format!("skep apply -q{flag}"));
            }
        }
        if project.has_developer {
            for command in ["skep apply -q", "skep env set POWER=SYS_ADMIN"] {
                commands.push(format!("{DEVELOPER}={PROJECT}-* {command} -e staging"));
            }
        }
        commands.push("skep down --volumes -e staging".to_owned());
        Self { project, commands }
    }

    /// The first fault, with all steps up to it.
    fn play(&self) -> anyhow::Result<Option<(Fault, Script)>> {
        shell::in_cluster("m1", async |shell: &mut Shell| {
            let mut played = Vec::new();
            for (line, body) in self.project.setup() {
                played.push(shell.play(&Step { number: played.len() + 1, line, body }).await?);
            }
            for command in &self.commands {
                let before = Holdings::of(shell);
                let mut is_refused = false;
                for line in [format!("$ {command}"), "$ sleep 5s".to_owned()] {
                    let step = shell.play(&Step { number: played.len() + 1, line, body: Vec::new() }).await?;
                    is_refused |=
                        step.body.iter().any(|line| line.starts_with("refused:") || line.starts_with("error:"));
                    played.push(step);
                }
                let must_succeed = self.must_succeed(command);
                let fault = match Holdings::of(shell).fault(&before, command) {
                    None if is_refused && must_succeed => Some(Fault::new("needless refusal", command.clone())),
                    fault => fault,
                };
                if let Some(fault) = fault {
                    return Ok(Some((fault, Script(played))));
                }
            }
            Ok(None)
        })
    }

    fn must_succeed(&self, command: &str) -> bool {
        let is_forbidden = command.starts_with(DEVELOPER) && !command.contains(" -e ");
        let copies_names =
            self.commands.iter().any(|any| any.contains("env set WHO") || any.contains("env set VALUES"));
        command.contains("skep apply") && !is_forbidden && !copies_names && self.project.shares_nothing()
    }

    /// Leaves out the spellings and the commands that a fault of this kind does not need.
    fn shortened(mut self, kind: &str) -> anyhow::Result<Self> {
        let mut next = 0;
        while let Some(shorter) = self.without(next) {
            if shorter.play()?.is_some_and(|(fault, _)| fault.kind == kind) {
                self = shorter;
            } else {
                next += 1;
            }
        }
        Ok(self)
    }

    /// `position` counts the spellings, and then the commands.
    fn without(&self, position: usize) -> Option<Self> {
        let mut shorter = self.clone();
        match position.checked_sub(self.project.spellings.len()) {
            None => drop(shorter.project.spellings.remove(position)),
            Some(command) if command < self.commands.len() => drop(shorter.commands.remove(command)),
            Some(_) => return None,
        }
        Some(shorter)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_first_seeds_have_no_fault() {
        assert!(super::run(1..=12).unwrap());
    }
}

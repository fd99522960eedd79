//! What the program of an image does: `image web:2 with MODE=new: listens on 80 after 15s, exits with 1 after 1m`.

use std::time::Duration;

use anyhow::{Context, bail};
use skep_proto::model::ContainerSpec;
use skep_proto::units::parse_lenient_duration;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Program {
    /// The port, and how long after its start it listens.
    pub listens: Option<(u16, Duration)>,
    /// The status of its answers from each of these times on.
    pub answers: Vec<(u16, Duration)>,
    pub exits: Option<(i32, Duration)>,
    /// It exits with 1 after a second, unless this service of the stack listens by then.
    pub needs: Option<String>,
    /// The time since its start in which its health check passes.
    pub healthy: std::ops::Range<Duration>,
    pub is_missing: bool,
    pub pull_time: Duration,
    pub stop_time: Duration,
    /// The `VOLUME`s of the image.
    pub volumes: Vec<String>,
}

impl Default for Program {
    fn default() -> Self {
        Self {
            listens: Some((80, Duration::ZERO)),
            answers: vec![(200, Duration::ZERO)],
            exits: None,
            needs: None,
            healthy: Duration::ZERO..Duration::MAX,
            is_missing: false,
            pull_time: Duration::ZERO,
            stop_time: Duration::ZERO,
            volumes: Vec::new(),
        }
    }
}

/// The last rule that matches counts.
#[derive(Default)]
pub struct Programs(Vec<Rule>);

struct Rule {
    image: String,
    /// A variable or an argument that the container must have.
    with: Option<String>,
    program: Program,
}

impl Programs {
    /// `text` follows the word `image`.
    pub fn add(&mut self, text: &str) -> anyhow::Result<()> {
        let (subject, clauses) = text.split_once(": ").context("write `image NAME: what it does`")?;
        let (image, with) = subject.split_once(" with ").map_or((subject, None), |(image, with)| (image, Some(with)));
        let mut program = Program::default();
        clauses.split(", ").try_for_each(|clause| program.add(clause))?;
        self.0.push(Rule { image: image.into(), with: with.map(str::to_owned), program });
        Ok(())
    }

    pub fn of(&self, container: &ContainerSpec) -> Program {
        let has = |word: &String| {
            container.env.iter().chain(&container.command).chain(&container.args).any(|own| own == word)
        };
        let rule = self.0.iter().rfind(|rule| rule.image == container.image && rule.with.as_ref().is_none_or(has));
        rule.map(|rule| rule.program.clone()).unwrap_or_default()
    }
}

impl Program {
    fn add(&mut self, clause: &str) -> anyhow::Result<()> {
        let (clause, after) = match clause.split_once(" after ") {
            Some((clause, time)) => (clause, duration(time)?),
            None => (clause, Duration::ZERO),
        };
        match clause.split(' ').collect::<Vec<_>>()[..] {
            ["works"] => {}
            ["listens", "on", port] => self.listens = Some((port.parse()?, after)),
            ["never", "listens"] => self.listens = None,
            ["answers", status] => self.answers.push((status.parse()?, after)),
            ["exits", "with", code] => self.exits = Some((code.parse()?, after)),
            ["needs", service] => self.needs = Some(service.into()),
            ["is", "healthy"] => self.healthy.start = after,
            ["is", "never", "healthy"] => self.healthy.end = Duration::ZERO,
            ["turns", "unhealthy"] => self.healthy.end = after,
            ["is", "missing"] => self.is_missing = true,
            ["is", "pulled"] => self.pull_time = after,
            ["stops"] => self.stop_time = after,
            ["declares", "the", "volume", path] => self.volumes.push(path.into()),
            _ => bail!("no program can do {clause:?}: see README.md"),
        }
        Ok(())
    }
}

pub fn duration(text: &str) -> anyhow::Result<Duration> {
    parse_lenient_duration(text).with_context(|| format!("write {text:?} like 5s or 2m"))
}

//! Plays a week as the steps of a scenario, and has each action judged.

use super::judge::Case;
use super::observation::Observation;
use super::project::{BROKEN_IMAGE, Project, STORED_KEY};
use super::week::{Action, Apply, Week};
use crate::script::{Script, Step};
use crate::shell::{self, Output, Shell, USUAL_NODES};

/// After each action, for stopped containers to end and crashed ones to return.
const SETTLE: &str = "$ sleep 20s";
/// A standby copies in rounds, and a failover loses what was written since the last one.
const STANDBY_ROUND: &str = "$ sleep 15s";
/// The lines of an output that mean an exit code other than 0.
const FAILURES: [&str; 5] = ["error:", "refused:", "failed:", "incomplete:", "the release continues"];
const CONSENT: &str = "--accept-loss ";

pub struct Failure {
    /// The action and the rule that it has broken.
    pub kind: String,
    pub detail: String,
    /// The position of that action.
    pub action: usize,
    /// All steps up to the fault, with their output.
    pub script: Script,
}

struct Player<'a> {
    shell: &'a mut Shell,
    project: Project,
    played: Vec<Step>,
}

pub fn play(week: &Week) -> anyhow::Result<Option<Failure>> {
    let run = async |shell: &mut Shell| {
        let player = Player { shell, project: Project::new(week.habits), played: Vec::new() };
        player.play(week).await
    };
    shell::in_cluster(USUAL_NODES, run)
}

impl Player<'_> {
    async fn play(mut self, week: &Week) -> anyhow::Result<Option<Failure>> {
        self.line(format!("image {BROKEN_IMAGE}: exits with 1")).await?;
        self.line("$ skep backup-target add offsite").await?;
        let mut before = Observation::default();
        let mut last_row = None;
        let mut has_sound_backup = false;
        for (number, action) in week.actions.iter().enumerate() {
            let mut accepted = Vec::new();
            let mut output = Output::new();
            if let Some(command) = self.prepare(action, number).await? {
                output = self.line(format!("$ {command}")).await?;
                if week.consents && !losses(&output).is_empty() {
                    accepted = losses(&output);
                    let flags = accepted.join(&format!(" {CONSENT}"));
                    output = self.line(format!("$ {command} {CONSENT}{flags}")).await?;
                }
            }
            self.line(SETTLE).await?;
            let after = Observation::of(self.shell).await?;
            let has_succeeded = !output.iter().any(|line| FAILURES.iter().any(|start| line.starts_with(start)));
            let case = Case {
                action,
                project: &self.project,
                before: &before,
                after: &after,
                last_row: last_row.as_deref(),
                has_succeeded,
                is_refused: output.iter().any(|line| line.starts_with("refused:")),
                accepted: &accepted,
                has_sound_backup,
            };
            if let Some(fault) = case.fault() {
                let kind = format!("{} {}", action.name(), fault.rule);
                return Ok(Some(Failure { kind, detail: fault.detail, action: number, script: Script(self.played) }));
            }
            if case.ends_data() {
                last_row = None;
            }
            if *action == Action::BackUp && has_succeeded {
                has_sound_backup = after.containers.contains_key("web");
            }
            // A protected stack also makes backups by itself.
            if week.habits.is_protected && !after.containers.contains_key("web") {
                has_sound_backup = false;
            }
            if let Some((database, _)) = after.database() {
                let row = format!("row-{number}");
                self.line(format!("{database} writes {row}")).await?;
                last_row = Some(row);
            }
            before = after;
        }
        Ok(None)
    }

    /// Plays the edits or the events of an action. Returns its command, if it has one.
    async fn prepare(&mut self, action: &Action, number: usize) -> anyhow::Result<Option<String>> {
        let command = match action {
            Action::Apply(apply) => {
                self.check_out(apply).await?;
                self.project.command(apply)
            }
            Action::SetKey { is_bad } => {
                let assignment = format!("{STORED_KEY}=key-{number}");
                if *is_bad {
                    self.line(format!("image {} with {assignment}: exits with 1", self.project.image())).await?;
                }
                format!("skep env set {assignment}")
            }
            Action::RollBack => "skep stack rollback -q".to_owned(),
            Action::RollBackService { service } => format!("skep service rollback {service}"),
            Action::ApplyStaging => {
                self.check_out(&Apply::USUAL).await?;
                format!("{} -e staging", self.project.command(&Apply::USUAL))
            }
            Action::BackUp => "skep stack backup".to_owned(),
            Action::Restore => "skep stack restore".to_owned(),
            Action::Down { volumes } => if *volumes { "skep down --volumes" } else { "skep down" }.to_owned(),
            Action::PowerCut { node } => {
                self.line(STANDBY_ROUND).await?;
                self.line(format!("m{node} loses power")).await?;
                self.line("$ sleep 30s").await?;
                self.line("the power returns").await?;
                return Ok(None);
            }
            Action::NewLeader => {
                self.line("another manager leads").await?;
                return Ok(None);
            }
        };
        Ok(Some(command))
    }

    /// Makes the edits of an apply, and goes to its checkout.
    async fn check_out(&mut self, apply: &Apply) -> anyhow::Result<()> {
        for edit in &apply.edits {
            self.project.edit(*edit);
        }
        let directory = Project::directory(apply);
        if self.shell.directory != *directory {
            self.line(format!("$ cd {directory}")).await?;
        }
        let files = self.project.files(apply);
        let present: Vec<_> = self.shell.files.keys().cloned().collect();
        for name in present.iter().filter(|name| !files.contains_key(name.as_str())) {
            self.line(format!("$ rm {name}")).await?;
        }
        for (name, lines) in files {
            if !self.shell.files.get(name).is_some_and(|text| text.lines().eq(&lines)) {
                self.step(format!("file {name}"), lines).await?;
            }
        }
        Ok(())
    }

    async fn line(&mut self, line: impl Into<String>) -> anyhow::Result<Output> {
        self.step(line.into(), Vec::new()).await
    }

    async fn step(&mut self, line: String, body: Vec<String>) -> anyhow::Result<Output> {
        let played = self.shell.play(&Step { number: self.played.len() + 1, line, body }).await?;
        let output = played.body.clone();
        self.played.push(played);
        Ok(output)
    }
}

/// The names of the losses that an output asks consent for.
fn losses(output: &Output) -> Vec<String> {
    let offers = output.iter().flat_map(|line| line.split(CONSENT).skip(1));
    offers.filter_map(|rest| rest.split(['`', ' ']).next()).map(str::to_owned).collect()
}

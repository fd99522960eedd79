//! The commands for the backups of a stack. They store jobs with the manager's real functions, and the leader's real
//! [duties](crate::duties) run them.

use std::time::Duration;

use anyhow::Context;
use clap::Parser;
use skep_control::Documents;
use skep_proto::model::backup::{BackupTarget, Place};
use skep_proto::model::repository::{Bucket, Confidential};
use skep_proto::model::stack::points::{Restore, Stage, Summary, Work};
use skep_stack::{StackError, protection};
use tokio::time::{Instant, timeout_at};

use crate::shell::{Output, Shell};

/// A recovery password with its checksum. Nothing is encrypted with it.
const PASSWORD: &str = "01234-56789-ABCDE-FGHJK-MNPQR-STVWX-YZ012-3ZE8C";
/// How long a command waits for the end of a job.
const PATIENCE: Duration = Duration::from_mins(10);

/// The client's flags of the same names.
#[derive(Parser)]
struct JobFlags {
    #[arg(short)]
    detach: bool,
    #[arg(long)]
    cancel: bool,
    #[arg(long)]
    from: Option<String>,
    #[arg(long)]
    path: Vec<String>,
    #[arg(long = "as")]
    copy: Option<String>,
    #[arg(long)]
    node_is_off: bool,
    #[arg(long)]
    accept_loss: Vec<String>,
}

impl Shell {
    /// `skep backup-target add`.
    pub fn add_target(&self, name: &str) -> anyhow::Result<Output> {
        let place = Place::Bucket(Bucket::parse("s3://backups", "https://s3.example.com", "eu-central-1")?);
        let target = BackupTarget { name: name.into(), place, password: Confidential(PASSWORD.into()) };
        self.cluster.change(|world| world.update_cluster(|cluster| cluster.backup_targets.push(target)));
        Ok(Vec::new())
    }

    /// `skep stack backup`.
    pub async fn back_up(&self, words: &[&str]) -> anyhow::Result<Output> {
        let flags = JobFlags::try_parse_from(["skep"].iter().chain(words))?;
        self.run_job(&self.stack(), Work::Backup { target: String::new(), is_scheduled: false }, &flags).await
    }

    /// `skep stack restore`. Nobody is asked.
    pub async fn restore(&self, words: &[&str]) -> anyhow::Result<Output> {
        let flags = JobFlags::try_parse_from(["skep"].iter().chain(words))?;
        let point = match &flags.from {
            Some(point) => point.clone(),
            None => match self.cluster.state().points(&self.stack())?.history.last {
                Some(last) => last.id,
                None => return Ok(vec!["error: the stack has no backup".into()]),
            },
        };
        let paths = flags.path.iter().cloned().collect();
        let accepted_losses = flags.accept_loss.iter().cloned().collect();
        let restore = Restore { point, paths, accepted_losses, node_is_off: flags.node_is_off, ..Restore::default() };
        let stack = flags.copy.clone().unwrap_or_else(|| self.stack());
        self.run_job(&stack, Work::Restore(restore), &flags).await
    }

    /// `skep stack backups --rm`.
    pub async fn remove_backup(&self, point: &str) -> anyhow::Result<Output> {
        let work = Work::Remove { target: String::new(), point: point.into() };
        self.run_job(&self.stack(), work, &JobFlags::try_parse_from(["skep"])?).await
    }

    /// `skep stack backups`.
    pub async fn backups(&self) -> Result<Output, StackError> {
        let mut lines = Vec::new();
        for backup in protection::list(&*self.cluster, &self.stack(), "").await?.backups {
            let Summary { stack, revision, .. } = Summary::of(&backup).unwrap_or_default();
            lines.push(format!("{}: revision {revision} of {stack}", backup.id));
        }
        Ok(lines)
    }

    pub fn repositories(&self) -> Output {
        self.cluster.target.counts().iter().map(|(path, count)| format!("{path}: {count}")).collect()
    }

    /// What the last job of a stack does, or how it has ended. Waits up to `patience` for its end.
    pub async fn job(&self, stack: &str, patience: Duration) -> anyhow::Result<Output> {
        let mut settled = self.cluster.settled.subscribe();
        let deadline = Instant::now() + patience;
        loop {
            let job = self.cluster.state().points(stack)?.job.context("the stack has had no job")?;
            if job.stage == Stage::Ended {
                let mut lines: Output = job.notes.iter().map(|note| format!("note: {note}")).collect();
                lines.push(job.error.map_or_else(|| "done".to_owned(), |error| format!("failed: {error}")));
                return Ok(lines);
            }
            if timeout_at(deadline, settled.changed()).await.is_err() {
                return Ok(vec![job.activity()]);
            }
        }
    }

    async fn run_job(&self, stack: &str, work: Work, flags: &JobFlags) -> anyhow::Result<Output> {
        let stored = if flags.cancel {
            protection::cancel(&*self.cluster, stack).await
        } else {
            self.cluster.journal.lock().clear();
            protection::begin(&*self.cluster, stack, work).await.map(drop)
        };
        match stored {
            Err(error) => Ok(vec![format!("error: {error}")]),
            Ok(()) if flags.detach => Ok(Vec::new()),
            Ok(()) => self.job(stack, PATIENCE).await,
        }
    }
}

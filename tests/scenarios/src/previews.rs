//! The previews that a client creates. Their removal and the copy of their data need the leader's keeper, which does
//! not run here.

use std::time::Duration;

use clap::Parser;
use skep_control::Documents;
use skep_proto::model::repository::Confidential;
use skep_proto::model::stack::wanted::sources::Environment;
use skep_stack::StackError;
use skep_stack::previews::{self, Listed, PreviewsChange};

use crate::program::duration;
use crate::shell::{Output, PROJECT, Shell};

/// What `--password-stdin` stores. A scenario has no standard input, so the password is always `password`.
const USERS: &str = "preview:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=";

/// The client's flags of the same names.
#[derive(Parser)]
struct PreviewFlags {
    #[arg(long)]
    from: Option<String>,
    #[arg(long)]
    max: Option<u64>,
    #[arg(long, value_parser = duration)]
    idle: Option<Duration>,
    #[arg(long)]
    password_stdin: bool,
}

impl Shell {
    /// `skep preview set`.
    pub async fn configure_previews(&self, words: &[&str]) -> anyhow::Result<Output> {
        let flags = PreviewFlags::try_parse_from(["skep"].iter().chain(words))?;
        let change = PreviewsChange {
            from: flags.from.map(|name| Environment { name, has_override: false }.stack(PROJECT)),
            max: flags.max,
            idle: flags.idle.map(|idle| idle.as_secs()),
            users: flags.password_stdin.then(|| Confidential(USERS.into())),
            ..PreviewsChange::default()
        };
        match previews::configure(&*self.cluster, PROJECT, &change).await {
            Ok(()) => Ok(Vec::new()),
            Err(error) => Ok(vec![format!("error: {error}")]),
        }
    }

    /// Creates or renews the preview that the present step is about, if it is about one. Returns notes.
    pub async fn open_preview(&self) -> Result<Output, StackError> {
        if !self.environment.as_ref().is_some_and(Environment::is_preview) {
            return Ok(Vec::new());
        }
        let notes = previews::open(&*self.cluster, &self.stack()).await?;
        Ok(notes.iter().map(|note| format!("note: {note}")).collect())
    }

    /// `skep preview ls`.
    pub fn previews(&self) -> anyhow::Result<Output> {
        let listing = previews::list(&self.cluster.state(), PROJECT)?;
        Ok(listing.previews.iter().map(describe).collect())
    }
}

fn describe(preview: &Listed) -> String {
    let mut facts = vec![preview.phase.as_str()];
    facts.extend(preview.reason.as_deref());
    facts.extend(preview.url.as_deref());
    format!("{}: {}", preview.environment, facts.join(", "))
}

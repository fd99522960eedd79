//! `skep volume move`.

use std::time::Duration;

use anyhow::bail;
use clap::Args;
use skep_observe::volumes::moving;
use skep_proto::model::transfer::{MovePhase, MoveRequest, MoveRoute};
use skep_proto::model::volume::{CopyState, VolumeCopy};
use skep_proto::text::printable;
use tokio::time::{Instant, sleep};

use crate::client::{Client, encode, parse};

pub(super) const POLL: Duration = Duration::from_millis(200);
/// Between two lines about the same phase.
pub(super) const LINE_INTERVAL: Duration = Duration::from_secs(2);
/// How long the list may fail, as it does while the managers elect a leader.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Args)]
pub struct MoveArgs {
    /// The volume
    volume: String,
    /// The node to move it to
    #[arg(required_unless_present = "cancel", conflicts_with = "cancel")]
    node: Option<String>,
    /// The node whose copy to use, if each replica has its own copy
    #[arg(long, value_name = "NODE")]
    from: Option<String>,
    /// Cancel the move; the volume and its tasks stay on their node
    #[arg(long)]
    cancel: bool,
    /// Do not wait for the move to finish
    #[arg(short, long)]
    detach: bool,
}

pub async fn run(args: MoveArgs, client: &Client) -> anyhow::Result<()> {
    let MoveArgs { volume, node, from, cancel, detach } = args;
    let request = MoveRequest { node: node.unwrap_or_default(), from: from.unwrap_or_default(), cancel };
    let answer = client.post(&format!("/skep/volumes/{}/move", encode(&volume)), &request).await?;
    let route: MoveRoute = parse(&answer)?;
    if !(cancel || detach || route.from == route.to) {
        wait(client, &volume, &route).await?;
    }
    println!("{volume}");
    Ok(())
}

async fn wait(client: &Client, volume: &str, route: &MoveRoute) -> anyhow::Result<()> {
    let mut shown = Shown::default();
    loop {
        let mut copies = copies(client).await?;
        copies.retain(|copy| copy.name == volume && !matches!(copy.state, CopyState::Local | CopyState::Outdated));
        if copies.iter().any(|copy| copy.node == route.to) {
            return Ok(());
        }
        match copies.iter().find(|copy| copy.node == route.from) {
            Some(copy) if copy.moving.as_ref().is_some_and(|moving| moving.to == route.to) => shown.show(&[copy]),
            Some(copy) if !copy.move_error.is_empty() => {
                bail!("{volume} stays on node {}: {}", printable(&copy.node), printable(&copy.move_error))
            }
            Some(_) | None => bail!("the move of {volume} has ended: see `skep volume ls --cluster`"),
        }
        sleep(POLL).await;
    }
}

/// The volumes of all nodes. A move continues under a new leader, and so does the wait for it.
pub async fn copies(client: &Client) -> anyhow::Result<Vec<VolumeCopy>> {
    let began = Instant::now();
    loop {
        match client.get("/skep/volumes").await {
            Err(_) if began.elapsed() < RETRY_TIMEOUT => sleep(POLL).await,
            answer => return answer,
        }
    }
}

/// Prints the progress of moves when a phase begins, and every few seconds.
#[derive(Default)]
pub struct Shown {
    phases: Vec<Option<MovePhase>>,
    at: Option<Instant>,
}

impl Shown {
    pub fn show(&mut self, copies: &[&VolumeCopy]) {
        let phases: Vec<_> = copies.iter().map(|copy| copy.moving.as_ref().map(|moving| moving.phase)).collect();
        if phases == self.phases && self.at.is_some_and(|at| at.elapsed() < LINE_INTERVAL) {
            return;
        }
        *self = Self { phases, at: Some(Instant::now()) };
        copies.iter().for_each(|copy| eprintln!("{}", printable(&format!("{}: {}", copy.name, moving(copy)))));
    }
}

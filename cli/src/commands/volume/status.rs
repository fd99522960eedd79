//! How standbys, backups and restores are shown, and the wait for their end.

use anyhow::Context;
use skep_proto::model::Timestamp;
use skep_proto::model::protection::Protection;
use skep_proto::model::standby::StandbyStatus;
use skep_proto::model::transfer::MoveProgress;
use skep_proto::model::volume::{CopyState, VolumeCopy};
use skep_proto::quantity::bytes;
use skep_proto::text::printable;
use tokio::time::{Instant, sleep};

use super::moves::{self, LINE_INTERVAL, POLL};
use crate::client::Client;
use crate::output::human;

/// Waits until `is_busy` holds for no current copy of a volume, and prints what `describe` says meanwhile. Returns the
/// copy that was busy.
pub async fn wait(
    client: &Client,
    volume: &str,
    is_busy: impl Fn(&VolumeCopy) -> bool,
    describe: impl Fn(&VolumeCopy) -> String,
) -> anyhow::Result<VolumeCopy> {
    let (mut shown, mut node) = (Instant::now(), None);
    loop {
        let mut copies = moves::copies(client).await?;
        copies.retain(|copy| copy.name == volume && !matches!(copy.state, CopyState::Local | CopyState::Outdated));
        let Some(busy) = copies.iter().find(|copy| is_busy(copy)) else {
            let ended = copies
                .into_iter()
                .max_by_key(|copy| (Some(&copy.node) == node.as_ref(), !copy.recovery_error.is_empty()));
            return ended.with_context(|| format!("the volume {volume} was removed"));
        };
        node = Some(busy.node.clone());
        if shown.elapsed() >= LINE_INTERVAL {
            eprintln!("{}", printable(&format!("{volume}: {}", describe(busy))));
            shown = Instant::now();
        }
        sleep(POLL / 4).await;
    }
}

pub fn standbys(copy: &VolumeCopy) -> String {
    let one = |StandbyStatus { node, behind_seconds, error }: &StandbyStatus| match (behind_seconds, error.is_empty()) {
        (Some(seconds), true) => format!("{node}, {seconds} s behind"),
        (Some(seconds), false) => format!("{node}, {seconds} s behind, FAILED: {error}"),
        (None, true) => format!("{node}, copying"),
        (None, false) => format!("{node}, FAILED: {error}"),
    };
    let missing = Protection::of(&copy.labels).standbys.saturating_sub(copy.standbys.len());
    let missing = (missing > 0).then(|| format!("{missing} MISSING: no suitable node"));
    copy.standbys.iter().map(one).chain(missing).collect::<Vec<_>>().join("; ")
}

pub fn backup(copy: &VolumeCopy) -> String {
    let Some(status) = &copy.backup else { return String::new() };
    let last = status.last.as_ref().map_or_else(|| "none yet".to_owned(), |last| ago(last.at));
    match (&*status.error, &*status.damage) {
        _ if status.is_running => format!("running{}", progress(status.progress)),
        ("", "") => last,
        ("", damage) => format!("{last}, verification FAILED: {damage}"),
        (error, _) => format!("{last}, FAILED: {error}"),
    }
}

/// A failover or a restore, or why the last one has failed.
pub fn recovery(copy: &VolumeCopy) -> Option<String> {
    let Some(status) = &copy.recovery else {
        return (copy.moving.is_none() && !copy.recovery_error.is_empty())
            .then(|| format!("failed: {}", copy.recovery_error));
    };
    Some(match (status.is_failover, status.is_last) {
        (true, false) => "failing over: waiting for the standbys, and for the lease to run out".into(),
        (true, true) => format!("failing over to {}", status.to),
        (false, false) => format!("restoring on {}{}", status.to, progress(status.progress)),
        (false, true) => format!("stopping its tasks, for the restore on {}", status.to),
    })
}

fn progress(progress: Option<MoveProgress>) -> String {
    let text = |p: MoveProgress| format!(": {} of {}, {}/s", bytes(p.bytes), bytes(p.size), bytes(p.bytes_per_second));
    progress.filter(|progress| progress.size > 0).map(text).unwrap_or_default()
}

fn ago(at: Timestamp) -> String {
    human::ago(&time(at), jiff::Timestamp::now())
}

/// RFC 3339, in UTC and whole seconds.
pub fn time(at: Timestamp) -> String {
    let seconds = i64::try_from(at.0 / 1000).unwrap_or_default();
    jiff::Timestamp::from_second(seconds).unwrap_or_default().to_string()
}

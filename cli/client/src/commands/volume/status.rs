//! How standbys, backups and restores are shown, and the wait for their end.

use anyhow::Context;
use skep_observe::volumes::{self, progress};
use skep_proto::model::Timestamp;
use skep_proto::model::volume::{CopyState, VolumeCopy};
use skep_proto::text::printable;
use tokio::time::{Instant, sleep};

use super::moves::{self, LINE_INTERVAL, POLL};
use crate::client::Client;
use crate::output::human;

/// Waits until `is_busy` holds for no current copy of a volume, and prints what `describe` returns until then. Returns the
/// copy that was busy.
pub async fn wait(
    client: &Client,
    volume: &str,
    is_busy: impl Fn(&VolumeCopy) -> bool,
    describe: impl Fn(&VolumeCopy) -> String,
) -> anyhow::Result<VolumeCopy> {
    let mut shown = Instant::now();
    let mut node = None;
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
    volumes::standbys(copy).into_iter().map(|(text, _)| text).collect::<Vec<_>>().join("; ")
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

fn ago(at: Timestamp) -> String {
    human::ago(&time(at), jiff::Timestamp::now())
}

/// RFC 3339, in UTC and whole seconds.
pub fn time(at: Timestamp) -> String {
    let seconds = i64::try_from(at.0 / 1000).unwrap_or_default();
    jiff::Timestamp::from_second(seconds).unwrap_or_default().to_string()
}

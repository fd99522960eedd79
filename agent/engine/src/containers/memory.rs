//! Reports processes that the kernel kills for lack of memory, whether or not their container survives it.

use std::time::Duration;

use skep_io::task::boxed;
use skep_proto::model::Timestamp;
use skep_proto::model::history::{Failure, Origin};
use skep_proto::model::status::Reason;

use super::entry::Entry;
use super::{Containers, EventKind};
use crate::runtime::oom::{self, OomNotices};

/// A container that ends within this time after a kill has one failure, its end. It also limits the rate of reports.
const SURVIVAL: Duration = Duration::from_secs(1);
/// Pauses before the readings that follow a notice, in milliseconds. On cgroup version 1 the kernel first writes its
/// report to the console, and then kills.
const PAUSES_V1: &[u64] = &[0, 10, 50, 250, 1000, 4000];
/// On version 2 a full page cache causes constant notices.
const PAUSES_V2: &[u64] = &[250];

impl Containers {
    /// Runs as long as the container does.
    #[boxed]
    pub(super) async fn watch_memory(&self, entry: &Entry) -> ! {
        let cgroups = self.cgroups_of(entry);
        if let Some(file) = cgroups.oom_file(&entry.id.to_string())
            && let Ok(notices) = OomNotices::open(&file, cgroups.version())
        {
            let pauses = if cgroups.version() == 1 { PAUSES_V1 } else { PAUSES_V2 };
            // Those before the subscription, also while no daemon ran.
            self.report_kills(entry).await;
            while notices.next().await {
                if entry.read(|record| record.config.cgroup.no_oom_kill) {
                    // Its processes wait for memory instead.
                    self.publish(entry.id, EventKind::Oom);
                    continue;
                }
                for pause in pauses {
                    tokio::time::sleep(Duration::from_millis(*pause)).await;
                    if self.report_kills(entry).await {
                        break;
                    }
                }
            }
        }
        std::future::pending().await
    }

    /// Sets `OOMKilled` and publishes an event. `false` if there was no kill since the last call.
    pub(super) fn publish_kills(&self, entry: &Entry) -> bool {
        let kills = self.cgroups_of(entry).oom_file(&entry.id.to_string()).map_or(0, |file| oom::kills(&file));
        let is_news = kills > entry.read(|record| record.oom_kills);
        if is_news {
            entry.update(|record| {
                record.oom_kills = kills;
                record.state.oom_killed = true;
            });
            self.note_kill(entry);
            self.publish(entry.id, EventKind::Oom);
        }
        is_news
    }

    /// The same, and for a task a failure in the history.
    #[boxed]
    async fn report_kills(&self, entry: &Entry) -> bool {
        if !self.publish_kills(entry) {
            return false;
        }
        let at = (self.inner.config.clock)();
        tokio::time::sleep(SURVIVAL).await;
        if let Some(origin) = entry.read(|record| Origin::of(&record.config))
            && let Err(error) = self.record_failure(killed_child(origin, at), &[entry.id]).await
        {
            tracing::warn!(container.id = %entry.id, %error, "cannot keep the failure of a task");
        }
        true
    }
}

fn killed_child(origin: Origin, at: Timestamp) -> Failure {
    let detail = "a child process ran out of memory".to_owned();
    let reason = Reason::Exited { exit_code: 137, is_out_of_memory: true, detail };
    Failure {
        origin,
        at,
        reason,
        exit_code: None,
        is_restart: false,
        health_output: String::new(),
        lines: Vec::new(),
        repeats: 0,
    }
}

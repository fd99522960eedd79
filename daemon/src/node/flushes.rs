//! Times a flush now and then, to report a disk that is slow or hangs.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{Mode, OFlags};
use skep_proto::model::doctor::Check;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Between two flushes, while they are fast.
const INTERVAL: Duration = Duration::from_secs(30);
/// A flush that takes so long is slow. Every change of the cluster waits for at least one.
const SLOW: Duration = Duration::from_millis(250);
/// So many slow flushes in a row are a slow disk, and not a busy moment.
const IN_A_ROW: u32 = 4;
const HUNG: Duration = Duration::from_secs(15);

pub struct Flushes {
    root: PathBuf,
    running: Option<JoinHandle<Duration>>,
    /// Of the latest flush.
    began: Instant,
    /// The slow ones in a row, up to the last that has ended.
    slow_count: u32,
    /// How long that one took.
    last_took: Duration,
}

impl Flushes {
    pub fn new(root: PathBuf) -> Self {
        Self { root, running: None, began: Instant::now(), slow_count: 0, last_took: Duration::ZERO }
    }

    /// Never waits for the disk.
    pub async fn check(&mut self) -> Check {
        if let Some(ended) = self.running.take_if(|flush| flush.is_finished()) {
            let took = ended.await.unwrap_or_default();
            self.slow_count = if took < SLOW { 0 } else { self.slow_count.saturating_add(1) };
            self.last_took = took;
        }
        if self.running.is_none() && (self.slow_count > 0 || self.began.elapsed() >= INTERVAL) {
            let root = self.root.clone();
            let began = Instant::now();
            self.began = began;
            // A disk that is full or broken is another check's finding.
            let flush = move || flush(&root).map_or(Duration::ZERO, |()| began.elapsed());
            self.running = Some(skep_io::task::spawn_blocking(flush));
        }
        judge(self.running.as_ref().map(|_| self.began.elapsed()), self.slow_count, self.last_took)
    }
}

fn flush(root: &Path) -> io::Result<()> {
    let mut file = File::from(rustix::fs::open(root, OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC, Mode::RUSR)?);
    file.write_all(&[0])?;
    file.sync_data()
}

fn judge(running: Option<Duration>, count: u32, last: Duration) -> Check {
    let advice = "see what keeps the disk busy (iostat -x 1), or move skep's data to a faster one";
    match running {
        Some(time) if time >= HUNG => Check::failed(
            "disk",
            format!("a flush has not ended for {} s, so no task can start", time.as_secs()),
            advice,
        ),
        _ if count >= IN_A_ROW => {
            Check::warning("disk", format!("a flush takes {} ms, which delays every change", last.as_millis()), advice)
        }
        _ => Check::ok("disk", "flushes are fast"),
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::model::doctor::Outcome;

    use super::*;

    #[test]
    fn a_disk_is_slow_after_several_slow_flushes_and_hung_during_a_very_long_one() {
        let outcomes =
            [(None, 3), (Some(HUNG / 2), 4), (Some(HUNG), 0)].map(|(running, slow)| judge(running, slow, SLOW));
        assert_eq!(outcomes.map(|check| check.outcome), [Outcome::Ok, Outcome::Warning, Outcome::Failed]);
    }

    #[test]
    fn a_flush_leaves_no_file() {
        let folder = tempfile::tempdir().unwrap();
        flush(folder.path()).unwrap();
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}

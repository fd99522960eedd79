//! The moves, recoveries and standbys of a volume in words, for `skep volume` and the dashboard. Pure.

use std::time::Duration;

use skep_proto::model::protection::Protection;
use skep_proto::model::standby::StandbyStatus;
use skep_proto::model::transfer::{MovePhase, MoveProgress, MoveStatus};
use skep_proto::model::volume::VolumeCopy;
use skep_proto::quantity::bytes;

/// A failover, a restore or a move, or why the last one has failed; empty for none.
pub fn activity(copy: &VolumeCopy) -> String {
    recovery(copy).unwrap_or_else(|| moving(copy))
}

/// A move, or why the last one has failed; empty for none.
pub fn moving(copy: &VolumeCopy) -> String {
    let Some(MoveStatus { to, phase, progress }) = &copy.moving else {
        return if copy.move_error.is_empty() { String::new() } else { format!("failed: {}", copy.move_error) };
    };
    match (phase, progress) {
        (MovePhase::Waiting, _) => format!("waiting to move to {to}"),
        (MovePhase::Stopping, _) => format!("stopping its tasks, and copying the rest to {to}"),
        (MovePhase::Copying, None) => format!("copying to {to}"),
        (MovePhase::Copying, Some(progress)) => {
            let sent = bytes(progress.bytes);
            let size = bytes(progress.size);
            let rate = bytes(progress.bytes_per_second);
            let downtime = progress.pass_milliseconds.map(|pass| {
                format!(", expected downtime {:.1} s and a restart", Duration::from_millis(pass).as_secs_f32())
            });
            format!("copying to {to}: {sent} sent of {size}, {rate}/s{}", downtime.unwrap_or_default())
        }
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

/// A text for each standby, and one for those that are missing; each with whether it names a problem.
pub fn standbys(copy: &VolumeCopy) -> Vec<(String, bool)> {
    let one = |StandbyStatus { node, behind_seconds, error }: &StandbyStatus| match (behind_seconds, error.is_empty()) {
        (Some(seconds), true) => (format!("{node}, {seconds} s behind"), false),
        (Some(seconds), false) => (format!("{node}, {seconds} s behind, FAILED: {error}"), true),
        (None, true) => (format!("{node}, copying"), false),
        (None, false) => (format!("{node}, FAILED: {error}"), true),
    };
    let missing = Protection::of(&copy.labels).standbys.saturating_sub(copy.standbys.len());
    let missing = (missing > 0).then(|| (format!("{missing} MISSING: no suitable node"), true));
    copy.standbys.iter().map(one).chain(missing).collect()
}

/// The end of a text about something in progress; empty while its size is unknown.
pub fn progress(progress: Option<MoveProgress>) -> String {
    let text = |p: MoveProgress| format!(": {} of {}, {}/s", bytes(p.bytes), bytes(p.size), bytes(p.bytes_per_second));
    progress.filter(|progress| progress.size > 0).map(text).unwrap_or_default()
}

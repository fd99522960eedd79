//! The one rule for when a scheduled backup is due, for volumes and for stacks.
//!
//! 1. A schedule begins when the leader first sees it. Its times before that moment do not count.
//! 2. A backup is due at the first time of the schedule after the last decision. So several missed times, as after an
//!    outage, lead to a single run.
//! 3. A scheduled backup that has failed is retried after 5 minutes, and once more after another 10. Then it waits for
//!    the next time. A requested backup is not retried.
//! 4. When the schedule ends, its failure is forgotten, because no later run would clear it.
//!
//! The rule reads only the stored [`BackupHistory`], so every leader comes to the same decision.

use std::time::Duration;

use skep_proto::model::Timestamp;
use skep_proto::model::backup::{BackupHistory, BackupTurn};
use skep_proto::model::schedule::{Concurrency, Schedule, ScheduleError};

use crate::cron::Calendar;

/// The number of attempts for one scheduled backup. The pause before each retry grows by [`RETRY`].
const ATTEMPTS: u32 = 3;
const RETRY: Duration = Duration::from_secs(300);

/// Decides what a schedule asks for now. The caller records that with [`BackupHistory::record`].
pub fn turn(history: &BackupHistory, calendar: Option<&Calendar>, now: Timestamp) -> BackupTurn {
    let has_begun = history.scheduled_since.0 > 0;
    match calendar {
        None if has_begun => BackupTurn::End,
        None => BackupTurn::Wait(None),
        Some(_) if !has_begun => BackupTurn::Begin,
        Some(calendar) => match next_run(history, calendar) {
            Some(at) if at <= now => BackupTurn::Due,
            later => BackupTurn::Wait(later),
        },
    }
}

/// Returns when the next scheduled backup or its retry is due.
pub fn next_run(history: &BackupHistory, calendar: &Calendar) -> Option<Timestamp> {
    let failed = history.failure.as_ref().filter(|failure| !failure.requested && failure.attempts % ATTEMPTS != 0);
    let retry = failed.map(|failure| failure.at.after(RETRY * (failure.attempts % ATTEMPTS)));
    retry.into_iter().chain(calendar.first_after(history.decided_at)).min()
}

/// Parses a backup schedule. Returns `None` if the schedule is empty.
///
/// # Errors
/// [`ScheduleError`].
pub fn calendar(schedule: &str, time_zone: &str) -> Result<Option<Calendar>, ScheduleError> {
    let times = schedule.to_owned();
    let time_zone = time_zone.to_owned();
    let whole = Schedule { times, time_zone, concurrency: Concurrency::Forbid, deadline: None, is_suspended: false };
    (!schedule.is_empty()).then(|| Calendar::of(&whole)).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn minute(number: u64) -> Timestamp {
        Timestamp(number * 60_000)
    }

    /// Decides and records.
    fn step(history: &mut BackupHistory, schedule: &str, at: u64) -> BackupTurn {
        let turn = turn(history, calendar(schedule, "").unwrap().as_ref(), minute(at));
        history.record(turn, minute(at));
        turn
    }

    #[test]
    fn missed_times_lead_to_one_backup() {
        let mut history = BackupHistory::default();
        assert_eq!(step(&mut history, "", 70), BackupTurn::Wait(None));
        assert_eq!(step(&mut history, "0 * * * *", 70), BackupTurn::Begin);
        assert_eq!(step(&mut history, "0 * * * *", 71), BackupTurn::Wait(Some(minute(120))));
        assert_eq!(step(&mut history, "0 * * * *", 310), BackupTurn::Due);
        assert_eq!(step(&mut history, "0 * * * *", 311), BackupTurn::Wait(Some(minute(360))));
    }

    #[test]
    fn a_failure_is_retried_twice_and_ends_with_the_schedule() {
        let mut history = BackupHistory::default();
        step(&mut history, "0 * * * *", 1);
        for (at, next) in [(60, 65), (65, 75), (75, 120)] {
            assert_eq!(step(&mut history, "0 * * * *", at), BackupTurn::Due);
            history.conclude(None, Some("no space"), false, minute(at));
            assert_eq!(step(&mut history, "0 * * * *", at), BackupTurn::Wait(Some(minute(next))));
        }
        assert_eq!(step(&mut history, "", 80), BackupTurn::End);
        assert_eq!(history.failure, None);
        assert_eq!(step(&mut history, "", 81), BackupTurn::Wait(None));
    }
}

//! Findings about the backups of volumes, stacks and the managers' state: failed, overdue or damaged.

#[cfg(test)]
mod tests;

use std::time::Duration;

use skep_core::exposure::{Exposure, declines};
use skep_proto::command_line::quote;
use skep_proto::labels::BACKUP_LABEL;
use skep_proto::model::backup::{BackupHistory, StateBackups};
use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Code, Finding, Object};
use skep_proto::model::schedule::Times;
use skep_proto::model::stack::storage::is_name_of;
use skep_proto::model::{ClusterVolume, Timestamp};
use skep_proto::quantity::count;

use super::{about_volume, volume_topic};
use crate::overview::Overview;

/// A run takes time, is tried three times, and comes an hour later when clocks are set back.
const GRACE: Duration = Duration::from_secs(2 * 3600);
/// The manager's reason for a run that an operator has ended.
const CANCELLED: &str = "it was cancelled";

/// What is backed up.
struct Source<'a> {
    object: Object,
    /// `the volume data`.
    name: String,
    history: &'a BackupHistory,
    schedule: &'a str,
    /// The command that makes a backup.
    save: String,
    /// The command that lists the backups, and so tries the target.
    list: String,
}

pub fn of_volume(overview: &Overview, record: &ClusterVolume) -> Vec<Finding> {
    let Some(history) = &record.backups else { return Vec::new() };
    let volume = quote(record.name());
    let schedule = record.protection().schedule;
    let source = Source {
        object: Object::Volume(record.name().to_owned()),
        name: format!("the volume {}", record.name()),
        history,
        schedule: &schedule,
        save: format!("skep volume backup {volume}"),
        list: format!("skep volume backup ls {volume}"),
    };
    // The failure of a part is a finding about its stack.
    let is_part = schedule.is_empty() && (record.inherited.is_some() || record.folder.is_some());
    let missed = if is_part { None } else { source.missed(overview) }.map(|mut finding| {
        if record.backup_run.is_some() {
            finding.cause += " A run is in progress.";
            finding.advice = vec![
                Advice::command("See its progress", "skep volume ls --cluster"),
                Advice::command("If it is stuck, end it", format!("{} --cancel", source.save)),
            ];
        }
        Finding { topic: volume_topic(record.name(), "backup"), ..finding }
    });
    let verify = Advice::command("Verify all backups again", format!("skep volume backup verify {volume}"));
    let damaged =
        source.damaged(verify).map(|finding| Finding { topic: volume_topic(record.name(), "damage"), ..finding });
    let incomplete = source.incomplete(volume_topic(record.name(), "dump"));
    missed.into_iter().chain(damaged).chain(incomplete).chain(ended(overview, record, history)).collect()
}

/// A manifest or a chart ends a schedule by leaving out an annotation, and nobody is asked.
fn ended(overview: &Overview, record: &ClusterVolume, history: &BackupHistory) -> Option<Finding> {
    let had_schedule = history.decided_at.0 > 0 && history.scheduled_since.0 == 0;
    if !had_schedule || record.inherited.is_some() || declines(record) || !record.protection().schedule.is_empty() {
        return None;
    }
    let user = overview.services.iter().find(|service| {
        record.users.iter().any(|user| user.service == service.name())
            && service.service.spec.mounts().any(|mount| is_name_of(&mount.source, record.name()))
    })?;
    let set = |value| format!("skep volume set {} {BACKUP_LABEL}={value}", quote(record.name()));
    let resume = match user.stack() {
        "" => Advice::command("Back it up daily", set("@daily")),
        stack => {
            Advice::command("Back up its stack, whatever its files say", format!("skep stack protect {}", quote(stack)))
        }
    };
    Some(Finding {
        outcome: Outcome::Warning,
        problem: format!("The scheduled backups of the volume {} have ended", record.name()),
        cause: format!("Its label or annotation {BACKUP_LABEL} was removed, and {} still uses it.", user.name()),
        advice: vec![resume, Advice::command("Or accept that for good", set("never"))],
        since: history.decided_at,
        ..about_volume(Code::BackupsEnded, record.name(), "ended")
    })
}

pub fn of_stack(overview: &Overview, exposure: &Exposure) -> Vec<Finding> {
    let stack = &exposure.stack;
    let schedule = exposure.protection().unwrap_or_default().schedule;
    let source = Source {
        object: Object::Stack(stack.clone()),
        name: format!("the stack {stack}"),
        history: &exposure.points.history,
        schedule: &schedule,
        save: format!("skep stack backup {stack}"),
        list: format!("skep stack backups {stack}"),
    };
    let missed = source.missed(overview).map(|finding| Finding { topic: format!("stack-{stack}:backup"), ..finding });
    let damaged =
        source.damaged(source.check()).map(|finding| Finding { topic: format!("stack-{stack}:damage"), ..finding });
    missed.into_iter().chain(damaged).chain(source.incomplete(format!("stack-{stack}:dump"))).collect()
}

pub fn of_state(overview: &Overview) -> Vec<Finding> {
    let Some(StateBackups { target, schedule, history, .. }) = &overview.state_backups else { return Vec::new() };
    let source = Source {
        object: Object::ManagerState,
        name: "the managers' state".into(),
        history,
        schedule,
        save: format!("skep cluster backup --to {}", quote(target)),
        list: "skep cluster backups".into(),
    };
    let missed = source.missed(overview).map(|finding| Finding { topic: "state-backup".into(), ..finding });
    let damaged = source.damaged(source.check()).map(|finding| Finding { topic: "state-damage".into(), ..finding });
    missed.into_iter().chain(damaged).collect()
}

impl Source<'_> {
    /// A failure and a delay are one finding, so that a webhook reports them once.
    fn missed(&self, overview: &Overview) -> Option<Finding> {
        let Self { name, history, .. } = self;
        let now = overview.now;
        // A backup has the time of day of the node that made it.
        let last_at = history.last.as_ref().map(|last| last.at.after(overview.ahead));
        let failure = history.failure.as_ref().filter(|failure| failure.reason != CANCELLED);
        let overdue_at = self.overdue_at(last_at).filter(|at| *at <= now);
        let last = match last_at {
            Some(at) => format!("The last successful backup is {} old.", age_in_words(now.since(at))),
            None => "No backup has succeeded yet.".to_owned(),
        };
        let (problem, cause, since) = match (failure, overdue_at) {
            (Some(failure), _) => (format!("The backup of {name} has failed: {}", failure.reason), last, failure.at),
            (None, Some(at)) => {
                (format!("The backup of {name} is overdue"), format!("Its schedule is {}. {last}", self.schedule), at)
            }
            (None, None) => return None,
        };
        // An operator who asked for a backup has seen it fail.
        let is_unattended = !self.schedule.is_empty() && failure.is_some_and(|failure| failure.attempts > 0);
        let outcome = if is_unattended || overdue_at.is_some() { Outcome::Failed } else { Outcome::Warning };
        let code = if failure.is_some() { Code::BackupFailed } else { Code::BackupOverdue };
        let advice = vec![self.check(), Advice::command("Make a backup now", &self.save)];
        Some(Finding { outcome, problem, cause, advice, since, ..Finding::new(code, self.object.clone()) })
    }

    fn overdue_at(&self, last_at: Option<Timestamp>) -> Option<Timestamp> {
        let BackupHistory { scheduled_since, .. } = self.history;
        if scheduled_since.0 == 0 {
            return None;
        }
        let times = Times::parse(self.schedule).ok()?;
        let from = last_at.unwrap_or_default().max(*scheduled_since);
        Some(from.after(longest_interval(&times)? + GRACE))
    }

    fn damaged(&self, first: Advice) -> Option<Finding> {
        (!self.history.damage.is_empty()).then(|| Finding {
            outcome: Outcome::Failed,
            problem: format!("The verification of the backups of {} has failed: {}", self.name, self.history.damage),
            cause:
                "The target was away, or its data is damaged. New backups share data with earlier ones, so they may \
                    be damaged too."
                    .into(),
            advice: vec![
                first,
                Advice::command(
                    "If the damage remains, add another target and back up there",
                    "skep backup-target add",
                ),
            ],
            since: self.history.verified_at,
            ..Finding::new(Code::BackupVerificationFailed, self.object.clone())
        })
    }

    /// Without a schedule, the operator has seen the warning, or the volume's stack has the finding.
    fn incomplete(&self, topic: String) -> Option<Finding> {
        let last = self.history.last.as_ref()?;
        (!last.warning.is_empty() && !self.schedule.is_empty()).then(|| Finding {
            outcome: Outcome::Warning,
            topic,
            problem: format!("The last backup of {} has its files, but {}", self.name, last.warning),
            advice: vec![Advice::command("Correct that, and make a backup", &self.save)],
            since: last.at,
            ..Finding::new(Code::BackupIncomplete, self.object.clone())
        })
    }

    fn check(&self) -> Advice {
        Advice::command("List the backups, which also tests the target", &self.list)
    }
}

/// The longest time between two runs of a schedule, which is the same in all time zones.
fn longest_interval(times: &Times) -> Option<Duration> {
    let has = |bits: u64, number: u64| bits >> number & 1 == 1;
    let minutes: Vec<_> = (0..24 * 60).filter(|at| has(times.hours, at / 60) && has(times.minutes, at % 60)).collect();
    // Dates and days of the week repeat after 28 years. Without a rule for dates, two weeks have every interval.
    let has_all_dates = (1..=31).all(|day| has(times.days, day)) && (1..=12).all(|month| has(times.months, month));
    let months =
        (0..if has_all_dates { 1 } else { 2 * 28 * 12 }).map(|n: u64| (n % 12 + 1, (n / 12).is_multiple_of(4)));
    let dates = months.flat_map(|(month, is_leap)| {
        let length = match month {
            2 => 28 + u64::from(is_leap),
            4 | 6 | 9 | 11 => 30,
            _ => 31,
        };
        (1..=length).map(move |day| (month, day))
    });
    let due = (0..).zip(dates).filter(|(number, (month, day))| {
        let of_month = has(times.days, *day);
        let of_week = has(times.weekdays, number % 7);
        has(times.months, *month) && if times.either_day { of_month || of_week } else { of_month && of_week }
    });
    let days: Vec<_> = due.map(|(number, _)| number).collect();
    let longest = |all: &[u64]| all.array_windows().map(|[one, next]| next - one).max();
    let overnight = longest(&days)? * 24 * 60 + minutes.first()? - minutes.last()?;
    Some(Duration::from_secs(60 * overnight.max(longest(&minutes).unwrap_or(0))))
}

/// Rounded down.
pub fn age_in_words(duration: Duration) -> String {
    match usize::try_from(duration.as_secs() / 60).unwrap_or(usize::MAX) {
        minutes @ ..120 => count(minutes, "minute"),
        minutes @ ..2880 => count(minutes / 60, "hour"),
        minutes => count(minutes / 1440, "day"),
    }
}

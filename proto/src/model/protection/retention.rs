//! Decides which backups have expired.

use std::collections::BTreeSet;

use crate::model::repository::{Backup, Retention};
use jiff::civil::DateTime;
use jiff::tz::Offset;

/// The hour, day, week, month or year of a time.
type PeriodOf = fn(DateTime) -> CalendarPeriod;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CalendarPeriod {
    year: i16,
    /// Tells the periods of one length in that year apart.
    number: i16,
}

/// `backups` ascend by sequence, which decides what is newer. Only those of `lineage` expire, and never its last one.
///
/// As in `restic forget`, each rule counts only periods that have a backup, and one backup can satisfy several rules.
pub fn expired<'a>(retention: &Retention, lineage: &str, backups: &'a [Backup]) -> Vec<&'a Backup> {
    if *retention == Retention::default() || lineage.is_empty() {
        return Vec::new();
    }
    let rules: [(u32, PeriodOf); 5] = [
        (retention.hourly, |at| CalendarPeriod {
            year: at.year(),
            number: at.day_of_year() * 24 + i16::from(at.hour()),
        }),
        (retention.daily, |at| CalendarPeriod { year: at.year(), number: at.day_of_year() }),
        (retention.weekly, |at| {
            let date = at.iso_week_date();
            CalendarPeriod { year: date.year(), number: date.week().into() }
        }),
        (retention.monthly, |at| CalendarPeriod { year: at.year(), number: at.month().into() }),
        (retention.yearly, |at| CalendarPeriod { year: at.year(), number: 0 }),
    ];
    let mut periods = rules.map(|_| BTreeSet::new());
    let mut expired = Vec::new();
    for (newer, backup) in backups.iter().rev().filter(|backup| backup.lineage == lineage).enumerate() {
        let at = i64::try_from(backup.at.0).ok().and_then(|at| jiff::Timestamp::from_millisecond(at).ok());
        let at = Offset::UTC.to_datetime(at.unwrap_or(jiff::Timestamp::MAX));
        let mut is_kept = newer < retention.last.max(1) as usize;
        for ((count, period), seen) in rules.iter().zip(&mut periods) {
            is_kept |= seen.len() < *count as usize && seen.insert(period(at));
        }
        if !is_kept {
            expired.push(backup);
        }
    }
    expired
}

#[cfg(test)]
mod tests {
    use crate::model::Timestamp;

    use super::*;

    /// The times are in the order of their sequence.
    fn kept<'a>(retention: Retention, times: &[&'a str]) -> Vec<&'a str> {
        let backup = |time: &&str| {
            let at = Offset::UTC.to_timestamp(time.parse().unwrap()).unwrap().as_millisecond();
            Backup { id: time.to_string(), at: Timestamp(at as u64), lineage: "a".into(), ..Backup::default() }
        };
        let backups: Vec<_> = times.iter().map(backup).collect();
        let expired = expired(&retention, "a", &backups);
        times.iter().copied().filter(|time| expired.iter().all(|backup| backup.id != *time)).collect()
    }

    /// After the example for `--keep-daily 4` in restic's manual: a backup on each of 12 Sundays.
    #[test]
    fn only_days_with_a_backup_count() {
        let sundays = [
            "09-01", "09-08", "09-15", "09-22", "09-29", "10-06", "10-13", "10-20", "10-27", "11-03", "11-10", "11-17",
        ];
        let sundays = sundays.map(|day| format!("2019-{day}T11:00"));
        let sundays = sundays.each_ref().map(String::as_str);
        assert_eq!(kept(Retention { daily: 4, ..Retention::default() }, &sundays), sundays[8..]);
        assert_eq!(kept(Retention::default(), &sundays), sundays);
        let mixed = Retention { last: 2, monthly: 3, yearly: 1, ..Retention::default() };
        assert_eq!(kept(mixed, &sundays), [sundays[4], sundays[8], sundays[10], sundays[11]]);
    }

    #[test]
    fn a_week_runs_from_monday_to_sunday_across_a_new_year() {
        let times = ["2024-12-29T23:59", "2024-12-30T00:00", "2025-01-05T10:00", "2025-01-05T10:59"];
        assert_eq!(kept(Retention { weekly: 9, ..Retention::default() }, &times), [times[0], times[3]]);
        assert_eq!(kept(Retention { hourly: 2, ..Retention::default() }, &times), [times[1], times[3]]);
    }

    #[test]
    fn the_highest_sequence_stays_whatever_its_clock_showed() {
        let times = ["2025-03-01T00:00", "2025-03-02T00:00", "1970-01-01T00:00"];
        assert_eq!(kept(Retention { daily: 1, ..Retention::default() }, &times), [times[2]]);
    }

    #[test]
    fn only_backups_of_the_same_lineage_expire() {
        let all = ["", "lost", "lost", "", "new", "new", ""].into_iter().zip(0..);
        let all: Vec<_> =
            all.map(|(lineage, sequence)| Backup { lineage: lineage.into(), sequence, ..Backup::default() }).collect();
        let of = |lineage| {
            expired(&"daily=7".parse().unwrap(), lineage, &all).iter().map(|one| one.sequence).collect::<Vec<_>>()
        };
        assert_eq!([of("new"), of("")], [vec![4], vec![]]);
    }
}

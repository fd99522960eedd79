//! Converts scheduled times, as clocks in the schedule's time zone show them, to points in time.
//!
//! When clocks are set forward, all skipped times are due once, at that moment. When clocks are set back, a schedule
//! that names hours is due once, when the hour is shown first; a schedule for every hour is due in both. The time zones
//! are compiled in, so that all managers have the same ones.

use std::ops::RangeInclusive;
use std::sync::LazyLock;

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{AmbiguousOffset, TimeZone, TimeZoneDatabase};
use skep_proto::model::Timestamp;
use skep_proto::model::schedule::{Schedule, ScheduleError, Times};

static ZONES: LazyLock<TimeZoneDatabase> = LazyLock::new(TimeZoneDatabase::bundled);

/// Days to search: two 29ths of February can be eight years apart, and a day of the week may be required as well.
const MAX_DAYS: usize = 366 * 41;
/// A number of hours that exceeds any clock change. Civil times that are further apart than this are in their real
/// order.
const SHIFT: i64 = 3;
const EVERY_HOUR: u64 = (1 << 24) - 1;

/// The times when a job is due.
#[derive(Debug, Clone)]
pub struct Calendar {
    times: Times,
    zone: TimeZone,
}

impl Calendar {
    ///
    /// # Errors
    /// [`ScheduleError`].
    pub fn of(schedule: &Schedule) -> Result<Self, ScheduleError> {
        let times = Times::parse(&schedule.times)?;
        let zone = match schedule.time_zone.as_str() {
            "" => TimeZone::UTC,
            name => ZONES.get(name).map_err(|_| ScheduleError::UnknownZone { name: name.to_owned() })?,
        };
        let calendar = Self { times, zone };
        // Any start will do: a time that occurs once in the searched years occurs again.
        calendar.first_after(Timestamp(0)).ok_or_else(|| ScheduleError::NeverDue { times: schedule.times.clone() })?;
        Ok(calendar)
    }

    /// The first time after `after`; `None` if it cannot be represented.
    pub fn first_after(&self, after: Timestamp) -> Option<Timestamp> {
        let (first_day, first_hour) = moved(self.civil(after)?, -SHIFT);
        let is_after = |at: &Timestamp| *at > after;
        for day in days(first_day, Date::tomorrow).filter(|day| self.has_day(*day)) {
            for hour in (if day == first_day { first_hour } else { 0 })..24 {
                if self.in_hour(day, hour).iter().any(is_after) {
                    return self.around(day, hour, 0..=SHIFT).filter(is_after).min();
                }
            }
        }
        None
    }

    /// The last time after `after`, up to and including `until`.
    pub fn last_between(&self, after: Timestamp, until: Timestamp) -> Option<Timestamp> {
        let (last_day, last_hour) = moved(self.civil(until)?, SHIFT);
        let (first_day, _) = moved(self.civil(after)?, -SHIFT);
        let is_between = |at: &Timestamp| *at > after && *at <= until;
        let back = days(last_day, Date::yesterday).take_while(|day| *day >= first_day);
        for day in back.filter(|day| self.has_day(*day)) {
            for hour in (0..=if day == last_day { last_hour } else { 23 }).rev() {
                if self.in_hour(day, hour).iter().any(is_between) {
                    return self.around(day, hour, -SHIFT..=0).filter(is_between).max();
                }
            }
        }
        None
    }

    /// The due times of the hours around `hour`. Near a clock change, a time of another hour may come first.
    fn around(&self, day: Date, hour: i8, by: RangeInclusive<i64>) -> impl Iterator<Item = Timestamp> {
        let hours = by.map(move |by| moved(day.at(hour, 0, 0, 0), by));
        hours.flat_map(|(day, hour)| self.in_hour(day, hour))
    }

    fn civil(&self, at: Timestamp) -> Option<DateTime> {
        let at = jiff::Timestamp::from_millisecond(i64::try_from(at.0).ok()?).ok()?;
        Some(self.zone.to_datetime(at))
    }

    /// crontab(5): if both the day of the month and the day of the week are restricted, either may match.
    fn has_day(&self, date: Date) -> bool {
        let of_month = self.times.days >> date.day() & 1 == 1;
        let of_week = self.times.weekdays >> date.weekday().to_sunday_zero_offset() & 1 == 1;
        let is_day = if self.times.either_day { of_month || of_week } else { of_month && of_week };
        is_day && self.times.months >> date.month() & 1 == 1
    }

    /// The points in time in that hour of that day: none if the hour is skipped, twice as many if it is shown twice.
    fn in_hour(&self, date: Date, hour: i8) -> Vec<Timestamp> {
        if self.times.hours >> hour & 1 == 0 || !self.has_day(date) {
            return Vec::new();
        }
        let minutes = (0..60).filter(|minute| self.times.minutes >> minute & 1 == 1);
        let civil = minutes.filter_map(|minute| Some(date.to_datetime(Time::new(hour, minute, 0, 0).ok()?)));
        civil
            .flat_map(|civil| self.points(civil))
            .filter_map(|at| u64::try_from(at.as_millisecond()).ok())
            .map(Timestamp)
            .collect()
    }

    fn points(&self, civil: DateTime) -> Vec<jiff::Timestamp> {
        let is_hourly = self.times.hours == EVERY_HOUR;
        let offsets = match self.zone.to_ambiguous_timestamp(civil).offset() {
            AmbiguousOffset::Unambiguous { offset } => vec![offset],
            AmbiguousOffset::Fold { before, after } if is_hourly => vec![before, after],
            AmbiguousOffset::Fold { before, .. } => vec![before],
            // An hourly schedule needs no substitute for a skipped time, because the neighbouring hours are due anyway.
            AmbiguousOffset::Gap { .. } if is_hourly => Vec::new(),
            AmbiguousOffset::Gap { after, .. } => {
                let earlier = after.to_timestamp(civil).ok();
                let forward = earlier.and_then(|at| self.zone.following(at).next());
                return forward.into_iter().map(|transition| transition.timestamp()).collect();
            }
        };
        offsets.into_iter().filter_map(|offset| offset.to_timestamp(civil).ok()).collect()
    }
}

/// Days from `first` on, in one direction.
fn days(first: Date, next: fn(Date) -> Result<Date, jiff::Error>) -> impl Iterator<Item = Date> {
    std::iter::successors(Some(first), move |day| next(*day).ok()).take(MAX_DAYS)
}

/// The hour that is `hours` away; the same hour at the ends of the calendar.
fn moved(civil: DateTime, hours: i64) -> (Date, i8) {
    let moved = civil.checked_add(jiff::SignedDuration::from_hours(hours)).unwrap_or(civil);
    (moved.date(), moved.hour())
}

#[cfg(test)]
mod tests;

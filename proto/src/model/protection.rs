//! How a volume is protected, as its labels say: backups, standby copies and failover.

pub mod check;
pub mod retention;

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Labels;
use super::repository::Retention;
use super::schedule::{ScheduleError, Times};
use crate::labels::{
    AFTER_BACKUP_LABEL, BACKUP_KEEP_LABEL, BACKUP_LABEL, BACKUP_TARGET_LABEL, BACKUP_ZONE_LABEL, BEFORE_BACKUP_LABEL,
    CONSISTENCY_LABEL, DUMP_LABEL, FAILOVER_LABEL, HOOK_CONTAINER_LABEL, HOOK_TIMEOUT_LABEL, MAX_LOSS_LABEL,
    MAX_PAUSE_LABEL, RESTORE_FROM_LABEL, STANDBY_INTERVAL_LABEL, STANDBY_LABEL,
};
use crate::settings::{self, Object, SettingError, Type, Value};

/// The labels of a service that [`Hooks`] reads.
pub const HOOK_LABELS: [&str; 5] =
    [BEFORE_BACKUP_LABEL, AFTER_BACKUP_LABEL, DUMP_LABEL, HOOK_TIMEOUT_LABEL, HOOK_CONTAINER_LABEL];
/// Those of them that contain a command, which may contain a password.
pub const COMMAND_LABELS: [&str; 3] = [BEFORE_BACKUP_LABEL, AFTER_BACKUP_LABEL, DUMP_LABEL];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Protection {
    /// When backups begin, in cron's format; empty for none.
    pub schedule: String,
    /// IANA name; empty for UTC.
    pub time_zone: String,
    /// Empty for the cluster's only target.
    pub target: String,
    pub keep: Retention,
    /// Copies on other nodes.
    pub standbys: usize,
    /// Between the rounds that update them.
    pub interval: Duration,
    /// A standby takes over without an operator.
    pub is_automatic: bool,
    /// An older copy takes over only if an operator accepts the loss.
    pub max_loss: Duration,
    pub capture: Capture,
    pub restore_from: Option<RestoreSource>,
}

/// The volume whose latest backup in a target fills another volume when that is new.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreSource {
    pub target: String,
    pub volume: String,
}

/// How a volume that is being written is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Capture {
    /// Its containers are not frozen, so the files of a snapshot or backup may be of different moments.
    pub is_live: bool,
    /// The longest freeze.
    pub max_pause: Duration,
}

/// Shell commands that run in a service's container around a backup; empty for none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hooks {
    pub service: String,
    /// Its name in a pod; empty for the first one that mounts the volume.
    pub container: String,
    pub before: String,
    /// Its output is saved with the backup.
    pub dump: String,
    /// Runs also after a failure.
    pub after: String,
    /// For each command.
    pub timeout: Duration,
}

impl Default for Protection {
    fn default() -> Self {
        Self {
            schedule: String::new(),
            time_zone: String::new(),
            target: String::new(),
            keep: Retention::default(),
            standbys: 0,
            interval: Duration::from_secs(30),
            is_automatic: false,
            max_loss: Duration::from_secs(300),
            capture: Capture { is_live: false, max_pause: Duration::from_secs(5) },
            restore_from: None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LabelError {
    #[error("the label {key} of a volume {why}")]
    Volume { key: String, why: LabelFault },
    #[error("{FAILOVER_LABEL}=auto needs a copy to fail over to: add the label {STANDBY_LABEL}=1")]
    NoStandby,
    #[error("{MAX_LOSS_LABEL} must be longer than {STANDBY_INTERVAL_LABEL}, or no copy would do")]
    MaxLossTooShort,
    #[error("the label {BACKUP_ZONE_LABEL} of a volume is a time zone like Europe/Berlin, not {zone:?}")]
    UnknownZone { zone: String },
    #[error("the label {key} has no effect on a service: it is a label of the volume")]
    NotOfService { key: String },
    #[error("the label {key} is unknown; a service has these: {}", HOOK_LABELS.join(", "))]
    UnknownHook { key: String },
    #[error(transparent)]
    Setting(#[from] SettingError),
}

/// What is wrong with one label of a volume. The text continues a sentence that names the label.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LabelFault {
    #[error("has no effect: it is a label of the service")]
    OfService,
    #[error("is unknown; these exist: {}", label_names())]
    Unknown,
    #[error("is {kind}, not {value:?}")]
    Invalid { kind: &'static Type, value: String },
    #[error("is never or a schedule: {0}")]
    Schedule(ScheduleError),
    #[error("is invalid: {0}")]
    Retention(RetentionError),
    #[error("is not supported")]
    Unsupported,
}

impl Protection {
    /// # Errors
    /// The invalid label, and what it may be. [`check::read`] also checks the time zone.
    pub fn read(labels: &Labels) -> Result<Self, LabelError> {
        let mut this = Self::default();
        for (key, value) in labels.iter().filter(|(key, _)| is_reserved(key)) {
            this.set(key, value).map_err(|why| LabelError::Volume { key: key.clone(), why })?;
        }
        if this.is_automatic && this.standbys == 0 {
            return Err(LabelError::NoStandby);
        }
        if this.is_automatic && this.max_loss <= this.interval {
            return Err(LabelError::MaxLossTooShort);
        }
        Ok(this)
    }

    /// For labels that were checked one source at a time. What is invalid has its default.
    pub fn of(labels: &Labels) -> Self {
        let mut this = Self::default();
        labels.iter().filter(|(key, _)| is_label(key)).for_each(|(key, value)| drop(this.set(key, value)));
        this
    }

    /// Whether it may lose data that `other` would not. A smaller limit of the loss or the pause counts too, because it
    /// can prevent a failover or a round.
    pub fn is_weaker_than(&self, other: &Self) -> bool {
        let has_standby = other.standbys > 0;
        let saves_less =
            (&self.schedule, &self.target) != (&other.schedule, &other.target) || !self.keep.covers(other.keep);
        self.standbys < other.standbys
            || (has_standby && (self.interval > other.interval || self.max_loss != other.max_loss))
            || (other.is_automatic && !self.is_automatic)
            || (self.capture.is_live && !other.capture.is_live)
            || self.capture.max_pause < other.capture.max_pause
            || (!other.schedule.is_empty() && saves_less)
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), LabelFault> {
        if HOOK_LABELS.contains(&key) {
            return Err(LabelFault::OfService);
        }
        if !is_label(key) {
            return Err(LabelFault::Unknown);
        }
        let setting = settings::find(key).ok_or(LabelFault::Unknown)?;
        let invalid = || LabelFault::Invalid { kind: &setting.kind, value: value.to_owned() };
        match (key, setting.kind.parse(value).ok_or_else(invalid)?) {
            (BACKUP_LABEL, Value::Text("never")) => self.schedule.clear(),
            (BACKUP_LABEL, Value::Text(times)) => {
                Times::parse(times).map_err(LabelFault::Schedule)?;
                times.clone_into(&mut self.schedule);
            }
            (BACKUP_ZONE_LABEL, Value::Text(zone)) => zone.clone_into(&mut self.time_zone),
            (BACKUP_TARGET_LABEL, Value::Text(target)) => target.clone_into(&mut self.target),
            (BACKUP_KEEP_LABEL, Value::Text(counts)) => {
                self.keep = counts.parse().map_err(LabelFault::Retention)?;
            }
            (STANDBY_LABEL, Value::Number(copies)) => self.standbys = copies.try_into().map_err(|_| invalid())?,
            (STANDBY_INTERVAL_LABEL, Value::Duration(time)) => self.interval = time,
            (FAILOVER_LABEL, Value::Text(word)) => self.is_automatic = word == "auto",
            (MAX_LOSS_LABEL, Value::Duration(time)) => self.max_loss = time,
            (CONSISTENCY_LABEL, Value::Text(word)) => self.capture.is_live = word == "live",
            (MAX_PAUSE_LABEL, Value::Duration(time)) => self.capture.max_pause = time,
            (RESTORE_FROM_LABEL, Value::Text(from)) => {
                let names = from.split_once('/').filter(|(target, volume)| is_name(target) && is_name(volume));
                let (target, volume) = names.ok_or_else(invalid)?;
                self.restore_from = Some(RestoreSource { target: target.to_owned(), volume: volume.to_owned() });
            }
            _ => return Err(LabelFault::Unsupported),
        }
        Ok(())
    }
}

/// The labels of a volume that [`Protection`] reads. A change of them replaces no task, which Raft's state machine
/// decides: a further one needs a cluster version.
fn labels() -> impl Iterator<Item = &'static str> {
    settings::TABLE.iter().filter(|setting| setting.objects.contains(&Object::Claim)).map(|setting| setting.key)
}

/// Whether [`Protection`] reads this label.
pub fn is_label(key: &str) -> bool {
    settings::is_reserved(key) && labels().any(|label| label == key)
}

/// Whether a label counts on a volume that no service gives labels. The others need a task.
pub fn is_own_label(key: &str) -> bool {
    is_label(key) && ![FAILOVER_LABEL, RESTORE_FROM_LABEL].contains(&key)
}

/// The labels that [`Protection`] reads, as a list for messages.
pub fn label_names() -> String {
    labels().collect::<Vec<_>>().join(", ")
}

/// Whether the key is a label that [`Protection`] reads, or begins like one.
pub fn is_reserved(key: &str) -> bool {
    settings::is_reserved(key) && labels().any(|label| key.starts_with(label))
}

/// Whether the text can name a volume, a snapshot or a target. Such a name is safe as a part of a path.
pub fn is_name(text: &str) -> bool {
    text.len() <= 200
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
}

impl Hooks {
    /// `None` if the service has no command.
    ///
    /// # Errors
    /// The invalid label, and what it may be.
    pub fn read(service: &str, labels: &Labels) -> Result<Option<Self>, LabelError> {
        if let Some(key) = labels.keys().find(|key| is_reserved(key) && !HOOK_LABELS.contains(&key.as_str())) {
            return Err(match is_label(key) {
                true => LabelError::NotOfService { key: key.clone() },
                false => LabelError::UnknownHook { key: key.clone() },
            });
        }
        let timeout = settings::read(labels, HOOK_TIMEOUT_LABEL)?.and_then(Value::duration).unwrap_or_default();
        let [before, after, dump, _, container] = HOOK_LABELS.map(|key| labels.get(key).cloned().unwrap_or_default());
        let has_command = [&before, &after, &dump].iter().any(|command| !command.is_empty());
        Ok(has_command.then(|| Self { service: service.to_owned(), container, before, dump, after, timeout }))
    }
}

impl Retention {
    /// Whether it keeps every backup that `other` keeps. The default keeps all.
    fn covers(mut self, mut other: Self) -> bool {
        self == Self::default()
            || (other != Self::default()
                && self.periods().iter().zip(other.periods()).all(|(own, its)| *own.1 >= *its.1))
    }

    fn periods(&mut self) -> [(&'static str, &mut u32); 6] {
        let Self { last, hourly, daily, weekly, monthly, yearly } = self;
        [
            ("last", last),
            ("hourly", hourly),
            ("daily", daily),
            ("weekly", weekly),
            ("monthly", monthly),
            ("yearly", yearly),
        ]
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RetentionError {
    #[error(
        "write all, or counts for last, hourly, daily, weekly, monthly and yearly, like daily=7,weekly=4, \
         not {part:?}"
    )]
    Invalid { part: String },
}

impl FromStr for Retention {
    type Err = RetentionError;

    /// `daily=7,weekly=4`, or `all`.
    fn from_str(text: &str) -> Result<Self, RetentionError> {
        let mut this = Self::default();
        if text == "all" {
            return Ok(this);
        }
        for part in text.split(',') {
            let wrong = || RetentionError::Invalid { part: part.to_owned() };
            let (period, count) = part.trim().split_once('=').ok_or_else(wrong)?;
            let (_, field) = this.periods().into_iter().find(|(name, _)| *name == period).ok_or_else(wrong)?;
            *field = count.parse().ok().filter(|count| (1..=100_000).contains(count)).ok_or_else(wrong)?;
        }
        Ok(this)
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut this = *self;
        let kept = this.periods().into_iter().filter(|(_, count)| **count > 0);
        let parts: Vec<String> = kept.map(|(period, count)| format!("{period}={count}")).collect();
        if parts.is_empty() { f.write_str("all") } else { f.write_str(&parts.join(",")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(text: &str) -> Labels {
        text.split(';').filter_map(|pair| pair.split_once('=')).map(|(k, v)| (k.into(), v.into())).collect()
    }

    #[test]
    fn labels_of_others_are_left_alone() {
        assert_eq!(Protection::read(&labels("skep.pinned=true;backup=yes;skep.team=a")), Ok(Protection::default()));
        assert_eq!(Hooks::read("db", &labels("skep.schedule=@daily")), Ok(None));
    }

    #[test]
    fn all_labels_are_read() {
        let text = "skep.backup=0 3 * * *;skep.backup.keep=daily=7, weekly=4;skep.standby=2;skep.standby.every=5s;\
                    skep.failover=auto;skep.failover.max-loss=1m;skep.consistency=live;skep.max-pause=500ms;\
                    skep.backup.target=far;skep.backup.timezone=Europe/Berlin;skep.restore-from=far/old_db";
        let expected = Protection {
            schedule: "0 3 * * *".into(),
            time_zone: "Europe/Berlin".into(),
            target: "far".into(),
            keep: Retention { daily: 7, weekly: 4, ..Retention::default() },
            standbys: 2,
            interval: Duration::from_secs(5),
            is_automatic: true,
            max_loss: Duration::from_secs(60),
            capture: Capture { is_live: true, max_pause: Duration::from_millis(500) },
            restore_from: Some(RestoreSource { target: "far".into(), volume: "old_db".into() }),
        };
        assert_eq!(expected.keep.to_string(), "daily=7,weekly=4");
        assert_eq!(Protection::read(&labels(text)), Ok(expected));
    }

    #[test]
    fn a_mistake_is_refused_with_the_name_of_its_label() {
        for text in [
            "skep.backups=@daily",
            "skep.backup=nightly",
            "skep.backup.keep=days=7",
            "skep.backup.keep=daily=0",
            "skep.backup.keep=",
            "skep.backup.before=sync",
            "skep.standby=5",
            "skep.standby.every=30",
            "skep.failover=auto",
            "skep.failover.max-loss=30s;skep.failover=auto;skep.standby=1",
            "skep.consistency=stop",
            "skep.restore-from=far/../x",
        ] {
            let error = Protection::read(&labels(text)).unwrap_err();
            let key = text.split('=').next().unwrap();
            assert!(error.to_string().contains(key), "{text}: {error}");
        }
        for text in ["skep.backup=@daily", "skep.backup.befor=sync", "skep.backup.timeout=5"] {
            let error = Hooks::read("db", &labels(text)).unwrap_err();
            let key = text.split('=').next().unwrap();
            assert!(error.to_string().contains(key), "{text}: {error}");
        }
    }
}

//! Metrics of backups and standbys. A cluster without any has none of them.
//!
//! Times are Unix timestamps and not ages, as Prometheus recommends ("Instrumentation: Timestamps, not time since").

use std::collections::BTreeMap;

use skep_proto::model::backup::BackupHistory;
use skep_proto::model::volume::VolumeCopy;

use super::{Kind, Text};
use crate::overview::Overview;

type Labels = Vec<(&'static str, String)>;

pub(super) fn write(text: &mut Text, overview: &Overview) {
    // By name, since a series must not occur twice.
    let records: BTreeMap<&str, _> = overview.volumes.iter().map(|record| (record.name(), record)).collect();
    let label = |name: &str| vec![("volume", name.to_owned())];
    let histories = records.iter().filter_map(|(name, record)| Some((label(name), record.backups.as_ref()?)));
    let is_used = |history: &BackupHistory| history.scheduled_since.0 > 0 || history.last.is_some();
    let histories: Vec<_> = histories.filter(|(_, history)| is_used(history) || history.failure.is_some()).collect();
    backups(text, "skep_volume_backup", &histories);
    let damaged = histories.iter().map(|(labels, history)| (labels.clone(), u64::from(!history.damage.is_empty())));
    gauge(text, "skep_volume_backup_verification_failed", "1 if the last verification has failed.", damaged);
    let state = overview.state_backups.iter().map(|state| (Vec::new(), &state.history));
    backups(text, "skep_state_backup", &state.into_iter().collect::<Vec<_>>());

    let wanted = records.iter().map(|(name, record)| (label(name), record.protection().standbys, &record.standbys));
    let wanted: Vec<_> = wanted.filter(|(_, wanted, standbys)| *wanted > 0 || !standbys.is_empty()).collect();
    let desired = wanted.iter().map(|(labels, wanted, _)| (labels.clone(), *wanted as u64));
    gauge(text, "skep_volume_desired_standbys", "Standby copies that the volume is to have.", desired);
    let ready = wanted.iter().map(|(labels, _, standbys)| {
        let ready = standbys.iter().filter(|one| overview.node_of(one.node).is_some_and(|node| node.has_copy(one)));
        (labels.clone(), ready.count() as u64)
    });
    gauge(text, "skep_volume_ready_standbys", "Standbys that are up, have a complete copy, and no error.", ready);
    let worst = wanted.iter().flat_map(|(labels, _, standbys)| {
        standbys.iter().filter_map(move |one| {
            let node = overview.node_of(one.node)?;
            Some(([labels.clone(), vec![("node", node.name().to_owned())]].concat(), node.lag(one)?.worst.as_secs()))
        })
    });
    gauge(text, "skep_volume_standby_worst_lag_seconds", "Highest age of the copy in the last day, rounded up.", worst);
}

/// How far standbys are behind, which only their nodes know.
pub fn of_standbys(copies: &[VolumeCopy]) -> String {
    let standbys = copies.iter().flat_map(|copy| copy.standbys.iter().map(move |standby| (&copy.name, standby)));
    let lags: BTreeMap<Labels, u64> = standbys
        .filter_map(|(name, one)| {
            Some((vec![("volume", name.clone()), ("node", one.node.clone())], one.behind_seconds?))
        })
        .collect();
    let mut text = Text::default();
    gauge(&mut text, "skep_volume_standby_lag_seconds", "Age of the standby's last complete copy.", lags.into_iter());
    text.0
}

fn backups(text: &mut Text, prefix: &str, histories: &[(Labels, &BackupHistory)]) {
    let samples =
        |value: fn(&BackupHistory) -> u64| histories.iter().map(move |(labels, of)| (labels.clone(), value(of)));
    let last = samples(|history| history.last.as_ref().map_or(0, |last| last.at.0 / 1000));
    let help = "Unix time of the last successful backup; 0 before the first.";
    gauge(text, &format!("{prefix}_last_success_timestamp_seconds"), help, last);
    let failed = samples(|history| u64::from(history.failure.is_some()));
    gauge(text, &format!("{prefix}_failed"), "1 if the last backup has failed.", failed);
}

/// Writes nothing without samples.
fn gauge(text: &mut Text, name: &str, help: &str, samples: impl Iterator<Item = (Labels, u64)>) {
    let mut samples = samples.peekable();
    if samples.peek().is_some() {
        text.metric(Kind::Gauge, name, help, samples);
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::model::backup::{SavedBackup, StateBackups};
    use skep_proto::model::standby::{Standby, StandbyStatus};
    use skep_proto::model::transfer::{TransferReport, TransferStage};

    use super::*;
    use crate::overview::testing::{Observed, Sample, failed_round, failure, volume};

    fn samples(overview: &Overview) -> Vec<String> {
        let mut text = Text::default();
        write(&mut text, overview);
        assert_eq!(text.0.is_empty(), text.0.lines().all(|line| line.starts_with('#')), "{}", text.0);
        text.0.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect()
    }

    #[test]
    fn only_protected_volumes_have_metrics() {
        let mut world = Sample::new(&["m1", "w1"]);
        let report = TransferReport { stage: TransferStage::CaughtUp, ..failed_round("data", 7, "") };
        world.node("w1").description.transfers.push(report);
        let mut overview = world.overview();
        overview.volumes.push(volume("plain", &world.nodes[0], &[]).into());
        assert_eq!(samples(&overview), [""; 0]);
        let mut record = volume("data", &world.nodes[0], &[("skep.standby", "2")]);
        record.standbys.push(Standby::new(world.nodes[1].id, 7));
        let last = Some(SavedBackup { at: world.now, ..SavedBackup::default() });
        record.backups = Some(BackupHistory { last, failure: Some(failure("full")), ..BackupHistory::default() });
        overview.volumes.push(record.into());
        overview.state_backups = Some(StateBackups::default());
        assert_eq!(
            samples(&overview),
            [
                "skep_volume_backup_last_success_timestamp_seconds{volume=\"data\"} 1800000000",
                "skep_volume_backup_failed{volume=\"data\"} 1",
                "skep_volume_backup_verification_failed{volume=\"data\"} 0",
                "skep_state_backup_last_success_timestamp_seconds 0",
                "skep_state_backup_failed 0",
                "skep_volume_desired_standbys{volume=\"data\"} 2",
                "skep_volume_ready_standbys{volume=\"data\"} 1",
            ]
        );
    }

    #[test]
    fn a_standby_without_a_copy_has_no_lag() {
        let standby =
            |node: &str, behind_seconds| StandbyStatus { node: node.into(), behind_seconds, error: "".into() };
        let standbys = vec![standby("w1", Some(12)), standby("w2", None)];
        let text = of_standbys(&[VolumeCopy { name: "data".into(), standbys, ..VolumeCopy::default() }]);
        assert!(text.ends_with(" gauge\nskep_volume_standby_lag_seconds{volume=\"data\",node=\"w1\"} 12\n"), "{text}");
        assert_eq!(of_standbys(&[]), "");
    }
}

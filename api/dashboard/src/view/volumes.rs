//! The volumes of all nodes: where they are, and how they are protected.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use maud::{Html, html};
use skep_observe::volumes::{activity, progress, standbys};
use skep_proto::model::backup::BackupStatus;
use skep_proto::model::finding::{Code, Finding, Object};
use skep_proto::model::storage::StoredVolume;
use skep_proto::model::volume::{CopyState, VolumeCopy};
use skep_proto::quantity::{bytes, count};

use super::storage::{ROWS, Reports};
use super::when;

/// The managers know a volume also while its node is down. Only its node knows its size.
#[derive(Default)]
struct Row<'a> {
    copy: Option<&'a VolumeCopy>,
    stored: Option<&'a StoredVolume>,
}

pub fn section(reports: &Reports, copies: &[VolumeCopy], findings: &[Finding]) -> Html {
    let split: BTreeSet<&str> = findings
        .iter()
        .filter_map(|finding| match (&finding.code, &finding.object) {
            (Code::StorageSplit, Object::Volume(name)) => Some(name.as_str()),
            _ => None,
        })
        .collect();
    let mut rows: BTreeMap<(&str, &str), Row<'_>> = BTreeMap::new();
    for copy in copies {
        rows.entry((&copy.name, &copy.node)).or_default().copy.get_or_insert(copy);
    }
    for (node, report) in reports {
        for volume in report.iter().flat_map(|report| &report.volumes) {
            rows.entry((&volume.name, node)).or_default().stored = Some(volume);
        }
    }
    let mut rows: Vec<_> = rows.into_iter().collect();
    rows.sort_by_cached_key(|((name, _), row)| {
        let is_recorded = row.copy.is_some_and(|copy| !matches!(copy.state, CopyState::Local | CopyState::Outdated));
        let has_problem = split.contains(name) || row.copy.is_some_and(has_problem);
        Reverse((has_problem, is_recorded, row.stored.and_then(|volume| volume.size)))
    });
    html! {
        section #volumes {
            h2 { "Volumes" }
            @if rows.is_empty() { p.quiet { "No volumes." } }
            @else { div.wide { table.list.flow {
                thead { tr { @for name in ["Volume", "Node", "Size", "State", "Standby", "Last backup"] { th { (name) } } } }
                tbody { @for ((name, node), row) in rows.iter().take(ROWS) { (one(name, node, row, split.contains(name))) } }
            } } }
            @if rows.len() > ROWS { p.quiet { (count(rows.len() - ROWS, "smaller volume")) " not shown." } }
        }
    }
}

fn has_problem(copy: &VolumeCopy) -> bool {
    is_away(copy)
        || has_failed(copy)
        || standbys(copy).iter().any(|(_, is_problem)| *is_problem)
        || copy.backup.as_ref().is_some_and(|backup| !(backup.error.is_empty() && backup.damage.is_empty()))
}

fn is_away(copy: &VolumeCopy) -> bool {
    matches!(copy.state, CopyState::Unavailable | CopyState::Lost)
}

/// Whether its last move, failover or restore has failed.
fn has_failed(copy: &VolumeCopy) -> bool {
    copy.moving.is_none() && copy.recovery.is_none() && !(copy.move_error.is_empty() && copy.recovery_error.is_empty())
}

fn one(name: &str, node: &str, &Row { copy, stored }: &Row<'_>, is_split: bool) -> Html {
    let containers = stored.iter().flat_map(|volume| &volume.containers).map(|name| short(name));
    let mut users: Vec<_> = containers.into_iter().collect::<BTreeSet<_>>().into_iter().take(5).collect();
    if users.is_empty() {
        users.extend(copy.iter().flat_map(|copy| &copy.services).map(String::as_str).take(5));
    }
    let standbys = copy.map(standbys).unwrap_or_default();
    html! {
        tr {
            th scope="row" {
                @let is_anonymous = skep_operations::volumes::is_anonymous(name);
                code { @if is_anonymous { (name.get(..12).unwrap_or(name)) } @else { (name) } }
                small { @if users.is_empty() { "unused" } @else { (users.join(", ")) } }
                @if is_split { small.error { "split: its services use different copies" } }
                @if let Some(volume) = stored.filter(|volume| volume.driver != "local") { small { (volume.driver) } }
            }
            td data-label="Node" { (node) }
            td { @match stored.and_then(|volume| volume.size) { Some(size) => (bytes(size)), None => span.quiet { "not counted" } } }
            td { @match copy {
                Some(copy) => {
                    span.error[is_away(copy)] { (copy.state.as_str()) }
                    @let text = activity(copy);
                    @if !text.is_empty() { small.error[has_failed(copy)] { (text) } }
                }
                None => (CopyState::Local.as_str()),
            } }
            td data-label="Standby" {
                @if standbys.is_empty() { span.quiet { "none" } }
                @for (text, is_problem) in &standbys { div.error[*is_problem] { (text) } }
            }
            td data-label="Last backup" { @match copy.and_then(|copy| copy.backup.as_ref()) { Some(status) => (backup(status)), None => span.quiet { "none" } } }
        }
    }
}

fn backup(status: &BackupStatus) -> Html {
    html! {
        @match &status.last { Some(last) => (when(last.at)), None => "none yet" }
        @if status.is_running { small { "running" (progress(status.progress)) } }
        @if !status.error.is_empty() { small.error { "failed: " (status.error) } }
        @if !status.damage.is_empty() { small.error { "verification failed: " (status.damage) } }
    }
}

/// A task's container without the task's id.
fn short(container: &str) -> &str {
    container.rsplit_once('.').filter(|(_, id)| id.len() == 25).map_or(container, |(name, _)| name)
}

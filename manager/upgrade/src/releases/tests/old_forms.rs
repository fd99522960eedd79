//! Generates a history with today's code, and rewrites it into the forms of earlier releases.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, RngExt};
use serde_json::json;
use skep_control::Documents;
use skep_core::release::{Field, PART_BYTES, StoredRelease, as_configs};
use skep_core::stacks::Step;
use skep_proto::labels::{FAILED_LABEL, REVISION_LABEL};
use skep_proto::model::document::records::{ApplyRecord, ApplyStage};
use skep_proto::model::document::{Kind, Stored};
use skep_proto::model::secret::SecretData;
use skep_proto::model::stack::packed::Specs;
use skep_proto::model::stack::release::{Cause, Failure, Release, State, Written};
use skep_proto::model::{ConfigId, ConfigSpec};
use skep_stack::release::replaced;
use skep_stack::{Revision, revisions, unsettled};

use super::cluster::{Cluster, STACK};
use crate::releases::undo_documents::UndoDocument;

/// It fails for good at its first crash, and is no one-off.
const CRASHES: &str = "worker: {image: crashes, restart: 'no', ports: ['80:80']}";
pub const DAMAGED: &str = "{ damaged";

/// The last apply of a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    Judged,
    /// It is written, and is going to fail.
    Open,
    /// The leader has begun to write its undo.
    Undoing,
    /// It takes over a release that has no verdict yet.
    Superseding,
    /// It has changed services, but has stored no revision.
    Unfinished,
}

pub struct Case {
    pub ending: Ending,
    pub cluster: Cluster,
    /// The same cluster in today's form, and without an unfinished apply.
    pub twin: Cluster,
    /// What has become of each revision of the twin.
    pub revisions: Vec<Rewritten>,
    pub mounted: Option<ConfigId>,
    pub has_damaged_release: bool,
}

pub struct Rewritten {
    pub number: u64,
    pub is_judged: bool,
}

/// `rest` are further services.
pub fn file(tag: u64, label: &str, rest: &str) -> String {
    format!("services: {{web: {{image: 'x:{tag}', restart: always, labels: {{own: 'x{label}'}}}}, {rest}}}")
}

pub async fn generate(rng: &mut StdRng) -> Case {
    let endings = [Ending::Judged, Ending::Open, Ending::Undoing, Ending::Superseding, Ending::Unfinished];
    let ending = *endings.choose(rng).unwrap();
    let is_large = rng.random_ratio(1, 8);
    let cluster = Cluster::new();
    // With this noise, the replaced specs continue in parts too.
    let mut noise = vec![0; if is_large { 40_000 } else { 1 }];
    rng.fill_bytes(&mut noise);
    let noise = hex::encode(noise);
    let least = if ending == Ending::Unfinished { 0 } else { 1 };
    for tag in 1..=rng.random_range(least..=4) {
        let rest = if tag > 1 && rng.random_ratio(1, 3) { CRASHES } else { "" };
        cluster.store(&file(tag, &noise, rest)).await;
        cluster.settle();
    }
    let judged = cluster.releases().len();
    match ending {
        Ending::Judged | Ending::Unfinished => {}
        Ending::Open | Ending::Undoing => drop(cluster.store(&file(10, "", CRASHES)).await),
        Ending::Superseding => {
            cluster.store(&file(10, "", "")).await;
            cluster.store(&file(11, "", "")).await;
        }
    }
    if ending == Ending::Undoing {
        cluster.plan_until(|cluster| cluster.releases().last().unwrap().is_changing());
    }
    let twin = cluster.fork();
    let releases = cluster.releases();
    let unfinished = if ending == Ending::Unfinished { Some(write_unfinished(&cluster, rng).await) } else { None };
    for kind in [Kind::Release, Kind::ReleasePart] {
        for document in cluster.state().documents(&kind.prefix()) {
            cluster.execute(Step::remove(&document));
        }
    }

    // The oldest revisions are those of 0.4.0, and the newest may be those of 0.6.0.
    let unjudged = if rng.random() { rng.random_range(0..judged.max(1)) } else { 0 };
    let is_mixed = ending != Ending::Unfinished && rng.random_ratio(1, 3);
    let in_configs = if is_mixed { rng.random_range(unjudged.max(1)..=releases.len()) } else { releases.len() };
    let next = rng.random_range(1..4);
    let mut writer = Writer { cluster: &cluster, rng, is_large, next, numbers: BTreeMap::new() };
    let mut stored = Vec::new();
    for (position, one) in releases.iter().enumerate() {
        let mut number = one.release.number;
        if position < unjudged {
            writer.revision(one, one.release.state.is_bad());
        } else if position < in_configs {
            writer.revision(one, false);
            writer.old_release(one);
        } else {
            number = writer.whole_release(one);
        }
        stored.push(Rewritten { number, is_judged: position >= unjudged });
    }
    let last = stored.last().map_or(0, |last| last.number);
    if let Some((release, attempt)) = unfinished {
        writer.unfinished(release, &attempt, last);
    }
    writer.swap_oldest();
    let has_damaged_release = writer.damage(last);
    let mounted = writer.mount();
    Case { ending, cluster, twin, revisions: stored, mounted, has_damaged_release }
}

/// Returns its release, and its packed attempt.
async fn write_unfinished(cluster: &Cluster, rng: &mut StdRng) -> (Release, Vec<u8>) {
    let before = cluster.history().last_wanted().cloned();
    let rest = if rng.random() { "added: {image: y, restart: always}" } else { "" };
    cluster.store(&file(10, "", rest)).await;
    let new = cluster.history().revisions.pop().unwrap().wanted;
    let mut wanted = before.unwrap_or_else(|| new.clone());
    unsettled::blend(&mut wanted, &new);
    let release = Release { specs: None, replaced: None, ..cluster.releases().pop().unwrap().release };
    (release, revisions::pack(Revision { wanted, ..Revision::default() }))
}

/// The configs of a revision, or of an attempt.
pub fn configs(label: &str, bytes: &[u8]) -> Vec<ConfigSpec> {
    let total = bytes.len().div_ceil(PART_BYTES);
    let mut all = Vec::new();
    for (data, position) in bytes.chunks(PART_BYTES).zip(1..) {
        let mut annotations = as_configs::annotations(STACK, 0, position, total);
        annotations.name = format!("{STACK}.revision.{label}.{position}");
        annotations.labels.insert(REVISION_LABEL.into(), label.into());
        all.push(ConfigSpec { annotations, data: data.to_vec().into(), templating: None });
    }
    all
}

struct Writer<'a> {
    cluster: &'a Cluster,
    rng: &'a mut StdRng,
    is_large: bool,
    /// The number of the next release or undo, as 0.5.0 counts.
    next: u64,
    /// The old number of each release, by its number in the twin.
    numbers: BTreeMap<u64, u64>,
}

impl Writer<'_> {
    fn revision(&mut self, one: &StoredRelease, is_marked_failed: bool) {
        for mut config in configs(&one.release.number.to_string(), &self.padded(one.unpack(Field::Specs).unwrap())) {
            config.annotations.labels.insert(FAILED_LABEL.into(), is_marked_failed.to_string());
            self.cluster.execute(Step::CreateConfig(config));
        }
    }

    /// A reader stops at the end of the compressed JSON.
    fn padded(&self, mut bytes: Vec<u8>) -> Vec<u8> {
        if self.is_large {
            bytes.resize(2 * PART_BYTES + 1, 0);
        }
        bytes
    }

    fn old_release(&mut self, one: &StoredRelease) {
        let whole = Release { specs: None, replaced: None, ..one.release.clone() };
        if self.rng.random_ratio(1, 3) {
            let state = State::Failed(Failure::new(Cause::Stalled, "demo_web", "a retry follows".into()));
            let written = self.written_now();
            let earlier =
                Release { number: self.take_number(), state, written, supersedes: [].into(), ..whole.clone() };
            self.put(&earlier);
        }
        let number = self.take_number();
        let mut release = self.renumbered(whole, number);
        self.record(number, &ApplyRecord::default());
        for (position, object) in replaced::read(one).into_iter().enumerate() {
            let path = Kind::Undo.path(STACK, &format!("{number}.{position}"));
            self.cluster.put(path, UndoDocument(object.into()).content());
        }
        if let State::Undoing(failure) = &mut release.state {
            failure.undo.began = None;
            let undone_versions = std::mem::take(&mut failure.undo.versions);
            let stage = ApplyStage::Running;
            let record = ApplyRecord { stage, undoes: Some(number), undone_versions, ..ApplyRecord::default() };
            let own = self.take_number();
            self.record(own, &record);
        }
        self.put(&release);
    }

    /// Returns its number, which is free in both countings.
    fn whole_release(&mut self, one: &StoredRelease) -> u64 {
        self.next = self.next.max(one.release.number);
        let number = self.take_number();
        let mut release = self.renumbered(Release { revision: number, ..one.release.clone() }, number);
        let revision = revisions::unpack(&one.unpack(Field::Specs).unwrap()).unwrap();
        let bytes = revisions::pack(Revision { number, ..revision });
        let (packed, mut parts) = Field::Specs.pack(STACK, number, &bytes);
        release.specs = Some(Specs { packed, ..release.specs.unwrap() });
        if let Some(bytes) = one.unpack(Field::Replaced) {
            parts.extend(Field::Replaced.pack(STACK, number, &bytes).1);
        }
        for part in parts {
            self.cluster.execute(part.step(&self.cluster.state()).unwrap().unwrap());
        }
        self.put(&release);
        // A client of 0.2.0 has taken the same number.
        if self.rng.random_ratio(1, 4) {
            self.cluster.execute(Step::CreateConfig(configs(&number.to_string(), b"hidden").remove(0)));
        }
        number
    }

    fn unfinished(&mut self, release: Release, attempt: &[u8], after: u64) {
        let number = self.take_number();
        // 0.4.0 has no releases.
        if self.rng.random_ratio(2, 3) {
            self.put(&Release { number, ..release });
        }
        let record = match self.rng.random() {
            true => ApplyRecord { stage: ApplyStage::Running, ..ApplyRecord::default() },
            false => ApplyRecord { failures: vec!["a port is taken".into()], ..ApplyRecord::default() },
        };
        self.record(number, &record);
        for position in 0..if self.is_large { 600 } else { 2 } {
            self.cluster.put(Kind::Target.path(STACK, &format!("{number}.{position:08}.")), SecretData("{}".into()));
        }
        for config in configs(&format!("{after}-1"), &self.padded(attempt.to_vec())) {
            self.cluster.execute(Step::CreateConfig(config));
        }
    }

    /// Two releases then each have the number that the other may need.
    fn swap_oldest(&mut self) {
        let releases = self.cluster.releases();
        let [first, second, _, ..] = &releases[..] else { return };
        let is_plain = |one: &StoredRelease| one.release.state == State::Succeeded && one.release.specs.is_none();
        if is_plain(first) && is_plain(second) && self.rng.random() {
            self.put(&Release { number: second.release.number, ..first.release.clone() });
            self.put(&Release { number: first.release.number, ..second.release.clone() });
        }
    }

    /// Returns whether a release is among the damaged documents.
    fn damage(&mut self, last: u64) -> bool {
        if self.rng.random() {
            return false;
        }
        for kind in [Kind::Apply, Kind::Target, Kind::Undo] {
            self.cluster.put(kind.path(STACK, "900"), SecretData(DAMAGED.into()));
        }
        let interrupted = configs(&(last + 1).to_string(), &vec![0; PART_BYTES + 1]).pop();
        let attempts = [format!("{last}-7"), format!("{}-1", last + 1)].map(|label| configs(&label, b"?").remove(0));
        for config in interrupted.into_iter().chain(attempts) {
            self.cluster.execute(Step::CreateConfig(config));
        }
        let mut paths = (1..=last + 1).map(|number| Release::path(STACK, number));
        let Some(path) = paths.find(|path| self.cluster.state().document(path).is_none()) else { return false };
        self.cluster.put(path, SecretData(DAMAGED.into()));
        true
    }

    fn mount(&mut self) -> Option<ConfigId> {
        if self.rng.random_ratio(2, 3) {
            return None;
        }
        let config = self.cluster.state().configs().choose(self.rng)?.clone();
        let file = json!({"Name": "/history", "UID": "0", "GID": "0", "Mode": 0o444});
        let used = json!({"ConfigID": config.id.to_string(), "ConfigName": config.spec.annotations.name, "File": file});
        let spec = json!({"Name": "reader", "TaskTemplate": {"ContainerSpec": {"Image": "x", "Configs": [used]}}});
        self.cluster.execute(Step::CreateService(skep_docker_json::requests::read_service_spec(spec).unwrap()));
        Some(config.id)
    }

    fn renumbered(&mut self, mut release: Release, number: u64) -> Release {
        self.numbers.insert(release.number, number);
        release.number = number;
        release.author = Some(format!("author of {}", release.revision));
        release.supersedes = release.supersedes.iter().map(|(old, served)| (self.numbers[old], *served)).collect();
        if let State::Undone(failure) = &mut release.state {
            failure.undo.apply = Some(self.take_number());
        }
        release
    }

    fn written_now(&self) -> Option<Written> {
        let state = self.cluster.state();
        Some(Written { at: state.now(), index: state.index() })
    }

    fn take_number(&mut self) -> u64 {
        self.next += 1;
        self.next - 1
    }

    fn put(&self, release: &Release) {
        self.cluster.put(Release::path(STACK, release.number), release.content());
    }

    fn record(&self, number: u64, record: &ApplyRecord) {
        self.cluster.put(Kind::Apply.path(STACK, &format!("{number:012}")), record.content());
    }
}

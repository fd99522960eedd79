//! Revisions in configs, as many as each needs.
//!
//! An incomplete apply of an earlier manager has left no revision, but an *attempt*: the stack as it may be now, in the same
//! format and with the label `REVISION-COUNT`. The next apply removes it.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_backend::apply::{Base64, Change, FileContent, Object};
use skep_backend::release::{PART_BYTES, as_configs};
use skep_backend::state::ClusterState;
use skep_proto::labels::{PART_LABEL, REVISION_LABEL, STACK_LABEL};
use skep_proto::model::{Annotations, Config, FileKind};

use crate::revisions::{self, PackedRevision};

/// Those of one stack.
#[derive(Default)]
pub struct Configs {
    pub revisions: BTreeMap<u64, Vec<Arc<Config>>>,
    /// By the number of the revision before it, and its count.
    pub attempts: BTreeMap<(u64, u64), Vec<Arc<Config>>>,
}

impl Configs {
    pub fn of(state: &dyn ClusterState, stack: &str) -> Self {
        let mut all = Self::default();
        for config in state.configs().into_iter().filter(|config| config.spec.annotations.is_of(stack)) {
            let Some(label) = config.spec.annotations.labels.get(REVISION_LABEL) else { continue };
            let attempt = label.split_once('-').and_then(|(after, count)| after.parse().ok().zip(count.parse().ok()));
            if let Ok(number) = label.parse() {
                all.revisions.entry(number).or_default().push(config);
            } else if let Some(key) = attempt {
                all.attempts.entry(key).or_default().push(config);
            }
        }
        all.revisions.values_mut().chain(all.attempts.values_mut()).for_each(|own| own.sort_by_key(|one| part(one)));
        all
    }

    /// The newest attempt after the revision. One that cannot be read must not block the stack.
    pub fn attempt(&self, after: u64) -> Option<crate::Revision> {
        let mut newest = self.attempts.range((after, 0)..=(after, u64::MAX)).rev();
        newest.find_map(|(_, configs)| revisions::unpack(&join(configs).bytes?).ok())
    }

    pub fn removals(&self, numbers: &[u64]) -> Vec<Change> {
        let remove = |config: &Arc<Config>| {
            Change::new(&config.spec.annotations.name, Object::NoFile(FileKind::Config, config.id.to_string()))
        };
        numbers.iter().filter_map(|number| self.revisions.get(number)).flatten().map(remove).collect()
    }
}

/// The stacks that have such configs, each with the id of one. A stack occurs once for each.
pub fn stacks(state: &dyn ClusterState) -> impl Iterator<Item = (String, u128)> + use<> {
    let own = state.configs().into_iter().filter(|config| config.spec.annotations.labels.contains_key(REVISION_LABEL));
    own.filter_map(|config| Some((config.spec.annotations.labels.get(STACK_LABEL)?.clone(), config.id.0)))
}

/// `configs` are those of one revision, in the order of their parts.
pub fn join(configs: &[Arc<Config>]) -> PackedRevision {
    let parts = Vec::from_iter(configs.iter().filter_map(|config| Some((part(config)?, &config.spec.data[..]))));
    let is_whole = parts.last().is_some_and(|((_, total), _)| *total == parts.len());
    PackedRevision {
        bytes: is_whole.then(|| Vec::from_iter(parts.iter().map(|(_, data)| *data)).concat()),
        is_marked_failed: configs.iter().any(|config| revisions::is_marked_failed(&config.spec.annotations.labels)),
        configs: configs.iter().map(|config| config.spec.annotations.name.clone()).collect(),
    }
}

/// Its position, and the number of parts.
fn part(config: &Config) -> Option<(usize, usize)> {
    let (position, total) = config.spec.annotations.labels.get(PART_LABEL)?.split_once('/')?;
    position.parse().ok().zip(total.parse().ok())
}

/// The changes that store a packed revision.
pub fn store(stack: &str, number: u64, bytes: &[u8]) -> Vec<Change> {
    let total = bytes.len().div_ceil(PART_BYTES);
    let create = |(data, position): (&[u8], usize)| {
        let Annotations { name, labels } = as_configs::annotations(stack, number, (position, total));
        let content = FileContent { labels, template_driver: None, data: Base64(data.to_vec()) };
        Change::new(name, Object::File(FileKind::Config, content))
    };
    bytes.chunks(PART_BYTES).zip(1..).map(create).collect()
}

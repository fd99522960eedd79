//! Shows the specs of releases as configs, named `STACK.revision.NUMBER.PART`.
//!
//! Every client removes a stack object by object, and ends its history by removing these configs.

use std::sync::Arc;

use sha2::{Digest, Sha256};
use skep_proto::labels::{PART_LABEL, REVISION_LABEL, STACK_LABEL};
use skep_proto::model::document::Kind;
use skep_proto::model::stack::packed::AsConfig;
use skep_proto::model::stack::release::Release;
use skep_proto::model::stack::revision::{config_name, config_prefix};
use skep_proto::model::{Annotations, Config, ConfigId, ConfigSpec, Labels, Meta, Version};

use super::{Field, StoredRelease};
use crate::stacks::Step;
use crate::view::View;

pub struct ShownConfig {
    pub config: Arc<Config>,
    of: StoredRelease,
    position: usize,
}

impl ShownConfig {
    /// Those of one stack, or of all.
    pub fn all(state: &View, stack: Option<&str>) -> Vec<Self> {
        let prefix = stack.map_or_else(|| Kind::Release.prefix(), |stack| Kind::Release.path(stack, ""));
        let releases = state.documents(&prefix).into_iter().filter_map(|one| StoredRelease::read(state, one).ok());
        releases.flat_map(|one| Self::of(&one)).collect()
    }

    /// Those with this name, or with an id that begins with it. It unpacks no others.
    pub fn find(state: &View, reference: &str) -> Vec<Self> {
        let is_name = reference.contains('.');
        let documents = state.documents(&Kind::Release.prefix()).into_iter();
        let documents = documents.filter(|one| !is_name || reference.starts_with(&config_prefix(one.namespace())));
        let has_id = |id: ConfigId| id.to_string().starts_with(reference);
        let may_match = |one: &StoredRelease| {
            let first = one.release.specs.as_ref().map(|specs| specs.config.id);
            is_name || first.is_some_and(|first| (0..=one.parts.len()).any(|position| has_id(id_of(first, position))))
        };
        let releases = documents.filter_map(|one| StoredRelease::read(state, one).ok()).filter(may_match);
        let all = releases.flat_map(|one| Self::of(&one));
        all.filter(|one| one.config.spec.annotations.name == reference || has_id(one.config.id)).collect()
    }

    /// The names of those of one release.
    pub fn names(one: &StoredRelease) -> Vec<String> {
        Self::of(one).iter().map(|shown| shown.config.spec.annotations.name.clone()).collect()
    }

    fn of(one: &StoredRelease) -> Vec<Self> {
        let Some(specs) = &one.release.specs else { return Vec::new() };
        let AsConfig { id, version, created_at, labels } = &specs.config;
        let pieces = one.pieces(Field::Specs);
        let number = one.release.number;
        let total = pieces.len();
        let show = |(position, piece): (usize, Option<Vec<u8>>)| {
            let mut annotations = annotations(one.stack(), number, position + 1, total);
            annotations.labels.extend(labels.clone());
            let meta = Meta { version: Version(*version), created_at: *created_at, updated_at: *created_at };
            let spec = ConfigSpec { annotations, data: piece?.into(), templating: None };
            let config = Arc::new(Config { id: id_of(*id, position), meta, spec });
            Some(Self { config, of: one.clone(), position })
        };
        pieces.into_iter().enumerate().filter_map(show).collect()
    }

    /// With the last of its configs, the release leaves the history.
    pub fn removal(&self) -> Step {
        let is_last = self.of.pieces(Field::Specs).iter().flatten().count() == 1;
        match self.of.part(Field::Specs, self.position) {
            Some(part) if !is_last => Step::Together(vec![self.of.with(self.of.release.clone()), Step::remove(part)]),
            _ => self.of.without_specs(),
        }
    }

    /// The labels that say what the config is cannot be changed.
    pub fn with_labels(&self, labels: &Labels) -> Step {
        let mut release: Release = self.of.release.clone();
        if let Some(specs) = &mut release.specs {
            specs.config.labels = added_labels(labels);
            specs.config.version += 1;
        }
        self.of.with(release)
    }
}

/// The name and the labels of a part, which counts from 1.
pub fn annotations(stack: &str, number: u64, part: usize, total: usize) -> Annotations {
    let labels = [
        (STACK_LABEL, stack.to_owned()),
        (REVISION_LABEL, number.to_string()),
        (PART_LABEL, format!("{part}/{total}")),
    ];
    Annotations {
        name: config_name(stack, number, part),
        labels: labels.map(|(key, value)| (key.into(), value)).into(),
    }
}

/// For new specs. Their bytes include the stack, the number and the time, and so give an id that no other config has.
pub fn for_new(bytes: &[u8], state: &View) -> AsConfig {
    let id = Sha256::digest(bytes)[..16].iter().fold(0, |id, byte| id << 8 | u128::from(*byte));
    AsConfig { id: ConfigId(id), version: state.index(), created_at: state.now(), labels: Labels::new() }
}

fn id_of(first: ConfigId, position: usize) -> ConfigId {
    ConfigId(first.0.wrapping_add(position as u128))
}

/// The labels of a config without those that say which revision it is.
pub fn added_labels(all: &Labels) -> Labels {
    let mut labels = all.clone();
    labels.retain(|key, _| ![STACK_LABEL, REVISION_LABEL, PART_LABEL].contains(&key.as_str()));
    labels
}

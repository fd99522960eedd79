//! Revisions and attempts in configs, as many as each needs. Labels say which one a config is a part of.
//!
//! The store refuses to remove a config that a service mounts, and no step changes the labels of one. So such a config
//! stays, and gets a mark, `settings.skep//ordinary-config.ID`. Without that, a later leader would bring its revision
//! back after the revision has left the history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_core::release::{Field, as_configs};
use skep_core::stacks::{Draft, Step};
use skep_core::trial::Trial;
use skep_core::view::View;
use skep_proto::labels::{PART_LABEL, REVISION_LABEL, STACK_LABEL};
use skep_proto::model::Config;
use skep_proto::model::document::Kind;
use skep_proto::model::document::records::ApiSetting;
use skep_proto::model::stack::packed::{AsConfig, Specs};
use skep_proto::model::stack::release::{Release, State};

use super::OldStack;

const MARK: &str = "ordinary-config.";
/// A longer name would not fit into the path of a document. No release has accepted one for a stack.
const MAX_STACK_NAME: usize = 253;

/// Those of one stack.
#[derive(Default)]
pub struct Configs {
    pub revisions: BTreeMap<u64, Parts>,
    pub attempts: BTreeMap<AttemptKey, Parts>,
}

/// The label of an attempt is `AFTER-COUNT`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AttemptKey {
    /// The revision that was the last one then; 0 for none.
    pub after: u64,
    count: u64,
}

/// The configs of one revision or attempt, in their order. There is at least one.
#[derive(Default)]
pub struct Parts(Vec<Arc<Config>>);

impl Configs {
    /// A config whose labels cannot be read is an ordinary one.
    pub fn by_stack(state: &View) -> BTreeMap<String, Self> {
        let mut configs = state.configs();
        configs.retain(|config| config.spec.annotations.labels.contains_key(REVISION_LABEL));
        configs.retain(|config| state.document(&mark_path(config)).is_none());
        configs.sort_by_key(|config| position(config));
        let mut stacks = BTreeMap::<String, Self>::new();
        for config in configs {
            let labels = &config.spec.annotations.labels;
            let Some(stack) = labels.get(STACK_LABEL) else { continue };
            if stack.is_empty() || stack.len() > MAX_STACK_NAME || stack.contains('/') {
                continue;
            }
            let label = &labels[REVISION_LABEL];
            if let Ok(number @ 1..) = label.parse::<u32>() {
                stacks.entry(stack.clone()).or_default().revisions.entry(number.into()).or_default().0.push(config);
            } else if let Some(key) = AttemptKey::parse(label) {
                stacks.entry(stack.clone()).or_default().attempts.entry(key).or_default().0.push(config);
            }
        }
        stacks
    }

    pub fn is_empty(&self) -> bool {
        self.revisions.is_empty() && self.attempts.is_empty()
    }

    /// The numbers of the revisions that have all their parts.
    pub fn whole_revisions(&self) -> impl Iterator<Item = u64> {
        self.revisions.iter().filter(|(_, parts)| parts.is_whole()).map(|(number, _)| *number)
    }
}

impl AttemptKey {
    fn parse(label: &str) -> Option<Self> {
        let (after, count) = label.split_once('-')?;
        Some(Self { after: after.parse().ok()?, count: count.parse().ok()? })
    }
}

impl Parts {
    pub fn first(&self) -> &Config {
        &self.0[0]
    }

    /// `None` if a part is missing, as after an interrupted apply.
    pub fn join(&self) -> Option<Vec<u8>> {
        let pieces: Vec<&[u8]> = self.numbered().map(|config| &config.spec.data[..]).collect();
        self.is_whole().then(|| pieces.concat())
    }

    /// For each config, the step that removes it, or else marks it.
    pub fn retire(&self, state: &View) -> Vec<Step> {
        let retire = |config: &Arc<Config>| match is_mounted(state, config) {
            true => Step::Put(Draft::create("", &mark_name(config), &ApiSetting {})),
            false => Step::RemoveConfig(config.id),
        };
        self.0.iter().map(retire).collect()
    }

    fn is_whole(&self) -> bool {
        let last = self.0.last().and_then(|last| position(last));
        last.is_some_and(|position| position.total == self.numbered().count())
    }

    fn numbered(&self) -> impl Iterator<Item = &Arc<Config>> {
        self.0.iter().filter(|config| position(config).is_some())
    }
}

/// Moves each revision into the release of its number. Its bytes are not read, so a damaged one stays as it is.
pub fn convert(stack: &OldStack<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    for (&number, configs) in &stack.configs.revisions {
        let mut removals = configs.retire(stack.state);
        if stack.holder(number).is_none()
            && let Some(bytes) = configs.join()
        {
            let (packed, parts) = Field::Specs.pack(&stack.name, number, &bytes);
            let specs = Some(Specs { packed, config: shown_as(stack.state, configs, &bytes) });
            let one = stack.release(number);
            let release = match one {
                Some(one) => Release { specs, ..one.release.clone() },
                None => Release { specs, ..unjudged(number) },
            };
            steps.extend(stack.write_parts(&parts));
            steps.push(Step::Together(vec![stack.write(one, release), removals.remove(0)]));
        }
        steps.extend(removals);
    }
    steps
}

/// Removes the marks of configs that are gone.
pub fn remove_outdated_marks(state: &View) -> Vec<Step> {
    let marks = state.documents(&Kind::Setting.path("", MARK));
    if marks.is_empty() {
        return Vec::new();
    }
    let needed: BTreeSet<String> = state.configs().iter().map(|config| mark_path(config)).collect();
    marks.iter().filter(|mark| !needed.contains(&mark.path)).map(|mark| Step::remove(mark)).collect()
}

/// For a revision of 0.4.0 or earlier, which had no releases.
fn unjudged(number: u64) -> Release {
    Release { number, revision: number, is_unjudged: true, state: State::Succeeded, ..Release::default() }
}

/// Docker's API continues to show the same config, unless that one stays and keeps its id.
fn shown_as(state: &View, configs: &Parts, bytes: &[u8]) -> AsConfig {
    let first = configs.first();
    AsConfig {
        id: if is_mounted(state, first) { as_configs::for_new(bytes, state).id } else { first.id },
        version: first.meta.version.0,
        created_at: first.meta.created_at,
        labels: as_configs::added_labels(&first.spec.annotations.labels),
    }
}

fn is_mounted(state: &View, config: &Config) -> bool {
    Trial::of(state).execute(Step::RemoveConfig(config.id)).is_err()
}

/// Which of several parts a config is. Parts are ordered by their numbers.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PartPosition {
    number: usize,
    total: usize,
}

fn position(config: &Config) -> Option<PartPosition> {
    let (number, total) = config.spec.annotations.labels.get(PART_LABEL)?.split_once('/')?;
    Some(PartPosition { number: number.parse().ok()?, total: total.parse().ok()? })
}

fn mark_name(config: &Config) -> String {
    format!("{MARK}{}", config.id)
}

fn mark_path(config: &Config) -> String {
    Kind::Setting.path("", &mark_name(config))
}

//! An incomplete apply of 0.3.0 to 0.5.0 has left no revision, but an *attempt*: the last revision with all objects and
//! fields that the apply may have written. It becomes what such an apply leaves today, the revision of a release that
//! has failed as incomplete. So the next apply still cleans up after it.

use skep_core::release::{Field, StoredRelease, as_configs};
use skep_core::stacks::Step;
use skep_docker_json::time::rfc3339;
use skep_proto::model::Meta;
use skep_proto::model::stack::packed::{AsConfig, Specs};
use skep_proto::model::stack::release::{Cause, Failure, Release, State, Written};
use skep_proto::model::stack::revision::Revision;
use skep_proto::model::stack::wanted::Wanted;
use skep_stack::{revisions, unsettled};

use super::applies::INTERRUPTED;
use super::configs::AttemptKey;
use super::{OldStack, has_begun, numbers};

pub struct Attempt<'a> {
    key: AttemptKey,
    /// Of its first config.
    meta: Meta,
    wanted: Wanted,
    /// The number of the revision that it becomes.
    pub number: u64,
    /// The release that wrote it. 0.4.0 had none, and later versions removed it after an hour.
    pub release: Option<&'a StoredRelease>,
}

impl<'a> Attempt<'a> {
    /// The newest attempt after the last revision that can be read. It contains the earlier ones.
    pub fn of(stack: &'a OldStack<'_>) -> Option<Self> {
        if stack.configs.attempts.is_empty() {
            return None;
        }
        let last = last_revision(stack);
        let mut candidates = stack.configs.attempts.iter().rev().filter(|(key, _)| key.after == last);
        candidates.find_map(|(key, configs)| {
            let wanted = revisions::unpack(&configs.join()?).ok()?.wanted;
            let meta = configs.first().meta;
            let may_have_written_it = |one: &&StoredRelease| {
                one.release.specs.is_none()
                    && !one.release.is_unjudged
                    && !has_begun(&one.release)
                    && one.document.meta.created_at <= meta.created_at
            };
            let release = stack.releases.iter().rfind(may_have_written_it);
            Some(Self { key: *key, meta, wanted, number: numbers::highest(stack).saturating_add(1), release })
        })
    }
}

/// Removes all attempts but the one that counts. That one follows once it is converted.
pub fn remove_outdated(stack: &OldStack<'_>) -> Vec<Step> {
    let current = Attempt::of(stack).map(|attempt| attempt.key);
    let outdated = stack.configs.attempts.iter().filter(|(key, _)| Some(**key) != current);
    outdated.flat_map(|(_, configs)| configs.retire(stack.state)).collect()
}

pub fn convert(stack: &OldStack<'_>) -> Vec<Step> {
    let Some(Attempt { meta, mut wanted, number, release: old, .. }) = Attempt::of(stack) else { return Vec::new() };
    let mut release = old.map(|old| old.release.clone()).unwrap_or_default();
    // An attempt names the fields that may have changed, but not their new values.
    let present = unsettled::specs(&wanted, stack.state);
    wanted.services.extend(present);
    let bytes = revisions::pack(Revision {
        number,
        at: rfc3339(meta.created_at),
        source: release.source.clone(),
        author: release.author.clone(),
        summary: "incomplete".to_owned(),
        // It may equal the revision before it, which a rollback must not skip for that reason.
        is_partly_replaced: true,
        wanted,
        ..Revision::default()
    });
    let (packed, parts) = Field::Specs.pack(&stack.name, number, &bytes);
    let config = AsConfig { created_at: meta.created_at, ..as_configs::for_new(&bytes, stack.state) };
    let why = release.state.failure().map_or(INTERRUPTED, |failure| failure.detail.as_str()).to_owned();
    release = Release {
        number,
        revision: number,
        written: Some(Written { at: meta.created_at, index: meta.version.0 }),
        state: State::Failed(Failure::new(Cause::Incomplete, "", why)),
        specs: Some(Specs { packed, config }),
        ..release
    };
    let mut steps = stack.write_parts(&parts);
    steps.push(stack.write(old, release));
    steps
}

/// The highest revision that has all its parts, in either form; 0 without one.
fn last_revision(stack: &OldStack<'_>) -> u64 {
    let in_configs = stack.configs.whole_revisions().filter(|number| stack.holder(*number).is_none());
    let in_releases = stack.releases.iter().rfind(|one| one.unpack(Field::Specs).is_some());
    in_configs.chain(in_releases.map(|one| one.release.number)).max().unwrap_or(0)
}

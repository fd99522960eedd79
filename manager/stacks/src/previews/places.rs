//! Which previews begin and end. Pure: each function changes the project's document.
//!
//! A push begins a preview. So one that has expired or was removed stays away until its branch moves again.

use std::collections::BTreeMap;

use skep_proto::digest::Digest;
use skep_proto::model::Timestamp;
use skep_proto::model::stack::previews::{Obstacle, Preview, Previews, stack_name};

/// Characters of a branch's name in that of its stack. The names of services and hosts have only 63.
const MAX_NAME: usize = 24;
/// Digits of a commit that are stored.
const COMMIT_DIGITS: usize = 12;

/// The commit of each branch that matches.
pub type Heads = BTreeMap<String, String>;

/// Adds a preview, or renews it. `is_taken` says that the cluster has a stack of that name.
pub fn take(previews: &mut Previews, stack: &str, is_taken: bool, now: Timestamp) -> Result<(), Obstacle> {
    match previews.stacks.get(stack) {
        Some(preview) if preview.is_ending => return Err(Obstacle::Ending),
        Some(_) => {}
        None if is_taken => return Err(Obstacle::NameTaken),
        None if free_places(previews) == 0 => return Err(Obstacle::Full),
        None => {}
    }
    previews.stacks.entry(stack.to_owned()).or_default().renewed_at = now;
    Ok(())
}

/// One whose removal waits for a lost node takes no place.
fn free_places(previews: &Previews) -> u64 {
    previews.settings.max.saturating_sub(previews.stacks.values().filter(|preview| !preview.is_ending).count() as u64)
}

/// Records a complete list of the branches.
pub fn looked(previews: &mut Previews, project: &str, heads: &Heads, is_taken: impl Fn(&str) -> bool, now: Timestamp) {
    for preview in previews.stacks.values_mut() {
        preview.is_ending |= preview.branch.as_ref().is_some_and(|branch| !heads.contains_key(branch));
    }
    let short = |commit: &String| commit.chars().take(COMMIT_DIGITS).collect::<String>();
    let mut known = previews.heads.take().unwrap_or_else(|| {
        // The stale branches of an old repository must not take the places of those that people work on.
        let without: Vec<_> = heads.iter().filter(|(branch, _)| stack_of(previews, branch).is_none()).collect();
        let do_fit = without.len() as u64 <= free_places(previews);
        if do_fit { Heads::new() } else { without.into_iter().map(|(name, id)| (name.clone(), short(id))).collect() }
    });
    known.retain(|branch, _| heads.contains_key(branch));
    previews.waiting = BTreeMap::new();
    previews.problem = None;
    for (branch, commit) in heads {
        if known.get(branch) == Some(&short(commit)) {
            continue;
        }
        match begin(previews, project, branch, &is_taken, now) {
            Ok(()) => _ = known.insert(branch.clone(), short(commit)),
            Err(obstacle) => _ = previews.waiting.insert(branch.clone(), obstacle),
        }
    }
    previews.heads = Some(known);
}

fn begin(
    previews: &mut Previews,
    project: &str,
    branch: &str,
    is_taken: impl Fn(&str) -> bool,
    now: Timestamp,
) -> Result<(), Obstacle> {
    if branch.contains(['#', '&', '?', '=']) {
        return Err(Obstacle::BranchName);
    }
    let [plain, unique] = names(branch).map(|name| stack_name(project, &name));
    let is_free = |stack: &String| !previews.stacks.contains_key(stack) && !is_taken(stack);
    let stack = stack_of(previews, branch).cloned().or_else(|| [plain, unique].into_iter().find(is_free));
    let stack = stack.ok_or(Obstacle::NameTaken)?;
    take(previews, &stack, false, now)?;
    previews.stacks.entry(stack).or_default().branch = Some(branch.to_owned());
    Ok(())
}

fn stack_of<'a>(previews: &'a Previews, branch: &str) -> Option<&'a String> {
    previews.stacks.iter().find(|(_, preview)| preview.branch.as_deref() == Some(branch)).map(|(stack, _)| stack)
}

/// The name that people expect, and one for the case that `fix/a` and `fix-a` both exist.
fn names(branch: &str) -> [String; 2] {
    let words = branch.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let plain = words.into_iter().collect::<Vec<_>>().join("-").to_ascii_lowercase();
    let digest = Digest::of(branch.as_bytes());
    let unique = format!("{:.length$}-{:.4}", plain, digest.hex(), length = MAX_NAME - 5).replace("--", "-");
    let unique = unique.trim_start_matches('-').to_owned();
    [if (1..=MAX_NAME).contains(&plain.len()) { plain } else { unique.clone() }, unique]
}

/// Ends those that have reached their age.
pub fn expire(previews: &mut Previews, now: Timestamp) {
    let expired = previews.stacks.iter().filter(|(_, preview)| previews.ends_at(preview) <= now);
    for stack in expired.map(|(stack, _)| stack.clone()).collect::<Vec<_>>() {
        previews.stacks.entry(stack).and_modify(|preview: &mut Preview| preview.is_ending = true);
    }
}

//! Decides what one mounted path is to have, from the client's offer and from what nodes answer.

use std::collections::BTreeSet;

use skep_proto::model::sent_files::{Ask, Listing, Sample, SentPart, VolumeAnswer, is_image_of, repository};

use super::known::Known;
use super::layout::{Choice, Tree};
use super::messages::{Need, Offer, Offers};
use super::nodes::Nodes;
use super::proposal::{Proposal, SMALL_BYTES};
use super::text;
use crate::StackError;

pub struct Chooser<'a> {
    pub stack: &'a str,
    pub offers: &'a Offers,
    pub known: &'a Known,
    pub nodes: &'a dyn Nodes,
    /// Identifies this apply's decisions to overwrite.
    pub decision: u64,
    pub accepted_losses: &'a BTreeSet<String>,
    pub is_commit: bool,
    /// The last revision was applied from another directory.
    pub is_other_checkout: bool,
    pub is_dry_run: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Outcome {
    pub choice: Choice,
    pub need: Option<Need>,
    /// No plan can be made before the need is met.
    pub is_undecided: bool,
    pub notes: Vec<String>,
    pub warnings: Vec<String>,
    pub refusal: Option<String>,
    pub loss: Option<String>,
    /// To be recorded in its volumes: whether it is data.
    pub set_data: Option<bool>,
}

impl Outcome {
    pub fn unchanged() -> Self {
        Self {
            choice: Choice::Unchanged,
            need: None,
            is_undecided: false,
            notes: vec![],
            warnings: vec![],
            refusal: None,
            loss: None,
            set_data: None,
        }
    }

    fn needs(need: Need) -> Self {
        Self { need: Some(need), is_undecided: true, ..Self::unchanged() }
    }
}

impl Chooser<'_> {
    pub async fn choose(&self, path: &str, tree: &Tree) -> Result<Outcome, StackError> {
        if self.offers.keep.contains(path) {
            let notes = vec![format!("{path} stays as it is in the cluster")];
            return Ok(Outcome { notes, set_data: Some(true), ..Outcome::unchanged() });
        }
        if !tree.is_on_client {
            let notes =
                self.known.latest(path).map(|_| format!("{path} is not here, and stays as it is in the cluster"));
            return Ok(Outcome { notes: notes.into_iter().collect(), ..Outcome::unchanged() });
        }
        let (mut status, _) = merge(self.nodes.ask(tree, &Ask::Status).await);
        if status.is_data && !self.offers.send.contains(path) {
            return Ok(Outcome { notes: vec![text::data(path)], ..Outcome::unchanged() });
        }
        let Some(offer) = self.offers.paths.get(path) else {
            return Ok(Outcome::needs(Need::Id { nested: tree.nested.keys().cloned().collect() }));
        };
        if offer.id.is_empty() {
            return Ok(Outcome::unchanged());
        }
        let same = self.available(self.known.all(path).filter(|part| part.listing == offer.id).collect()).await;
        let current = same.filter(|same| self.known.current(path).any(|part| part.image == same.image));
        // After a failed pre-deploy step, the volume has the step's files, and the tasks are still those of the spec.
        status.is_withheld |= current.is_some() && status.replaced.contains(&offer.id);
        let outcome = match current {
            Some(part) if !status.is_withheld => {
                Outcome { choice: Choice::These(part.clone()), ..Outcome::unchanged() }
            }
            Some(_) | None => {
                let (base, old) = self.base(path).await.unwrap_or_default();
                match Proposal::of(offer, base, old) {
                    Ok(proposal) => self.change(path, tree, offer, &proposal, same, &status).await?,
                    Err(need) => return Ok(Outcome::needs(need)),
                }
            }
        };
        Ok(Outcome { set_data: status.is_data.then_some(false), ..outcome })
    }

    /// The image that was sent last, and its listing.
    async fn base(&self, path: &str) -> Option<(String, Listing)> {
        let part = self.available(self.known.latest(path).into_iter().collect()).await?;
        Some((part.image.clone(), self.nodes.listing(&part.image).await?))
    }

    /// A commit never has the untracked files, so their absence says nothing. The choice holds for later applies,
    /// until one accepts the loss.
    fn keeps_untracked(&self, path: &str, tree: &Tree) -> bool {
        let is_usual = self.is_commit || self.known.latest(path).is_some_and(|part| part.keeps_untracked);
        let is_wanted = self.offers.keep_files.contains(path) || (is_usual && !self.accepted_losses.contains(path));
        is_wanted && !tree.places.is_empty()
    }

    /// Whether git tracked the files that would be lost, although their listing does not say so.
    ///
    /// # Errors
    /// The question for the client's repository.
    fn were_tracked(&self, path: &str, tree: &Tree, offer: &Offer, proposal: &Proposal) -> Result<bool, Need> {
        if tree.places.is_empty() || self.offers.keep_files.contains(path) || !proposal.lacks_tracking() {
            return Ok(false);
        }
        if self.known.of_commits.contains(&proposal.old.id().to_string()) {
            return Ok(true);
        }
        match (proposal.only_deleted(), offer.were_tracked) {
            (Some(_), Some(answer)) => Ok(answer),
            (Some(files), None) if !files.is_empty() => Err(Need::History { files }),
            _ => Ok(false),
        }
    }

    /// `same` has this listing already.
    async fn change(
        &self,
        path: &str,
        tree: &Tree,
        offer: &Offer,
        proposal: &Proposal,
        same: Option<&SentPart>,
        status: &VolumeAnswer,
    ) -> Result<Outcome, StackError> {
        if proposal.new.id().to_string() != offer.id || proposal.new.check().is_err() {
            return Err(StackError::Invalid(format!(
                "the list of the files in {path} is no tree, or does not have its id"
            )));
        }
        let were_tracked = match self.were_tracked(path, tree, offer, proposal) {
            Ok(were_tracked) => were_tracked,
            Err(need) => return Ok(Outcome::needs(need)),
        };
        let keeps_untracked = self.keeps_untracked(path, tree) && !were_tracked;
        if self.offers.keep_files.contains(path) && !keeps_untracked {
            return Ok(Outcome { refusal: Some(text::cannot_keep(path)), ..Outcome::unchanged() });
        }
        let (upload, bytes) = proposal.upload();
        // A comparison follows the upload anyway, and takes longer than a small one that turns out to be in vain.
        if proposal.changes.is_some()
            && bytes <= SMALL_BYTES
            && same.is_none()
            && offer.image.is_empty()
            && !self.is_dry_run
        {
            return Ok(Outcome::needs(upload));
        }
        let answers = proposal.compare(tree, keeps_untracked, self.nodes).await;
        let is_compared = !answers.is_empty() && answers.iter().all(Result::is_ok);
        let (found, unknown) = merge(answers);
        let is_forced = self.offers.send.contains(path);
        let would_mix =
            found.conflicts.count > 0 || (found.modified.count > 0 && found.changes > 0 && proposal.may_have_data());
        let mut outcome = Outcome::unchanged();
        if found.damaged.count > 0 {
            outcome.warnings.push(text::damaged(path));
        }
        if would_mix && !is_forced {
            // Clients print no warnings with a refusal.
            let mut reasons = outcome.warnings;
            reasons.push(match found.conflicts.count {
                0 => text::modified(path, &found.modified),
                _ => text::conflict(path, &found.conflicts),
            });
            return Ok(Outcome { refusal: Some(reasons.join("; ")), ..Outcome::unchanged() });
        }
        let is_copy = tree.places.is_empty();
        // A checkout with ignored files of its own has built them, and their names may differ from build to build.
        let is_bare_clone = self.is_commit || (self.is_other_checkout && !proposal.has_ignored_files());
        let lost = match is_copy {
            true if is_bare_clone => proposal.ignored_and_gone(),
            true => Sample::default(),
            false if is_compared => found.lost,
            false => proposal.lost(keeps_untracked),
        };
        let has_consent = were_tracked && lost.count <= proposal.lost(false).count;
        if lost.count > 0 && !has_consent {
            outcome.loss = Some(match is_copy {
                true => text::not_in_clone(path, &lost),
                false => text::lost(path, &lost, proposal.lacks_tracking()),
            });
        }
        let to_send = if same.is_some() { 0 } else { bytes };
        outcome.notes.push(text::changes(path, &proposal.old, &proposal.new, keeps_untracked, to_send));
        if found.conflicts.count > 0 {
            outcome.notes.push(text::overwritten(path, &found.conflicts));
        }
        if found.blocked.count > 0 {
            outcome.warnings.push(text::blocked(path, &found.blocked));
        }
        if !is_forced {
            outcome.warnings.extend(unknown.iter().map(|why| text::not_compared(path, why)));
        }
        let image = match same {
            Some(same) => same.image.clone(),
            None if offer.image.is_empty() => {
                outcome.need = Some(upload);
                // Stands in for the plan, which is not executed.
                format!("{}@{}", repository(self.stack), offer.id)
            }
            None => self.uploaded(path, offer).await?,
        };
        // Tasks that have started without these files are replaced only if their spec differs.
        let is_repeated = status.is_withheld && unknown.is_none() && same.is_some();
        let overwrite = (is_forced || is_repeated).then_some(self.decision);
        // The plan is executed only once its losses are accepted.
        let discard = (lost.count > 0 && !is_copy).then_some(self.decision);
        let part =
            SentPart { listing: offer.id.clone(), image, overwrite, discard, keeps_untracked, ..SentPart::default() };
        Ok(Outcome { choice: Choice::These(part), ..outcome })
    }

    async fn uploaded(&self, path: &str, offer: &Offer) -> Result<String, StackError> {
        let is_there = is_image_of(&offer.image, self.stack) && self.nodes.fetch(&offer.image).await;
        let listing = if is_there { self.nodes.listing(&offer.image).await } else { None };
        if listing.is_none_or(|listing| listing.id().to_string() != offer.id) {
            return Err(StackError::Invalid(format!(
                "no node has the files that were uploaded for {path}: apply again"
            )));
        }
        Ok(offer.image.clone())
    }

    /// The first part whose image some node has.
    async fn available<'a>(&self, mut parts: Vec<&'a SentPart>) -> Option<&'a SentPart> {
        parts.dedup_by(|a, b| a.image == b.image);
        for part in parts {
            if self.nodes.fetch(&part.image).await {
                return Some(part);
            }
        }
        None
    }
}

/// The answers of all copies as one, and why one is missing.
pub fn merge(answers: Vec<Result<VolumeAnswer, String>>) -> (VolumeAnswer, Option<String>) {
    let mut all = VolumeAnswer::default();
    let mut unknown = None;
    for answer in answers {
        match answer {
            Ok(one) => {
                all.is_data |= one.is_data;
                all.is_withheld |= one.is_withheld;
                all.replaced.extend(one.replaced);
                all.changes = all.changes.max(one.changes);
                for (kept, other) in [
                    (&mut all.conflicts, one.conflicts),
                    (&mut all.modified, one.modified),
                    (&mut all.lost, one.lost),
                    (&mut all.blocked, one.blocked),
                    (&mut all.damaged, one.damaged),
                ] {
                    if other.count > kept.count {
                        *kept = other;
                    }
                }
            }
            Err(why) => unknown = Some(why),
        }
    }
    (all, unknown)
}

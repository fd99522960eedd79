//! Decides what one mounted path is to have, from the client's offer and from what nodes answer.

use skep_proto::model::sent_files::{Ask, Listing, SentPart, VolumeAnswer, is_image_of, repository};

use super::known::Known;
use super::layout::{Choice, Tree};
use super::messages::{Need, Offer, Offers};
use super::nodes::Nodes;
use super::text;
use crate::StackError;

pub struct Chooser<'a> {
    pub stack: &'a str,
    pub offers: &'a Offers,
    pub known: &'a Known,
    pub nodes: &'a dyn Nodes,
    /// Identifies this apply's decisions to overwrite.
    pub decision: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Outcome {
    pub choice: Choice,
    pub need: Option<Need>,
    pub notes: Vec<String>,
    pub warnings: Vec<String>,
    pub refusal: Option<String>,
    /// To be recorded in its volumes: whether it is data.
    pub set_data: Option<bool>,
}

impl Outcome {
    pub fn unchanged() -> Self {
        Self { choice: Choice::Unchanged, need: None, notes: vec![], warnings: vec![], refusal: None, set_data: None }
    }

    fn needs(need: Need) -> Self {
        Self { need: Some(need), ..Self::unchanged() }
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
        let outcome = match (current, &offer.listing) {
            (Some(part), _) if !status.is_withheld => {
                Outcome { choice: Choice::These(part.clone()), ..Outcome::unchanged() }
            }
            (_, None) => return Ok(Outcome::needs(Need::Listing)),
            (_, Some(listing)) => self.change((path, tree), (offer, listing), same, &status).await?,
        };
        Ok(Outcome { set_data: status.is_data.then_some(false), ..outcome })
    }

    /// `same` has this listing already.
    async fn change(
        &self,
        (path, tree): (&str, &Tree),
        (offer, listing): (&Offer, &Listing),
        same: Option<&SentPart>,
        status: &VolumeAnswer,
    ) -> Result<Outcome, StackError> {
        if listing.id().to_string() != offer.id {
            return Err(StackError::Invalid(format!("the list of the files in {path} does not have its id")));
        }
        let (found, unknown) = merge(self.nodes.ask(tree, &Ask::Compare(listing.clone())).await);
        let is_forced = self.offers.send.contains(path);
        let would_mix = found.conflicts.count > 0 || (found.modified.count > 0 && found.changes > 0);
        if would_mix && !is_forced {
            return Ok(match found.conflicts.count {
                0 => Outcome { warnings: vec![text::modified(path, &found.modified)], ..Outcome::unchanged() },
                _ => Outcome { refusal: Some(text::conflict(path, &found.conflicts)), ..Outcome::unchanged() },
            });
        }
        let base = self.available(self.known.latest(path).into_iter().collect()).await;
        let old = match base {
            Some(base) => self.nodes.listing(&base.image).await,
            None => None,
        };
        let base = base.filter(|_| old.is_some()).map(|base| base.image.clone()).unwrap_or_default();
        let old = old.unwrap_or_default();
        let has = old.positions();
        let missing =
            listing.files().enumerate().filter(|(_, (.., digest))| same.is_none() && !has.contains_key(digest));
        let (positions, sizes): (Vec<usize>, Vec<u64>) = missing.map(|(at, (_, _, size, _))| (at, size)).unzip();

        let mut outcome = Outcome::unchanged();
        outcome.notes.push(text::changes(path, (&old, listing), sizes.iter().sum()));
        outcome.notes.extend((found.conflicts.count > 0).then(|| text::overwritten(path, &found.conflicts)));
        outcome.warnings.extend(unknown.iter().filter(|_| !is_forced).map(|why| text::not_compared(path, why)));
        let image = match same {
            Some(same) => same.image.clone(),
            None if offer.image.is_empty() => {
                outcome.need = Some(Need::Upload { base, positions });
                // Stands in for the plan, which is not executed.
                format!("{}@{}", repository(self.stack), offer.id)
            }
            None => self.uploaded(path, offer).await?,
        };
        // Tasks that have started without these files are replaced only if their spec differs.
        let is_repeated = status.is_withheld && unknown.is_none() && same.is_some();
        let overwrite = (is_forced || is_repeated).then_some(self.decision);
        let part = SentPart { listing: offer.id.clone(), image, overwrite, ..SentPart::default() };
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
    let (mut all, mut unknown) = (VolumeAnswer::default(), None);
    for answer in answers {
        match answer {
            Ok(one) => {
                all.is_data |= one.is_data;
                all.is_withheld |= one.is_withheld;
                all.replaced.extend(one.replaced);
                all.changes = all.changes.max(one.changes);
                for (kept, other) in [(&mut all.conflicts, one.conflicts), (&mut all.modified, one.modified)] {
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

//! Which volume a claim has: `shop_data` for the first claim `data` of the namespace `shop`, and `shop_data.2` for the
//! one that is created after it was deleted.
//!
//! A record for each name says which claim had it last. The planner writes it while the claim exists, and nothing
//! removes it. So it does not matter how a claim ends, no node has to answer, and no data is deleted. A claim has the
//! same volume before and after its record is written.

use std::collections::BTreeMap;

use serde_json::Value;
use skep_core::stacks::Draft;
use skep_manifest::kube::{claim_generation, claim_volume};
use skep_proto::model::Document;
use skep_proto::model::document::records::ClaimRecord;
use skep_proto::model::document::{Kind, Stored, Unreadable};

use super::World;
use crate::kinds::known;

impl World {
    /// The volume of the claim with this name, or of the next one.
    pub fn volume_of_claim(&self, namespace: &str, name: &str) -> Result<String, Unreadable> {
        Ok(claim_volume(namespace, namespace, name, self.generation(namespace, name)?))
    }

    /// The generations above 1, by the name of the claim or of the next one.
    pub fn generations(&self, namespace: &str) -> Result<BTreeMap<String, u32>, Unreadable> {
        let records = self.0.documents(&Kind::Claim.path(namespace, ""));
        let mut later = BTreeMap::new();
        for document in records.into_iter().chain(self.documents(known("PersistentVolumeClaim"), Some(namespace))) {
            let generation = self.generation(namespace, document.name())?;
            if generation > 1 {
                later.insert(document.name().to_owned(), generation);
            }
        }
        Ok(later)
    }

    /// The record to store, if the present one is about another claim. One that cannot be read stays.
    pub fn missing_record(&self, claim: &Document, object: &Value) -> Option<Draft> {
        let namespace = claim.namespace();
        let name = claim.name();
        let path = Kind::Claim.path(namespace, name);
        let record = self.claim_record(namespace, name).ok()?;
        let generation = chosen(claim, object).or_else(|| self.generation(namespace, name).ok())?;
        let volume = claim_volume(namespace, namespace, name, generation);
        let wanted = ClaimRecord { claim: claim.id.to_string(), highest: record.highest.max(generation), volume };
        (wanted != record).then(|| Draft::new(self.0.document(&path).as_deref(), path, wanted.content()))
    }

    fn generation(&self, namespace: &str, name: &str) -> Result<u32, Unreadable> {
        let record = self.claim_record(namespace, name)?;
        let next = record.highest.saturating_add(1);
        let Some(claim) = self.document(known("PersistentVolumeClaim"), namespace, name) else { return Ok(next) };
        let own = if claim.id.to_string() == record.claim { record.highest } else { next };
        Ok(chosen(&claim, &claim.object()?).unwrap_or(own))
    }

    /// The default is for a name that no claim has had.
    fn claim_record(&self, namespace: &str, name: &str) -> Result<ClaimRecord, Unreadable> {
        let document = self.0.document(&Kind::Claim.path(namespace, name));
        document.map_or_else(|| Ok(ClaimRecord::default()), |document| document.read())
    }
}

/// The generation that the claim's `volumeName` asks for.
fn chosen(claim: &Document, object: &Value) -> Option<u32> {
    claim_generation(claim.namespace(), claim.namespace(), claim.name(), object["spec"]["volumeName"].as_str()?)
}

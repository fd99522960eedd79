//! Which volume a claim has: `shop_data` for the first claim `data` of the namespace `shop`, and `shop_data.2` for the
//! one that is created after it was deleted.
//!
//! A record for each name says which claim had it last. The planner writes it while the claim exists, and nothing
//! removes it. So it does not matter how a claim ends, no node has to answer, and no data is deleted. A claim has the
//! same volume before and after its record is written.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use skep_backend::stacks::Draft;
use skep_manifest::kube::{claim_generation, claim_volume};
use skep_proto::model::Document;
use skep_proto::model::secret::SecretData;

use super::World;
use super::meta;
use crate::kinds::known;

/// Resource of the records.
const RECORDS: &str = "claims.skep";
/// Since this cluster version, every manager reads the records while it leads.
const RECORDS_VERSION: u32 = 7;

/// The format is kept: fields may only be added.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    /// The id of the last claim's document.
    claim: String,
    /// The highest generation that a claim of this name has had.
    highest: u32,
}

impl World {
    pub fn records_claims(&self) -> bool {
        let nodes = self.0.nodes();
        nodes.iter().all(|node| node.manager.is_none() || node.description.cluster_version >= RECORDS_VERSION)
    }

    /// The volume of the claim with this name, or of the next one.
    pub fn volume_of_claim(&self, namespace: &str, name: &str) -> String {
        claim_volume(namespace, namespace, name, self.generation(namespace, name))
    }

    /// The generations above 1, by the name of the claim or of the next one.
    pub fn generations(&self, namespace: &str) -> BTreeMap<String, u32> {
        let records = self.0.documents(&format!("{RECORDS}/{namespace}/"));
        let all = records.into_iter().chain(self.documents(known("PersistentVolumeClaim"), Some(namespace)));
        let all = all.map(|document| (document.name().to_owned(), self.generation(namespace, document.name())));
        all.filter(|(_, generation)| *generation > 1).collect()
    }

    /// The record to store, if the present one is not about this claim.
    pub fn missing_record(&self, claim: &Document, object: &Value) -> Option<Draft> {
        let (namespace, name) = (claim.namespace(), claim.name());
        let (path, record) = (Document::path(RECORDS, namespace, name), self.record(namespace, name));
        let highest = record.highest.max(chosen(claim, object).unwrap_or_else(|| self.generation(namespace, name)));
        let wanted = Record { claim: claim.id.to_string(), highest };
        let content = SecretData(serde_json::to_vec(&wanted).ok().filter(|_| wanted != record)?.into());
        Some(Draft::new(self.0.document(&path).as_deref(), path, content))
    }

    fn generation(&self, namespace: &str, name: &str) -> u32 {
        let (claim, record) =
            (self.document(known("PersistentVolumeClaim"), namespace, name), self.record(namespace, name));
        let is_recorded = claim.as_ref().is_some_and(|claim| claim.id.to_string() == record.claim);
        let chosen = claim.and_then(|claim| chosen(&claim, &meta::content(&claim)));
        chosen.unwrap_or(record.highest.saturating_add(u32::from(!is_recorded)))
    }

    fn record(&self, namespace: &str, name: &str) -> Record {
        let document = self.0.document(&Document::path(RECORDS, namespace, name));
        document.and_then(|document| serde_json::from_slice(&document.content.0).ok()).unwrap_or_default()
    }
}

/// The generation that the claim's `volumeName` asks for.
fn chosen(claim: &Document, object: &Value) -> Option<u32> {
    claim_generation(claim.namespace(), claim.namespace(), claim.name(), object["spec"]["volumeName"].as_str()?)
}

//! Custom resources: kinds that CustomResourceDefinitions add.
//!
//! | file | does |
//! |---|---|
//! | `definition.rs` | reads a stored definition |
//! | `admission.rs`, `structural.rs` | check a definition that is written, and set its status |
//! | `schema.rs` | the schema of a version: pruning and defaults |
//! | `validate.rs`, `formats.rs`, `pattern.rs` | check an object against it |
//! | `rules.rs` | the same for its rules in CEL |
//! | `json_path.rs` | the paths of columns |
//!
//! An object is stored once, in the storage version of its definition. Versions differ only in their schemas, unless
//! a [webhook](crate::webhook::conversion) converts them.

pub mod admission;
pub mod definition;
mod formats;
pub mod json_path;
mod pattern;
pub mod rules;
pub mod schema;
mod structural;

mod validate;

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use skep_proto::model::{Document, DocumentId, Version};

use crate::kinds::{DEFINITION, Kind, api_version, known};
use crate::schema::Path;
use crate::schema::check::{Empty, Findings};
use crate::schema::rules::Causes;
use crate::view::World;
use definition::{ApiVersion, Definition};

/// The finalizer of a definition that waits for the deletion of its objects.
pub const CLEANUP: &str = "customresourcecleanup.apiextensions.k8s.io";

/// One version of a custom kind.
#[derive(Debug, Clone)]
pub struct CustomKind {
    definition: Arc<Definition>,
    version: usize,
    converted: Arc<Converted>,
}

/// Stored objects that a webhook has converted for one request.
pub type Converted = HashMap<(DocumentId, Version), Value>;

/// The definitions that requests have needed, each read once for each of its versions. `None` for an unreadable one.
#[derive(Default)]
pub struct Definitions(Mutex<Read>);

type Read = HashMap<DocumentId, (Version, Option<Arc<Definition>>)>;

impl Definitions {
    pub fn find(&self, world: &World, group: &str, version: &str, plural: &str) -> Option<Kind> {
        let document = world.document(known(DEFINITION), "", &format!("{plural}.{group}"))?;
        self.kinds(&document).into_iter().find(|kind| (kind.version(), kind.plural()) == (version, plural))
    }

    /// The served versions of all custom kinds.
    pub fn all(&self, world: &World) -> Vec<Kind> {
        self.lock().retain(|id, _| world.0.document_with(*id).is_some());
        world.documents(known(DEFINITION), None).iter().flat_map(|document| self.kinds(document)).collect()
    }

    fn kinds(&self, document: &Document) -> Vec<Kind> {
        let known = self.lock().get(&document.id).filter(|(version, _)| *version == document.meta.version).cloned();
        let (_, definition) = known.unwrap_or_else(|| {
            let read = (document.meta.version, Definition::of(document).map(Arc::new));
            self.lock().insert(document.id, read.clone());
            read
        });
        let Some(definition) = definition else { return Vec::new() };
        let served = (0..definition.versions.len()).filter(|at| definition.versions[*at].is_served);
        served
            .map(|version| {
                CustomKind { definition: Arc::clone(&definition), version, converted: Arc::default() }.into()
            })
            .collect()
    }

    fn lock(&self) -> MutexGuard<'_, Read> {
        self.0.lock()
    }
}

impl CustomKind {
    pub fn definition(&self) -> &Definition {
        &self.definition
    }

    pub fn version(&self) -> &ApiVersion {
        &self.definition.versions[self.version]
    }

    /// All versions of the kind.
    pub fn versions(&self) -> impl Iterator<Item = Kind> {
        (0..self.definition.versions.len())
            .map(|version| Self { version, ..self.with_converted(Converted::new()) }.into())
    }

    pub fn has_webhook(&self) -> bool {
        self.definition.webhook.is_some()
    }

    pub fn with_converted(&self, objects: Converted) -> Self {
        Self { converted: Arc::new(objects), ..self.clone() }
    }

    pub fn converted(&self, document: &Document) -> Option<Value> {
        self.converted.get(&(document.id, document.meta.version)).cloned()
    }

    /// Removes the fields that the schema does not have.
    pub fn prune(&self, object: &mut Value, empty: Empty) -> Findings {
        let mut findings = Findings::default();
        self.version().schema.prune(object, &Path::Root, empty, &mut findings);
        findings
    }

    /// Gives an object this version, with the defaults of the version that it has.
    pub fn complete(&self, object: &mut Value) {
        self.add_defaults(object);
        self.convert(self.version(), object);
    }

    pub fn add_defaults(&self, object: &mut Value) {
        let name = object["apiVersion"].as_str().and_then(|text| text.rsplit('/').next());
        let own = self.definition.versions.iter().find(|version| Some(version.name.as_str()) == name);
        own.unwrap_or(self.version()).schema.add_defaults(object);
    }

    /// The object as it is stored, unless that is left to a webhook.
    pub fn to_storage(&self, object: &mut Value) {
        let storage = self.definition.versions.iter().find(|version| version.is_storage);
        storage
            .filter(|storage| storage.name != self.version().name && !self.has_webhook())
            .inspect(|storage| self.convert(storage, object));
    }

    pub fn convert(&self, to: &ApiVersion, object: &mut Value) {
        to.schema.prune(object, &Path::Root, Empty::Removed, &mut Findings::default());
        object["apiVersion"] = json!(api_version(&self.definition.group, &to.name));
    }

    /// Values that are as in `old` are not checked again, so an object stays changeable when its schema gets stricter.
    /// Returns warnings.
    pub fn validate(&self, object: &Value, old: Option<&Value>, causes: &mut Causes) -> Vec<String> {
        let schema = &self.version().schema;
        validate::value(schema, object, old, &Path::Root, causes);
        if let Some(scale) = &self.version().scale {
            scale.validate(object, causes);
        }
        // Rules may assume that the object has the right types.
        if causes.0.is_empty() { rules::check(schema, object, old, causes) } else { Vec::new() }
    }
}

/// Does with a schema and an object what writes do, for the fuzzer.
pub fn exercise(written: &Value, mut object: Value) {
    let mut causes = Causes::default();
    structural::check(written, "", &mut causes);
    if !causes.0.is_empty() {
        return;
    }
    let Ok(schema) = schema::Schema::of_resource(written) else { return };
    schema.prune(&mut object, &Path::Root, Empty::Removed, &mut Findings::default());
    schema.add_defaults(&mut object);
    validate::value(&schema, &object, None, &Path::Root, &mut causes);
    rules::check(&schema, &object, None, &mut causes);
}

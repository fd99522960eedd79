//! A CustomResourceDefinition (apiextensions.k8s.io/v1) as requests need it.

use serde::Deserialize;
use serde_json::Value;
use skep_proto::model::{Document, DocumentId};

use super::schema::Schema;
use crate::metadata::Metadata;
use crate::schema::rules::Causes;
use crate::webhook::config::ClientConfig;

#[derive(Debug)]
pub struct Definition {
    pub id: DocumentId,
    pub generation: u64,
    pub is_terminating: bool,
    pub group: String,
    pub names: Names,
    pub is_namespaced: bool,
    pub versions: Vec<ApiVersion>,
    pub webhook: Option<ConversionWebhook>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Names {
    pub plural: String,
    pub singular: String,
    pub kind: String,
    pub list_kind: String,
    pub short_names: Vec<String>,
    pub categories: Vec<String>,
}

#[derive(Debug)]
pub struct ApiVersion {
    pub name: String,
    pub is_served: bool,
    pub is_storage: bool,
    /// For every request, if it is deprecated.
    pub warning: Option<String>,
    pub schema: Schema,
    pub has_status: bool,
    pub scale: Option<ScalePaths>,
    pub columns: Vec<Column>,
    /// Paths without their first dot.
    pub selectable: Vec<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ScalePaths {
    pub spec_replicas_path: String,
    pub status_replicas_path: String,
    pub label_selector_path: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Column {
    pub name: String,
    pub r#type: String,
    pub format: String,
    pub description: String,
    pub priority: i32,
    pub json_path: String,
}

/// `spec` as it is written, without the schemas.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Spec {
    pub group: String,
    pub names: Names,
    pub scope: String,
    pub versions: Vec<VersionSpec>,
    pub conversion: Conversion,
    pub preserve_unknown_fields: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Conversion {
    pub strategy: String,
    pub webhook: Option<ConversionWebhook>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ConversionWebhook {
    pub client_config: ClientConfig,
    pub conversion_review_versions: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct VersionSpec {
    pub name: String,
    served: bool,
    pub storage: bool,
    deprecated: bool,
    deprecation_warning: Option<String>,
    pub subresources: Subresources,
    pub additional_printer_columns: Vec<Column>,
    pub selectable_fields: Vec<SelectableField>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Subresources {
    status: Option<serde::de::IgnoredAny>,
    pub scale: Option<ScalePaths>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SelectableField {
    pub json_path: String,
}

impl Spec {
    /// Of a stored definition, without building its schemas.
    pub fn of(document: &Document) -> Option<Self> {
        #[derive(Deserialize)]
        struct Object {
            spec: Spec,
        }
        serde_json::from_slice::<Object>(&document.content.0).ok().map(|object| object.spec)
    }
}

/// The schema of the version at this position, as it is written.
pub fn written_schema(definition: &Value, version: usize) -> &Value {
    &definition["spec"]["versions"][version]["schema"]["openAPIV3Schema"]
}

impl Definition {
    /// `None` if the document cannot be read. Its kind is then not served, and its objects stay.
    pub fn of(document: &Document) -> Option<Self> {
        let object = document.object().ok()?;
        let metadata = Metadata::of(document);
        let Spec { group, names, scope, versions, conversion, .. } = Spec::deserialize(&object["spec"]).ok()?;
        let version = |(at, spec): (usize, VersionSpec)| {
            let plain = || format!("{group}/{} {} is deprecated", spec.name, names.kind);
            Some(ApiVersion {
                warning: spec.deprecated.then(|| spec.deprecation_warning.clone().unwrap_or_else(plain)),
                schema: Schema::of_resource(written_schema(&object, at)).ok()?,
                name: spec.name,
                is_served: spec.served,
                is_storage: spec.storage,
                has_status: spec.subresources.status.is_some(),
                scale: spec.subresources.scale,
                columns: spec.additional_printer_columns,
                selectable: spec
                    .selectable_fields
                    .iter()
                    .map(|field| field.json_path.trim_start_matches('.').into())
                    .collect(),
            })
        };
        Some(Self {
            id: document.id,
            webhook: if conversion.strategy == "Webhook" { conversion.webhook } else { None },
            generation: metadata.generation,
            is_terminating: metadata.is_terminating(),
            versions: versions.into_iter().enumerate().map(version).collect::<Option<_>>()?,
            is_namespaced: scope == "Namespaced",
            group,
            names,
        })
    }
}

/// The value at a path such as `.spec.replicas`.
pub fn at<'a>(object: &'a Value, path: &str) -> &'a Value {
    path.split('.').skip(1).fold(object, |value, key| &value[key])
}

impl ScalePaths {
    pub(super) fn validate(&self, object: &Value, causes: &mut Causes) {
        for path in [&self.spec_replicas_path, &self.status_replicas_path] {
            let value = at(object, path);
            if !value.is_null() && value.as_u64().is_none_or(|count| i32::try_from(count).is_err()) {
                causes.invalid(path, value, "should be a non-negative integer of 32 bits");
            }
        }
    }
}

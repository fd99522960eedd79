//! The kinds of skep's own documents. `docs/internals/formats.md` lists them, and `proto/testdata/documents` has samples.

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::records::{
    Activity, ApiSetting, ApplyRecord, ClaimRecord, SealingKey, SessionKey, TokenRecord, Webhook, WorkloadProblem,
};
use super::{Document, Stored, Unreadable};
use crate::model::certificate::{AcmeAccount, CertificateRecord};
use crate::model::follow::Follow;
use crate::model::image_transfer::LocalImages;
use crate::model::kube::applied::AppliedPods;
use crate::model::kube::data;
use crate::model::kube::namespace::Namespace;
use crate::model::kube::record::PodRecord;
use crate::model::registry_auth::Logins;
use crate::model::route::closed::ClosedRoute;
use crate::model::route::ingress::IngressRoutes;
use crate::model::stack::Stack;
use crate::model::stack::packed::Part;
use crate::model::stack::points::Points;
use crate::model::stack::policy::Policy;
use crate::model::stack::previews::Previews;
use crate::model::stack::release::Release;
use crate::model::way_in::{HostRecords, WayIn};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    AcmeAccount,
    Activity,
    Applied,
    Apply,
    Certificate,
    Claim,
    ClosedRoute,
    Follow,
    Images,
    HostRecords,
    SessionKey,
    Logins,
    Namespace,
    Pod,
    Points,
    Policy,
    Previews,
    Problem,
    Release,
    ReleasePart,
    Routes,
    SealingKey,
    Setting,
    Stack,
    Target,
    Token,
    Undo,
    WayIn,
    Webhook,
}

/// What is checked of a target, which 0.3.0 to 0.5.0 stored for each change of an apply. The migration removes it.
#[derive(Serialize, Deserialize)]
pub(super) struct TargetOutline {
    phase: usize,
    name: String,
    wanted: Map<String, Value>,
}

impl Stored for TargetOutline {
    const KIND: Kind = Kind::Target;
}

/// The same for what a release of 0.5.0 has replaced. The migration moves it into that release.
#[derive(Serialize, Deserialize)]
pub(super) struct UndoOutline {
    name: String,
    earlier: Map<String, Value>,
}

impl Stored for UndoOutline {
    const KIND: Kind = Kind::Undo;
}

impl Kind {
    pub const ALL: [Self; 29] = [
        Self::AcmeAccount,
        Self::Activity,
        Self::Applied,
        Self::Apply,
        Self::Certificate,
        Self::Claim,
        Self::ClosedRoute,
        Self::Follow,
        Self::Images,
        Self::HostRecords,
        Self::SessionKey,
        Self::Logins,
        Self::Namespace,
        Self::Pod,
        Self::Points,
        Self::Policy,
        Self::Previews,
        Self::Problem,
        Self::Release,
        Self::ReleasePart,
        Self::Routes,
        Self::SealingKey,
        Self::Setting,
        Self::Stack,
        Self::Target,
        Self::Token,
        Self::Undo,
        Self::WayIn,
        Self::Webhook,
    ];

    /// `None` for an object of Kubernetes, and for a kind of a later release.
    pub fn of(document: &Document) -> Option<Self> {
        let resource = document.resource();
        Self::ALL.into_iter().find(|kind| kind.resource() == resource)
    }

    pub const fn resource(self) -> &'static str {
        match self {
            Self::AcmeAccount => "acme-accounts.skep",
            Self::Activity => "activities.skep",
            Self::Applied => "applied.skep",
            Self::Apply => "applies.skep",
            Self::Certificate => "certificates.skep",
            Self::Claim => "claims.skep",
            Self::ClosedRoute => "closed-routes.skep",
            Self::Follow => "follows.skep",
            Self::HostRecords => "host-records.skep",
            Self::SessionKey => "keys.skep",
            Self::Logins => "logins.skep",
            Self::Namespace => "networks.skep",
            Self::Pod => "pods.skep",
            Self::Images => "images.skep",
            Self::Points => "points.skep",
            Self::Policy => "policies.skep",
            Self::Previews => "previews.skep",
            Self::Problem => "problems.skep",
            Self::Release => "releases.skep",
            Self::ReleasePart => "release-parts.skep",
            Self::Routes => "routes.skep",
            Self::SealingKey => "sealing-keys.skep",
            Self::Setting => "settings.skep",
            Self::Stack => "stacks.skep",
            Self::Target => "targets.skep",
            Self::Token => "tokens.skep",
            Self::Undo => "undo.skep",
            Self::WayIn => "way-in.skep",
            Self::Webhook => "webhooks.skep",
        }
    }

    /// The namespace is empty for what belongs to none. With an empty name it is the prefix of the namespace's paths.
    pub fn path(self, namespace: &str, name: &str) -> String {
        Document::path(self.resource(), namespace, name)
    }

    /// The beginning of all paths of this kind.
    pub fn prefix(self) -> String {
        format!("{}/", self.resource())
    }
}

impl Document {
    /// Whether it is none of Kubernetes' objects, even if this release does not know its kind.
    pub fn is_own(&self) -> bool {
        self.resource().ends_with(".skep")
    }

    /// Reads a document of any kind as its users do.
    ///
    /// # Errors
    /// [`Unreadable`].
    pub fn check(&self) -> Result<(), Unreadable> {
        match Kind::of(self) {
            Some(Kind::AcmeAccount) => self.read::<AcmeAccount>().map(drop),
            Some(Kind::Activity) => self.read::<Activity>().map(drop),
            Some(Kind::Applied) => self.read::<AppliedPods>().map(drop),
            Some(Kind::Apply) => self.read::<ApplyRecord>().map(drop),
            Some(Kind::Certificate) => self.read::<CertificateRecord>().map(drop),
            Some(Kind::Claim) => self.read::<ClaimRecord>().map(drop),
            Some(Kind::ClosedRoute) => self.read::<ClosedRoute>().map(drop),
            Some(Kind::Follow) => self.read::<Follow>().map(drop),
            Some(Kind::Logins) => self.read::<Logins>().map(drop),
            Some(Kind::SealingKey) => self.read::<SealingKey>().map(drop),
            Some(Kind::HostRecords) => self.read::<HostRecords>().map(drop),
            Some(Kind::SessionKey) => self.read::<SessionKey>().map(drop),
            Some(Kind::Namespace) => self.read::<Namespace>().map(drop),
            Some(Kind::Pod) => self.read::<PodRecord>().map(drop),
            Some(Kind::Images) => self.read::<LocalImages>().map(drop),
            Some(Kind::Points) => self.read::<Points>().map(drop),
            Some(Kind::Policy) => self.read::<Policy>().map(drop),
            Some(Kind::Previews) => self.read::<Previews>().map(drop),
            Some(Kind::Problem) => self.read::<WorkloadProblem>().map(drop),
            Some(Kind::Routes) => self.read::<IngressRoutes>().map(drop),
            Some(Kind::Setting) => self.read::<ApiSetting>().map(drop),
            Some(Kind::Stack) => self.read::<Stack>().map(drop),
            Some(Kind::Target) => self.read::<TargetOutline>().map(drop),
            Some(Kind::Release) => self.read::<Release>().map(drop),
            Some(Kind::ReleasePart) => self.read::<Part>().map(drop),
            Some(Kind::Undo) => self.read::<UndoOutline>().map(drop),
            Some(Kind::Token) => self.read::<TokenRecord>().map(drop),
            Some(Kind::WayIn) => self.read::<WayIn>().map(drop),
            Some(Kind::Webhook) => self.read::<Webhook>().map(drop),
            // Nothing in this release depends on it.
            None if self.is_own() => self.parse::<IgnoredAny>().map(drop),
            None if data::is_data(&self.path) => self.object().and_then(|_| data::of_document(self)).map(drop),
            None => self.object().map(drop),
        }
    }
}

//! Why the routes of a service are refused.

use super::MAX_ROUTES;
use crate::labels::ROUTE_LABEL;
use crate::model::autoscale::AutoscaleError;
use crate::model::canary::CanaryError;
use crate::settings::{self, Type};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RouteError {
    #[error("there are options for the label {label}, which is missing")]
    MissingLabel { label: String },
    #[error("the label {label} {why}")]
    Label { label: String, why: RouteFault },
    #[error("the service has two routes for {address}")]
    Duplicate { address: String },
    #[error("a service has at most {MAX_ROUTES} routes")]
    TooMany,
    #[error("a service on the network {network} cannot have a route: remove the network")]
    Network { network: String },
    #[error(transparent)]
    Autoscale(#[from] AutoscaleError),
    #[error(transparent)]
    Canary(#[from] CanaryError),
}

/// What is wrong with one route. The text continues a sentence that names its label.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RouteFault {
    #[error("is for http or https, not {scheme:?}: publish a port instead")]
    Scheme { scheme: String },
    #[error("has the invalid path {path:?}: write a plain prefix, like /api")]
    Path { path: String },
    #[error("is like shop.example.com, or shop.example.com/api -> 3000; not {text:?}")]
    Host { text: String },
    #[error("has the unknown option {option}; these exist: {}", settings::option_names(ROUTE_LABEL))]
    UnknownOption { option: String },
    #[error("has the {option} {value:?}, but that is {what}")]
    Value { option: String, value: String, what: Expected },
    #[error("needs a host for its certificate")]
    NoHost,
    #[error("has a weight, which needs a group")]
    NoGroup,
    #[error("has {option}, which needs {needed}")]
    MissingOption { option: &'static str, needed: &'static str },
    #[error("has both redirect-to and redirect-url: remove one")]
    TwoRedirects,
    #[error("has redirect-status, which needs redirect-to or redirect-url")]
    NoRedirect,
    #[error("has hsts-preload, which needs hsts-subdomains and an hsts of 1y or more")]
    Preload,
    #[error("has cors-credentials for all origins, so any site could act as a user: list them")]
    PublicCredentials,
}

/// What an option of a route may be.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Expected {
    #[error("{0}")]
    Type(&'static Type),
    #[error("a port")]
    Port,
    #[error("only for a secret in the option tls")]
    TlsSecret,
    #[error("not supported")]
    Supported,
}

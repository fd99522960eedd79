//! A request's rule, and the address by which it was found.

use std::sync::Arc;

use hyper::header::HOST;
use hyper::http::request::Parts;
use skep_proto::model::route::filters::template::Variables;
use skep_proto::model::route::path;

use super::Origin;
use crate::table::Rule;

pub struct Selection {
    pub rule: Arc<Rule>,
    pub origin: Origin,
    /// In lower case, without a port or a final dot.
    pub host: String,
}

/// In its normal form: the rules of an authentication service must not be evaded by another spelling.
pub struct Address<'a> {
    selection: &'a Selection,
    method: &'a str,
    authority: String,
    target: String,
}

impl Selection {
    pub fn address<'a>(&'a self, head: &'a Parts) -> Address<'a> {
        let written = head.headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
        let port = written.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
        let authority = port.map_or_else(|| self.host.clone(), |port| format!("{}:{port}", self.host));
        let path = path::normalised(head.uri.path()).unwrap_or_default();
        let target = head.uri.query().map_or_else(|| path.to_string(), |query| format!("{path}?{query}"));
        Address { selection: self, method: head.method.as_str(), authority, target }
    }
}

impl Address<'_> {
    pub fn variables(&self) -> Variables<'_> {
        let Self { selection, method, authority, target } = self;
        let scheme = if selection.origin.is_https { "https" } else { "http" };
        Variables { scheme, host: &selection.host, authority, method, target }
    }
}

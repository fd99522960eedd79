//! The secrets that routes use.

use std::collections::BTreeMap;

use skep_proto::model::route::{Route, Tls};
use skep_proto::model::users::{Users, UsersError};

use super::pem::{self, PairError};
use crate::store::State;

/// The maximum size in bytes of a secret that a route uses.
pub const MAX_SECRET: usize = 200 << 10;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    #[error("secret not found: {name}")]
    NotFound { name: String },
    #[error("the secret {name} has more than {MAX_SECRET} bytes, the limit for a route")]
    TooLarge { name: String },
    #[error("the secret {name} is unusable: {why}")]
    Certificate { name: String, why: PairError },
    #[error("the secret {name} is unusable: {why}")]
    Users { name: String, why: UsersError },
}

/// Checks each secret once, however many routes use it.
pub struct Secrets<'a> {
    state: &'a State,
    certificates: BTreeMap<Tls, Result<(), SecretError>>,
    users: BTreeMap<String, Result<(), SecretError>>,
}

impl<'a> Secrets<'a> {
    pub fn new(state: &'a State) -> Self {
        Self { state, certificates: BTreeMap::new(), users: BTreeMap::new() }
    }

    pub fn check_certificate(&mut self, tls: &Tls) -> Result<(), SecretError> {
        let (Tls::Secret { chain, key }, state) = (tls, self.state) else { return Ok(()) };
        let check = || {
            pem::check_pair(&read(state, chain)?, &read(state, key)?)
                .map_err(|why| SecretError::Certificate { name: chain.clone(), why })
        };
        self.certificates.entry(tls.clone()).or_insert_with(check).clone()
    }

    pub fn check_users(&mut self, route: &Route) -> Result<(), SecretError> {
        let name = &route.basic_auth;
        let state = self.state;
        if name.is_empty() {
            return Ok(());
        }
        let check =
            || Users::read(&read(state, name)?).map(drop).map_err(|why| SecretError::Users { name: name.clone(), why });
        self.users.entry(name.clone()).or_insert_with(check).clone()
    }
}

pub fn read(state: &State, name: &str) -> Result<String, SecretError> {
    let data = &state.secrets().named(name).ok_or_else(|| SecretError::NotFound { name: name.to_owned() })?.spec.data.0;
    if data.len() > MAX_SECRET {
        return Err(SecretError::TooLarge { name: name.to_owned() });
    }
    Ok(String::from_utf8_lossy(data).into())
}

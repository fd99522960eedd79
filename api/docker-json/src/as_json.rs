//! For `#[serde(with)]`: specs of the model in messages and stored formats that have Docker's JSON.

use std::collections::BTreeMap;

use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use skep_proto::model::{NetworkSpec, ServiceSpec};

use crate::RequestError;
use crate::requests::{network_create, read_network, read_service_spec, service_spec};

pub trait AsJson: Sized {
    type Json: Serialize + DeserializeOwned;

    fn to_json(&self) -> Self::Json;

    /// # Errors
    /// For an invalid spec.
    fn from_json(json: Self::Json) -> Result<Self, RequestError>;
}

/// # Errors
/// Those of the serializer.
pub fn serialize<T: AsJson, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
    value.to_json().serialize(serializer)
}

/// # Errors
/// For an invalid spec.
pub fn deserialize<'de, T: AsJson, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    T::from_json(Deserialize::deserialize(deserializer)?).map_err(D::Error::custom)
}

impl AsJson for ServiceSpec {
    type Json = Value;

    fn to_json(&self) -> Value {
        service_spec(self)
    }

    fn from_json(json: Value) -> Result<Self, RequestError> {
        read_service_spec(json)
    }
}

impl AsJson for NetworkSpec {
    type Json = Value;

    fn to_json(&self) -> Value {
        network_create(self)
    }

    fn from_json(json: Value) -> Result<Self, RequestError> {
        let name = json["Name"].as_str().unwrap_or_default().to_owned();
        read_network(&name, json)
    }
}

impl<T: AsJson> AsJson for (T, T) {
    type Json = (T::Json, T::Json);

    fn to_json(&self) -> Self::Json {
        (self.0.to_json(), self.1.to_json())
    }

    fn from_json((first, second): Self::Json) -> Result<Self, RequestError> {
        Ok((T::from_json(first)?, T::from_json(second)?))
    }
}

impl<T: AsJson> AsJson for BTreeMap<String, T> {
    type Json = BTreeMap<String, T::Json>;

    fn to_json(&self) -> Self::Json {
        self.iter().map(|(name, value)| (name.clone(), value.to_json())).collect()
    }

    fn from_json(json: Self::Json) -> Result<Self, RequestError> {
        let read = |(name, json)| match T::from_json(json) {
            Ok(value) => Ok((name, value)),
            Err(why) => Err(RequestError::bad_request(format_args!("{name}: {why}"))),
        };
        json.into_iter().map(read).collect()
    }
}

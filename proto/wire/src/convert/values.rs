//! The values of a ConfigMap, a Secret or a task's identity, which travel to a node as the content of a file.

use prost::Message;
use skep_proto::model::kube::data::Values;
use skep_proto::model::secret::SecretData;
use skep_proto::model::session::FileContent;

use crate::session as wire;

pub fn encode_values(values: Values) -> FileContent {
    FileContent { data: SecretData(wire::Values { values }.encode_to_vec().into()), template: false }
}

pub fn decode_values(content: &FileContent) -> Option<Values> {
    wire::Values::decode(content.data.0.clone()).ok().map(|message| message.values)
}

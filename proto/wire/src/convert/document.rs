//! Documents.

use super::field::record;
use crate::objects as wire;
use skep_proto::model::Document;

record!(Document { id, meta, path, content });

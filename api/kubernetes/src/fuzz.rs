//! Entry points for `tests/fuzz`. None panics, and each has bounded work for any input.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use crate::kinds::known;
use crate::patch::{self, FieldManager, Layout, Rules};
use crate::schema::rules::{self, Causes};
use crate::schema::{Path, check, complete, protobuf};
use crate::selector::Selector;
use crate::view::hidden::hide;
use crate::{request, stream};

/// Reads a body in protobuf; the bytes follow the magic number.
pub fn protobuf(bytes: &[u8]) {
    body(&[protobuf::MAGIC, bytes].concat());
}

/// Reads a body in JSON, YAML or protobuf, checks it as a Deployment, and shows it to a viewer.
pub fn body(bytes: &[u8]) {
    let Ok(mut object) = request::parse(bytes, "application/yaml") else { return };
    if check::check("apps/v1.Deployment", &mut object).wrong.is_empty() {
        complete("apps/v1.Deployment", &mut object);
        rules::validate("apps/v1.Deployment", &object, &Path::Root, &mut Causes::default());
        hide(known("Deployment"), &mut object);
    }
}

/// Applies each kind of patch; the bytes are `[OBJECT, PATCH]` in JSON.
pub fn patch(bytes: &[u8]) {
    let Ok((object, body)) = serde_json::from_slice::<(Value, Value)>(bytes) else { return };
    let _ = patch::json(&mut object.clone(), &body);
    let layout = Layout::of(known("Deployment"));
    let named = |name| FieldManager { name, subresource: "" };
    let _ = patch::strategic(layout, &mut object.clone(), &body, Rules::Patch);
    let mut merged = object.clone();
    patch::merge(&mut merged, &body);
    if let Ok(Ok(applied)) = patch::apply(layout, Some(&object), &body, named("one"), true) {
        let _ = patch::track(layout, &applied, &mut merged, named("other"));
        let _ = patch::apply(layout, Some(&merged), &object, named("one"), false);
    }
}

/// Checks a schema, and an object against it; the bytes are `[SCHEMA, OBJECT, PATH OF A COLUMN]` in JSON.
pub fn custom_resource(bytes: &[u8]) {
    let Ok((schema, object, path)) = serde_json::from_slice::<(Value, Value, String)>(bytes) else { return };
    let _ = crate::custom::json_path::first(&object, &path);
    crate::custom::exercise(&schema, object);
}

/// Reads the text as a label selector and as a field selector.
pub fn selector(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    for (labels, fields) in [(&*text, ""), ("", &*text)] {
        let _ = Selector::read(Some(known("Pod")), labels, fields).map(|selector| selector.matches(&Value::Null));
    }
}

/// Serves a SPDY connection on which a client sends these bytes.
pub fn spdy(bytes: &[u8]) {
    let connection = stream::spdy::serve(tokio::io::join(bytes, tokio::io::sink()), |mut streams| async move {
        while streams.recv().await.is_some() {}
    });
    tokio::runtime::Builder::new_current_thread().build().expect("it needs no resources").block_on(connection);
}

/// Reads the answer of a webhook about a Deployment. A patch may be given as JSON, which mutates better than base64.
pub fn webhook(bytes: &[u8]) {
    let Ok(mut answer) = request::parse(bytes, "") else { return };
    if let Some(patch @ Value::Array(_)) = answer.pointer_mut("/response/patch") {
        *patch = BASE64_STANDARD.encode(patch.to_string()).into();
    }
    let object = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "a"}, "spec": {}});
    crate::webhook::admission::exercise(known("Deployment"), object.clone(), &answer);
    crate::webhook::conversion::exercise(known("Deployment"), object, &answer);
}

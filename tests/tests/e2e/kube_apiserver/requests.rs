//! Random requests, and what can be compared in their answers.

use serde_json::{Value, json};
use skep_tests::chaos::Random;
use skep_tests::kubernetes::{Client, JSON, MERGE_PATCH};

use super::objects::{Kind, metadata_changes};

const INVALID: &str = "invalid";
const NAMES: [&str; 2] = ["one", "two"];

/// Uids and versions differ between servers, so a request names the objects that have them.
#[derive(Debug)]
pub struct Request {
    method: &'static str,
    path: String,
    media_type: &'static str,
    body: Value,
    /// The path of the owner, and whether its deletion waits.
    owner: Option<(String, bool)>,
    /// The path of the object to which the body is a change.
    based_on: Option<String>,
}

impl Request {
    pub fn random(random: &mut Random, kinds: &[&Kind], namespace: &str) -> Self {
        let index = random.below(kinds.len() as u64) as usize;
        let kind = kinds[index];
        let name = *random.pick(&NAMES);
        let collection = kind.collection(namespace);
        let object = format!("{collection}/{name}");
        let mut change = match random.below(3) {
            0 => json!({"metadata": pick(random, &metadata_changes())}),
            _ => pick(random, &kind.changes),
        };
        let mut whole = json!({"apiVersion": kind.version, "kind": kind.name, "metadata": {"name": name}});
        merge(&mut whole, &kind.base);
        if random.below(3) > 0 {
            merge(&mut whole, &change);
        }
        // Owners are of an earlier kind, so that no object waits for itself.
        let owner = (index > 0 && random.below(3) == 0).then(|| {
            let collection = random.pick(&kinds[..index]).collection(namespace);
            (format!("{collection}/{}", random.pick(&NAMES)), random.below(2) == 0)
        });
        let request =
            |method, path, media_type, body| Self { method, path, media_type, body, owner: None, based_on: None };
        let mut request = match random.below(13) {
            0..=2 => Self { owner, ..request("POST", collection, JSON, whole) },
            3 => Self { based_on: Some(object.clone()), ..request("PUT", object, JSON, change) },
            4 | 5 => Self { owner, ..request("PATCH", object, MERGE_PATCH, change) },
            6 => request("PATCH", object, "application/strategic-merge-patch+json", change),
            7 => {
                let patch = json!([[{"op": "remove", "path": "/metadata/finalizers"}],
                    [{"op": "add", "path": "/metadata/labels/more", "value": "1"}],
                    [{"op": "test", "path": "/metadata/labels/tier", "value": "a"}, {"op": "remove", "path": "/metadata/labels"}]]);
                request("PATCH", object, "application/json-patch+json", pick(random, &patch))
            }
            8..=10 => {
                let path = format!(
                    "{object}?fieldValidation=Strict&fieldManager={}&force={}",
                    random.pick(&["a", "b"]),
                    random.below(3) == 0
                );
                request("PATCH", path, "application/apply-patch+yaml", whole)
            }
            11 if kind.name == "Widget" => {
                // After a value of a wrong type, which it ignores here, Kubernetes forgets who owns the fields.
                if change["spec"]["size"].is_string() {
                    change = json!({});
                }
                change["status"] = json!({"seen": random.below(3)});
                request("PATCH", format!("{object}{}", random.pick(&["", "/status"])), MERGE_PATCH, change)
            }
            _ => {
                let policy = random.pick(&["Background", "Foreground", "Orphan"]);
                request("DELETE", object, JSON, json!({"propagationPolicy": policy}))
            }
        };
        if request.method != "DELETE" && random.below(12) == 0 {
            request.path += if request.path.contains('?') { "&dryRun=All" } else { "?dryRun=All" };
        }
        request
    }

    /// Makes a deletion one that needs no garbage collector.
    pub fn without_collector(self) -> Self {
        if self.method == "DELETE" { Self { body: json!({"propagationPolicy": "Background"}), ..self } } else { self }
    }

    /// Returns the status code with the object, or with the reason of an error; and the error's message.
    pub fn send(&self, client: &mut Client) -> anyhow::Result<(Value, String)> {
        let mut body = self.body.clone();
        if let Some(mut object) = self.based_on.as_ref().and_then(|path| client.get(path).ok()) {
            merge(&mut object, &body);
            body = object;
        }
        if let Some((Ok(owner), blocks)) = self.owner.as_ref().map(|(path, blocks)| (client.get(path), blocks)) {
            body["metadata"]["ownerReferences"] = json!([{"apiVersion": owner["apiVersion"], "kind": owner["kind"],
                "name": owner["metadata"]["name"], "uid": owner["metadata"]["uid"], "blockOwnerDeletion": blocks}]);
        }
        if self.based_on.is_some() && body["kind"].is_null() {
            return Ok((Value::Null, String::new()));
        }
        let answer = client.ask(self.method, &self.path, self.media_type, &body)?;
        Ok(match answer.json()? {
            // Kubernetes answers an apply that does not fit the schema with 500.
            _ if matches!(answer.status, 400 | 422 | 500) => (json!(INVALID), answer.message()),
            status if answer.status >= 400 => (json!([answer.status, status["reason"]]), answer.message()),
            // Whether a deletion is answered with the object or a Status is not part of the API's contract.
            _ if self.method == "DELETE" => (json!([answer.status]), String::new()),
            object => (json!([answer.status, comparable(object)]), String::new()),
        })
    }
}

/// Whether the request is wrong in two ways, which the servers check in different orders.
pub fn is_wrong_twice(ours: &Value, theirs: &Value) -> bool {
    (ours[0] == 409 && (*theirs == INVALID || theirs[0] == 403))
        || (*ours == INVALID && (theirs[0] == 409 || theirs[0] == 403))
        || (ours[0] == 403 && *theirs == INVALID)
}

/// Whether only Kubernetes refuses a request, by its message. The two then have different objects.
pub fn is_tolerated(ours: &Value, message: &str) -> bool {
    let is_workload = ["template", "jobTemplate"].iter().any(|key| ours[1]["spec"][key].is_object());
    message.contains("may not be specified when strategy `type` is 'Recreate'")
        || (message.starts_with("Apply failed")
            && [": .metadata.labels", ": .data"].iter().any(|map| message.ends_with(map)))
        || (message.contains("is invalid: spec.")
            && ours[1]["metadata"]["deletionTimestamp"].is_string()
            && is_workload)
}

pub fn pick(random: &mut Random, list: &Value) -> Value {
    random.pick(list.as_array().expect("it is a list")).clone()
}

/// RFC 7396.
fn merge(into: &mut Value, patch: &Value) {
    let Some(patch) = patch.as_object() else { return patch.clone_into(into) };
    if !into.is_object() {
        *into = json!({});
    }
    for (key, value) in patch {
        match value {
            Value::Null => remove(into, key),
            _ => merge(&mut into[key], value),
        }
    }
}

pub fn remove(object: &mut Value, key: &str) {
    object.as_object_mut().and_then(|object| object.remove(key));
}

/// Removes what each server chooses for itself, and what the manual lists as a difference.
pub fn comparable(mut object: Value) -> Value {
    // The statuses of other kinds are the work of controllers.
    if object["spec"]["size"].is_null() {
        remove(&mut object, "status");
    }
    for key in ["apiVersion", "kind"] {
        remove(&mut object, key);
    }
    let metadata = &mut object["metadata"];
    for key in ["uid", "resourceVersion", "creationTimestamp", "managedFields"] {
        remove(metadata, key);
    }
    for (key, empty) in [("finalizers", json!([])), ("labels", json!({}))] {
        if metadata[key] == empty {
            remove(metadata, key);
        }
    }
    if let Some(annotations) = metadata.get_mut("annotations") {
        remove(annotations, "deployment.kubernetes.io/revision");
        if *annotations == json!({}) {
            remove(metadata, "annotations");
        }
    }
    for pointer in [
        "/metadata/deletionTimestamp",
        "/metadata/ownerReferences/0/uid",
        "/spec/ports/0/nodePort",
        "/spec/ports/1/nodePort",
        "/spec/ports/2/nodePort",
    ] {
        if let Some(chosen) = object.pointer_mut(pointer) {
            *chosen = "chosen".into();
        }
    }
    // Go writes these even if they are empty.
    for (parent, key) in
        [("/spec", "serviceName"), ("/spec/jobTemplate", "metadata"), ("/spec/jobTemplate/spec/template", "metadata")]
    {
        if let Some(parent) = object.pointer_mut(parent).filter(|parent| parent[key] == "" || parent[key] == json!({}))
        {
            remove(parent, key);
        }
    }
    // A Service gets its address a moment after it was created.
    if let Some(spec) = object.get_mut("spec") {
        remove(spec, "clusterIP");
        remove(spec, "clusterIPs");
    }
    object
}

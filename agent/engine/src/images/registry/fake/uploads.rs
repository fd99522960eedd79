//! The fake registry's side of pushes (OCI distribution-spec, "Push").

use skep_proto::digest::Digest;

use super::{Answer, Content, Request, reply};

/// Answers a request that changes the registry; `None` for any other.
pub fn answer(content: &mut Content, request: &Request) -> Option<Answer> {
    let (path, query) = request.path.split_once('?').unwrap_or((&request.path, ""));
    let path = path.trim_start_matches("/v2/");
    let value = |key: &str| {
        let pair = query.split('&').find_map(|pair| pair.strip_prefix(&format!("{key}=")));
        pair.unwrap_or_default().replace("%3A", ":").replace("%2F", "/")
    };
    if let Some((repository, name)) = path.split_once("/manifests/") {
        if request.method != "PUT" {
            return None;
        }
        let document = (request.content_type.clone(), request.body.clone());
        for name in [name.to_owned(), Digest::of(&request.body).to_string()] {
            content.documents.insert(format!("{repository}/manifests/{name}"), document.clone());
        }
        return Some(reply("201 Created", "", b""));
    }
    let (repository, upload) = path.split_once("/blobs/uploads/")?;
    let location = |id: &str| format!("Location: /v2/{repository}/blobs/uploads/{id}?state=x\r\n");
    if request.method == "POST" {
        let digest = value("mount");
        let source = value("from");
        if content.faults.refuses_mounts && !source.is_empty() {
            return Some(reply("403 Forbidden", "", br#"{"errors":[{"code":"DENIED"}]}"#));
        }
        if let Some(blob) = content.documents.get(&format!("{source}/blobs/{digest}")).cloned() {
            content.documents.insert(format!("{repository}/blobs/{digest}"), blob);
            return Some(reply("201 Created", "", b""));
        }
        let id = content.uploads.len().to_string();
        content.uploads.insert(id.clone(), Vec::new());
        return Some(reply("202 Accepted", &location(&id), b""));
    }
    let Some(received) = content.uploads.get_mut(upload) else { return Some(reply("404 Not Found", "", b"")) };
    match request.method.as_str() {
        "PATCH" => {
            received.extend_from_slice(&request.body);
            Some(reply("202 Accepted", &location(upload), b""))
        }
        "GET" => {
            let range = format!("Range: 0-{}\r\n", received.len().saturating_sub(1));
            Some(reply("204 No Content", &(range + &location(upload)), b""))
        }
        "PUT" => {
            received.extend_from_slice(&request.body);
            let bytes = received.clone();
            let digest = value("digest");
            content.uploads.remove(upload);
            if Digest::of(&bytes).to_string() != digest {
                let body = br#"{"errors":[{"code":"DIGEST_INVALID","message":"provided digest did not match"}]}"#;
                return Some(reply("400 Bad Request", "", body));
            }
            let name = format!("{repository}/blobs/{digest}");
            content.documents.insert(name, ("application/octet-stream".into(), bytes));
            Some(reply("201 Created", "", b""))
        }
        _ => {
            content.uploads.remove(upload);
            Some(reply("204 No Content", "", b""))
        }
    }
}

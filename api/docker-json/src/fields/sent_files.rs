//! Shows a change of the files that a mount has from the client in words, and not by their digests.

use serde_json::Value;

use super::Field;

/// The line for a field of `VolumeOptions.Files`; `None` for other fields.
pub fn line(field: &Field) -> Option<String> {
    let words: Vec<&str> = field.path.iter().map(String::as_str).collect();
    let ["TaskTemplate", "ContainerSpec", "Mounts", target, "VolumeOptions", "Files", key] = words[..] else {
        return None;
    };
    let what = match (key, field.new.as_ref().and_then(Value::as_str)) {
        ("Import", Some(path)) => format!("takes over {path}"),
        ("Original", Some(path)) => format!("its node binds {path}"),
        ("Original", None) => "every node gets a copy".to_owned(),
        ("Node", _) => "the node with the original changes".to_owned(),
        _ if field.new.is_none() => "no more files from the client".to_owned(),
        _ if field.old.is_none() => "files from the client".to_owned(),
        _ => "other files".to_owned(),
    };
    Some(format!("mount {target}: {what}"))
}

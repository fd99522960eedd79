//! Images of specs. Files name a tag, and clients or the cluster add the digest that it stood for.

use serde_json::Value;

use super::canonical::full_image;

/// Gives the images of `old` the form that they have in `new`, if only a digest was added that the files leave open.
pub fn without_added_digests(old: &mut Value, new: &Value) {
    each_image(old, |container, image| {
        let (Some(wanted), Some((name, digest))) = (image_of(new, container), image.split_once('@')) else { return };
        let is_same = full_image(name) == full_image(name_of(wanted));
        match wanted.split_once('@') {
            Some((_, given)) if is_same && given == digest => wanted.clone_into(image),
            Some(_) => {}
            None if is_same => wanted.clone_into(image),
            None => *image = full_image(name),
        }
    });
}

/// Keeps the digests of `seen` where `spec` has the same tags without one.
pub fn keep_digests(spec: &mut Value, seen: &Value) {
    each_image(spec, |container, image| {
        let before = image_of(seen, container).filter(|before| before.contains('@') && !image.contains('@'));
        if let Some(before) = before.filter(|before| full_image(name_of(before)) == full_image(image)) {
            before.clone_into(image);
        }
    });
}

fn name_of(image: &str) -> &str {
    image.split('@').next().unwrap_or_default()
}

/// Calls `change` with the name and image of each container. Only Docker's container has no name.
pub fn each_image(spec: &mut Value, mut change: impl FnMut(&str, &mut String)) {
    if let Some(Value::String(image)) = spec.pointer_mut("/TaskTemplate/ContainerSpec/Image") {
        change("", image);
    }
    let further = spec.pointer_mut("/TaskTemplate/Pod/Containers").and_then(Value::as_array_mut);
    for container in further.into_iter().flatten() {
        let name = container["name"].as_str().unwrap_or_default().to_owned();
        if let Some(Value::String(image)) = container.get_mut("image") {
            change(&name, image);
        }
    }
}

fn image_of<'a>(spec: &'a Value, container: &str) -> Option<&'a str> {
    if container.is_empty() {
        return spec.pointer("/TaskTemplate/ContainerSpec/Image")?.as_str();
    }
    let mut further = spec.pointer("/TaskTemplate/Pod/Containers")?.as_array()?.iter();
    further.find(|other| other["name"] == container)?["image"].as_str()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn spec(first: &str, second: &str) -> Value {
        let pod = json!({"Containers": [{"name": "b", "image": second}]});
        json!({"TaskTemplate": {"ContainerSpec": {"Image": first}, "Pod": pod}})
    }

    #[test]
    fn digests_that_the_files_leave_open_make_no_difference() {
        let cleaned = |old: Value, new: &Value| {
            let mut old = old;
            without_added_digests(&mut old, new);
            old
        };
        let wanted = spec("a:latest", "b");
        assert_eq!(cleaned(spec("a:latest@sha256:1", "b:latest@sha256:2"), &wanted), wanted);
        let pinned = spec("a:latest@sha256:1", "b@sha256:2");
        assert_eq!(cleaned(spec("a@sha256:1", "b:latest@sha256:2"), &pinned), pinned);
        assert_eq!(cleaned(spec("a@sha256:3", "b:1@sha256:2"), &pinned), spec("a@sha256:3", "b:1@sha256:2"));
        assert_eq!(cleaned(spec("a:1@sha256:1", "b:1@sha256:2"), &wanted), spec("a:1", "b:1"));
    }

    #[test]
    fn an_update_keeps_the_digests_of_equal_tags() {
        let mut changed = spec("a:1", "b");
        keep_digests(&mut changed, &spec("a:2@sha256:1", "b:latest@sha256:2"));
        assert_eq!(changed, spec("a:1", "b:latest@sha256:2"));
    }
}

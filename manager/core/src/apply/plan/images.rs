//! Compares the images of specs. Files name a tag, and clients or the cluster add the digest to which the tag resolved.

use skep_proto::model::TaskSpec;
use skep_proto::reference::full_image;

/// Rewrites each image of `old` as `new` writes it, if the two differ only by a digest that the files do not specify.
pub fn without_added_digests(old: &mut TaskSpec, new: &TaskSpec) {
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
pub fn keep_digests(spec: &mut TaskSpec, seen: &TaskSpec) {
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

/// Calls `change` with the name and image of each container. The first container is identified by its position, so its
/// name is passed as empty.
fn each_image(task: &mut TaskSpec, mut change: impl FnMut(&str, &mut String)) {
    for (position, container) in task.containers.iter_mut().enumerate() {
        change(if position == 0 { "" } else { &container.name }, &mut container.image);
    }
}

fn image_of<'a>(task: &'a TaskSpec, container: &str) -> Option<&'a str> {
    task.containers.iter().find(|other| container.is_empty() || other.name == container).map(|found| &*found.image)
}

#[cfg(test)]
mod tests {
    use skep_proto::model::ContainerSpec;

    use super::*;

    fn spec(first: &str, second: &str) -> TaskSpec {
        let container = |name: &str, image: &str| ContainerSpec {
            name: name.into(),
            image: image.into(),
            ..ContainerSpec::default()
        };
        TaskSpec { containers: vec![container("a", first), container("b", second)], ..TaskSpec::default() }
    }

    #[test]
    fn digests_that_the_files_leave_open_make_no_difference() {
        let cleaned = |old: TaskSpec, new: &TaskSpec| {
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

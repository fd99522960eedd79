//! The `build` section of a service.

use crate::Problems;
use crate::compose::interpolate::Variables;
use crate::compose::scalar;
use crate::compose::variables::value_of;
use crate::decode::{boolean, entries, pairs, text, texts, unknown_key};
use crate::stack::ImageBuild;
use crate::yaml::{Entry, Node, Value};

const KEYS: [&str; 23] = [
    "context",
    "dockerfile",
    "dockerfile_inline",
    "args",
    "labels",
    "target",
    "network",
    "shm_size",
    "extra_hosts",
    "no_cache",
    "pull",
    "tags",
    "platforms",
    "additional_contexts",
    "secrets",
    "ssh",
    "privileged",
    "entitlements",
    "ulimits",
    "cache_from",
    "cache_to",
    "provenance",
    "sbom",
];

/// Reads the section, or a context alone. A service that also names an image runs that one when the section asks for
/// what `skep apply` cannot build: then there is nothing to build.
pub fn read(field: &Entry, has_image: bool, variables: &Variables, problems: &mut Problems) -> Option<ImageBuild> {
    let mut build = ImageBuild { has_image, ..ImageBuild::default() };
    if field.value.as_text().is_some() {
        build.context = text(&field.value, "build", problems);
        return Some(build);
    }
    let mut can_build = true;
    let mut refuse = |location, reason: String, problems: &mut Problems| match has_image {
        true => {
            can_build = false;
            problems.warn_not_built(location, format!("{reason}; the image named under image runs as it is"));
        }
        false => problems.add(location, reason),
    };
    for key in entries(&field.value, "build", problems) {
        let value = &key.value;
        match key.key.as_str() {
            "context" => build.context = text(value, "context", problems),
            "dockerfile" => build.dockerfile = text(value, "dockerfile", problems),
            "dockerfile_inline" => build.dockerfile_inline = Some(text(value, "dockerfile_inline", problems)),
            "args" => build.args = arguments(value, variables, problems),
            "labels" => {
                build.labels =
                    pairs(value, "labels", problems).into_iter().map(|(key, value)| format!("{key}={value}")).collect();
            }
            "target" => build.target = text(value, "target", problems),
            "network" => build.network = text(value, "network", problems),
            "shm_size" => build.shm_size = text(value, "shm_size", problems),
            "extra_hosts" => {
                let hosts = pairs(value, "extra_hosts", problems).into_iter();
                // The list form may separate name and address by a colon.
                build.hosts =
                    hosts.map(|(name, at)| if at.is_empty() { name } else { format!("{name}:{at}") }).collect();
            }
            "no_cache" => build.no_cache = boolean(value, "no_cache", problems),
            "pull" => build.pull = boolean(value, "pull", problems),
            "tags" => build.tags = texts(value, "tags", problems),
            "platforms" => build.platforms = texts(value, "platforms", problems),
            "additional_contexts" | "secrets" | "ssh" | "privileged" | "entitlements" | "ulimits" => {
                let advice = "build the image with `docker compose build`, then apply with --no-build";
                let reason = format!("build.{}: skep apply cannot give this to a build: {advice}", key.key);
                refuse(key.location, reason, problems);
            }
            "cache_from" | "cache_to" | "provenance" | "sbom" => {
                problems.warn(key.location, format!("build.{}: it has no effect", key.key));
            }
            name if name.starts_with("x-") => {}
            _ => unknown_key(key, "build", &KEYS, problems),
        }
    }
    if build.platforms.len() > 1 {
        refuse(field.location, "build.platforms: skep builds one platform: name one".to_owned(), problems);
    }
    can_build.then_some(build)
}

/// `NAME=VALUE`, or `NAME` alone if the project has no such variable either.
fn arguments(node: &Node, variables: &Variables, problems: &mut Problems) -> Vec<String> {
    let mut all: Vec<String> = match &node.value {
        Value::Sequence(_) => texts(node, "args", problems),
        _ => entries(node, "args", problems)
            .iter()
            .map(|entry| match entry.value.is_null() {
                true => entry.key.clone(),
                false => format!("{}={}", entry.key, scalar::value(&entry.value, "args", problems)),
            })
            .collect(),
    };
    for name in all.iter_mut().filter(|argument| !argument.contains('=')) {
        if let Some(value) = value_of(name, variables, node.location, problems) {
            *name = format!("{name}={value}");
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use crate::fake::{self, FakeDisk};
    use crate::stack::ImageBuild;

    fn build(section: &str) -> Result<(String, ImageBuild), String> {
        let content = format!("services:\n  web:\n    build: {section}\n");
        let stack =
            fake::read(&[("f", &content)], &fake::options(), &FakeDisk::default()).map_err(|p| p.to_string())?;
        let service = &stack.parts.services[0];
        Ok((service.spec.task.containers[0].image.clone(), service.build.clone().expect("there is one")))
    }

    #[test]
    fn the_default_context_is_the_project_directory() {
        assert_eq!(build("{dockerfile: Dockerfile.prod}").unwrap().1.context, build(".").unwrap().1.context);
    }

    #[test]
    fn a_build_names_its_image_after_the_service() {
        let (image, short) = build("./app").unwrap();
        assert_eq!(image, "demo-web");
        assert!(short.context.starts_with('/') && short.context.ends_with("/app"), "{}", short.context);
        let (_, long) = build(
            "{context: 'https://example.com/a.tar.gz', args: {A: 1, B: }, extra_hosts: ['a:1.2.3.4', 'b=5.6.7.8'], no_cache: true}",
        )
        .unwrap();
        assert_eq!((long.context.as_str(), long.no_cache), ("https://example.com/a.tar.gz", true));
        assert_eq!(
            (long.args, long.hosts),
            (vec!["A=1".into(), "B".into()], vec!["a:1.2.3.4".into(), "b:5.6.7.8".into()])
        );
    }

    #[test]
    fn an_argument_without_a_value_takes_that_of_the_project() {
        for args in ["[A, B]", "{A: , B: }"] {
            let content = format!("services: {{web: {{build: {{context: ., args: {args}}}}}}}");
            let stack = fake::read(&[("f", &content)], &fake::options(), &FakeDisk::with(&[(".env", "A=1")])).unwrap();
            assert_eq!(stack.parts.services[0].build.as_ref().unwrap().args, ["A=1", "B"]);
        }
    }

    #[test]
    fn a_named_image_runs_where_its_build_is_not_possible() {
        let content = "services: {web: {image: example/web, build: {context: ., secrets: [a], platforms: [a, b]}}}\n";
        let stack = fake::read(&[("f", content)], &fake::options(), &FakeDisk::default()).unwrap();
        assert_eq!(stack.parts.services[0].build, None);
        assert_eq!(stack.warnings.len(), 2, "{:?}", stack.warnings);
    }

    #[test]
    fn what_a_build_cannot_get_is_refused() {
        let error = build("{context: ., secrets: [a], argz: {}}").unwrap_err();
        assert!(error.contains("build.secrets: skep apply cannot") && error.contains("did you mean args?"), "{error}");
    }
}

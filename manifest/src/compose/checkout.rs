//! The parts of a project's storage that the manager resolves: relative paths, `volumes_from` and external volumes.

use std::collections::BTreeMap;
use std::path::{Component, Path};

use skep_proto::model::container::Mount;
use skep_proto::model::stack::wanted::checkout::{Checkout, ClientPath, ServiceMounts};

use crate::Problems;
use crate::decode::texts;
use crate::reader::Options;
use crate::stack::{Condition, DeclaredVolume, Dependency, StackService};
use crate::yaml::{Entry, Node, PathStart, Value};

/// `services` belong to `declared`, by position. The client adds what it finds at the paths.
pub fn read(
    declared: &[Entry],
    services: &mut [StackService],
    volumes: &[DeclaredVolume],
    options: &Options,
    problems: &mut Problems,
) -> Checkout {
    let external = volumes.iter().filter(|volume| volume.options.is_none()).map(|volume| volume.name.clone());
    let mut checkout = Checkout {
        directory: options.directory.display().to_string(),
        external_volumes: external.collect(),
        ..Checkout::default()
    };
    let names: BTreeMap<String, String> =
        services.iter().map(|service| (service.key.clone(), service.spec.annotations.name.clone())).collect();
    for (entry, service) in declared.iter().zip(services) {
        let mut own = ServiceMounts::default();
        let starts = starts(&entry.value);
        for mount in service.spec.task.containers.iter().flat_map(|container| &container.mounts) {
            let Some((path, found)) = relative(mount, &starts, options) else { continue };
            own.relative.insert(mount.target.clone(), path.clone());
            let is_absolute = found.is_absolute;
            checkout.paths.entry(path).or_insert(found).is_absolute &= is_absolute;
        }
        if let Some(node) = entry.value.get("volumes_from") {
            own.volumes_from = volumes_from(node, &names, problems);
        }
        for (other, _) in &own.volumes_from {
            if service.depends_on.iter().all(|known| known.service != *other) {
                service.depends_on.push(Dependency {
                    service: other.clone(),
                    condition: Condition::Started,
                    is_required: true,
                });
            }
        }
        checkout.services.insert(service.spec.annotations.name.clone(), own);
    }
    checkout
}

/// What the sources of a service's binds were relative to, by their absolute paths.
fn starts(service: &Node) -> BTreeMap<&str, PathStart> {
    let Some(Value::Sequence(items)) = service.get("volumes").map(|volumes| &volumes.value) else {
        return BTreeMap::new();
    };
    let sources = items.iter().map(|item| item.get("source").unwrap_or(item));
    sources.filter_map(|source| Some((source.as_text()?.split(':').next()?, source.path_start?))).collect()
}

fn relative(mount: &Mount, starts: &BTreeMap<&str, PathStart>, options: &Options) -> Option<(String, ClientPath)> {
    let absolute = mount.host_path()?;
    let source = Path::new(absolute);
    let project = options.directory.as_path();
    // The root is no project directory: the dashboard has none.
    let is_inside = project.parent().is_some() && source.starts_with(project);
    let base = starts.get(absolute).copied();
    let path = match (base, options.environment.get("HOME")) {
        (Some(PathStart::Home), Some(home)) if !is_inside => written(Path::new(home), source, "~"),
        (Some(_), _) => written(project, source, "."),
        (None, _) if is_inside => written(project, source, "."),
        (None, _) => return None,
    };
    Some((path, ClientPath { absolute: absolute.to_owned(), is_absolute: base.is_none(), ..ClientPath::default() }))
}

/// The way from `base`, which is called `start`, to `path`.
fn written(base: &Path, path: &Path, start: &str) -> String {
    let common = base.components().zip(path.components()).take_while(|(a, b)| a == b).count();
    let up = base.components().skip(common).filter(|part| matches!(part, Component::Normal(_))).count();
    let head = if up == 0 { vec![start] } else { vec![".."; up] };
    let down = path.components().skip(common).filter_map(|part| part.as_os_str().to_str());
    head.into_iter().chain(down).collect::<Vec<_>>().join("/")
}

/// Compose Specification, `volumes_from`: `SERVICE[:ro|:rw]`.
fn volumes_from(node: &Node, names: &BTreeMap<String, String>, problems: &mut Problems) -> Vec<(String, bool)> {
    let mut found = Vec::new();
    for text in texts(node, "volumes_from", problems) {
        let (key, mode) = text.split_once(':').unwrap_or((&text, "rw"));
        let problem = match (names.get(key), mode) {
            (Some(name), "ro" | "rw") => {
                found.push((name.clone(), mode == "ro"));
                continue;
            }
            (None, _) if key == "container" => "a container is on one node: mount its volumes as external ones".into(),
            (None, _) => format!("the service {key} is not declared"),
            (Some(_), _) => format!("the mode is ro or rw, not {mode:?}"),
        };
        problems.add(node.location, format!("volumes_from: {problem}"));
    }
    found
}

#[cfg(test)]
mod tests {
    use crate::reader::NoDisk;
    use crate::{Input, Options, Stack};

    fn read(service: &str, is_swarm: bool) -> Result<Stack, String> {
        let text = format!("services:\n  data: {{image: x}}\n  app: {{image: x, {service}}}\n");
        let options = Options {
            directory: "/home/me/shop".into(),
            environment: [("HOME".into(), "/home/me".into()), ("PWD".into(), "/home/me/shop".into())].into(),
            is_swarm,
            ..Options::default()
        };
        let input = Input { name: "compose.yml".into(), text, directory: options.directory.clone() };
        crate::read(&[input], &options, &NoDisk).map_err(|problems| problems.to_string())
    }

    #[test]
    fn a_relative_path_is_named_without_the_place_of_the_checkout() {
        let volumes = "volumes: ['./a/../db/:/1', '.:/2', '../x:/3:ro', '~/y:/4', '${PWD}/z:/5', '/srv:/6', \
                       {type: bind, source: long, target: /7}]";
        let checkout = read(volumes, false).unwrap().checkout.unwrap();
        let paths: Vec<_> = checkout.services["shop_app"].relative.values().map(String::as_str).collect();
        assert_eq!(paths, ["./db", ".", "../x", "~/y", "./z", "./long"]);
        assert_eq!(checkout.paths["../x"].absolute, "/home/me/x");
        assert!(checkout.paths["./z"].is_absolute && !checkout.paths["./db"].is_absolute);
        assert_eq!(read(volumes, true).unwrap().checkout, None);
    }

    #[test]
    fn volumes_from_names_a_service_and_waits_for_it() {
        let stack = read("volumes_from: ['data:ro']", false).unwrap();
        assert_eq!(stack.checkout.unwrap().services["shop_app"].volumes_from, [("shop_data".into(), true)]);
        assert_eq!(stack.parts.services[1].depends_on[0].service, "shop_data");
        for (wrong, why) in [("dta", "dta is not declared"), ("'data:z'", "ro or rw"), ("'container:c'", "one node")] {
            assert!(read(&format!("volumes_from: [{wrong}]"), false).unwrap_err().contains(why), "{wrong}");
        }
        assert!(read("volumes_from: [data]", true).unwrap_err().contains("declare a volume"));
    }
}

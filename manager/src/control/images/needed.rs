//! Which images the cluster needs: those of its services, and of the revisions that stacks can return to.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use skep_core::stacks::StackPlanner;
use skep_proto::labels::STACK_LABEL;
use skep_proto::model::document::Kind;
use skep_proto::model::image_transfer::repository_of_stack;
use skep_proto::model::{ServiceSpec, Version};
use skep_proto::reference::Reference;

use crate::control::View;
use crate::store::State;

/// The ids and versions of configs and releases.
type Sources = Vec<(u128, Version)>;

/// The keys of the images of revisions, with the objects that they were read from.
#[derive(Default)]
struct RevisionImages {
    sources: Sources,
    keys: BTreeSet<String>,
}

pub struct NeededImages {
    planners: Vec<Arc<dyn StackPlanner>>,
    /// Every node asks, and reading is slow.
    of_revisions: Mutex<RevisionImages>,
}

impl NeededImages {
    pub fn new(planners: Vec<Arc<dyn StackPlanner>>) -> Self {
        Self { planners, of_revisions: Mutex::default() }
    }

    /// Those of `asked` that name a needed image, or a repository of a stack's service.
    pub fn among(&self, state: Arc<State>, mut asked: Vec<String>) -> Vec<String> {
        let services =
            state.services().values().filter(|service| !service.pending_delete).collect::<Vec<_>>().into_iter();
        let repositories: BTreeSet<_> = services.clone().flat_map(|service| repositories(&service.spec)).collect();
        let specs = services.flat_map(|s| [Some(&s.spec), s.previous.as_ref().map(|previous| &previous.spec)]);
        let images: BTreeSet<_> = specs.flatten().flat_map(|spec| spec.task.images()).collect();
        let of_services: BTreeSet<_> = images.into_iter().map(key).collect();
        let configs = state.configs().values().map(|one| (one.id.0, one.meta.version));
        let prefix = Kind::Release.prefix();
        let releases = state.documents().named_with_prefix(&prefix).map(|one| (one.id.0, one.meta.version));
        let sources: Vec<_> = configs.chain(releases).collect();
        let mut known = self.of_revisions.lock();
        if known.sources != sources {
            let view = View::new(state);
            let images: BTreeSet<_> = self.planners.iter().flat_map(|planner| planner.kept_images(&view)).collect();
            *known = RevisionImages { sources, keys: images.iter().map(|image| key(image)).collect() };
        }
        asked.retain(|key| of_services.contains(key) || repositories.contains(key) || known.keys.contains(key));
        asked
    }
}

/// A digest takes precedence over a tag, which may have moved to another image.
fn key(image: &str) -> String {
    match image.parse::<Reference>() {
        Ok(reference) if !image.starts_with("sha256:") => {
            reference.digest().map_or_else(|| reference.to_string(), |digest| digest.to_string())
        }
        Ok(_) | Err(_) => image.to_owned(),
    }
}

fn repositories(spec: &ServiceSpec) -> Vec<String> {
    let Some(stack) = spec.annotations.labels.get(STACK_LABEL) else { return Vec::new() };
    spec.task.images().filter_map(|image| Some(repository_of_stack(stack, &image.parse().ok()?))).collect()
}

#[cfg(test)]
mod tests {
    use skep_core::world::World;
    use skep_proto::model::ServiceMode;

    use super::*;

    #[test]
    fn a_pinned_image_is_needed_by_its_digest_and_another_by_its_tag() {
        let mut world = World::new();
        let digest = format!("sha256:{}", "a".repeat(64));
        for (name, image) in [("web", format!("shop-web:latest@{digest}")), ("db", "postgres".into())] {
            world.add_service(name, ServiceMode::Global, |spec| {
                spec.task.containers[0].image = image;
                spec.annotations.labels.insert(STACK_LABEL.into(), "shop".into());
            });
        }
        let needed =
            [&digest, "shop docker.io/library/shop-web", "docker.io/library/postgres:latest"].map(str::to_owned);
        let others =
            ["docker.io/library/shop-web:latest", "docker.io/library/postgres:15", "blog docker.io/library/postgres"]
                .map(str::to_owned);
        assert_eq!(NeededImages::new(Vec::new()).among(world.view(), [&needed[..], &others].concat()), needed);
    }
}

//! Which images the cluster needs: those of its services, and of the revisions that stacks can return to.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use skep_backend::stacks::StackPlanner;
use skep_proto::model::ConfigId;
use skep_proto::reference::Reference;

use crate::control::View;
use crate::store::State;

pub struct NeededImages {
    planners: Vec<Arc<dyn StackPlanner>>,
    /// The keys of the revisions, with the configs that they were read from. Every node asks, and reading is slow.
    of_revisions: Mutex<(Vec<ConfigId>, BTreeSet<String>)>,
}

impl NeededImages {
    pub fn new(planners: Vec<Arc<dyn StackPlanner>>) -> Self {
        Self { planners, of_revisions: Mutex::default() }
    }

    /// Those of `asked` that name a needed image or its repository.
    pub fn among(&self, state: Arc<State>, mut asked: Vec<String>) -> Vec<String> {
        let services = state.services().values().filter(|service| !service.pending_delete);
        let specs = services.flat_map(|s| [Some(&s.spec), s.previous.as_ref().map(|previous| &previous.spec)]);
        let images = BTreeSet::from_iter(specs.flatten().flat_map(|spec| spec.task.images()));
        let of_services = BTreeSet::from_iter(images.into_iter().flat_map(keys));
        let configs = Vec::from_iter(state.configs().values().map(|config| config.id));
        let mut known = self.of_revisions.lock().unwrap_or_else(PoisonError::into_inner);
        if known.0 != configs {
            let view = View(state);
            let images = BTreeSet::from_iter(self.planners.iter().flat_map(|planner| planner.kept_images(&view)));
            *known = (configs, images.iter().flat_map(|image| keys(image)).collect());
        }
        asked.retain(|key| of_services.contains(key) || known.1.contains(key));
        asked
    }
}

/// A digest takes precedence over a tag, which may have moved to another image.
fn keys(image: &str) -> Vec<String> {
    match image.parse::<Reference>() {
        Ok(reference) if !image.starts_with("sha256:") => {
            vec![
                reference.digest().map_or_else(|| reference.to_string(), |digest| digest.to_string()),
                reference.name(),
            ]
        }
        Ok(_) | Err(_) => vec![image.to_owned()],
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::model::ServiceMode;

    use super::*;
    use crate::world::World;

    #[test]
    fn a_pinned_image_is_needed_by_its_digest_and_another_by_its_tag() {
        let (mut world, digest) = (World::new(), format!("sha256:{}", "a".repeat(64)));
        for (name, image) in [("web", format!("shop-web:latest@{digest}")), ("db", "postgres".into())] {
            world.add_service(name, ServiceMode::Global, |spec| spec.task.containers[0].image = image);
        }
        let needed = [&digest, "docker.io/library/shop-web", "docker.io/library/postgres:latest"].map(str::to_owned);
        let others = ["docker.io/library/shop-web:latest", "docker.io/library/postgres:15"].map(str::to_owned);
        assert_eq!(NeededImages::new(Vec::new()).among(world.view(), [&needed[..], &others].concat()), needed);
    }
}

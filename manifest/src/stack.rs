//! A stack: the objects that files declare, in any format. Readers create it; the plan compares it with the cluster.

use std::collections::BTreeMap;
use std::fmt;

pub use skep_proto::labels::IMAGE_LABEL;
pub use skep_proto::labels::STACK_LABEL;
use skep_proto::model::container::VolumeOptions;
pub use skep_proto::model::dependency::{Condition, Dependency};
use skep_proto::model::kube::applied::AppliedPods;
pub use skep_proto::model::schedule::{Concurrency, Schedule};
use skep_proto::model::stack::plan::Refusal;
use skep_proto::model::stack::wanted::checkout::Checkout;
pub use skep_proto::model::stack::wanted::covers;
pub use skep_proto::model::stack::wanted::object::Object;
pub use skep_proto::model::stack::wanted::origin_key;
use skep_proto::model::{FileKind, Labels, NetworkSpec, ServiceSpec};
use skep_proto::reference::full_image;

use super::problem::{Problems, SourceLocation};

/// Objects have their names in the cluster (`STACK_NAME`), in references too.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stack {
    pub name: String,
    pub parts: Parts,
    /// Workloads of earlier files that these files change.
    pub followers: Vec<Follower>,
    /// The Kubernetes objects of these and of earlier files.
    pub objects: Vec<Object>,
    /// What they add to namespaces; `None` if they were not read for a cluster that has that.
    pub namespaces: Option<BTreeMap<String, AppliedPods>>,
    /// The files that declare a service or network, by [`origin_key`].
    pub origins: BTreeMap<String, Vec<String>>,
    /// The given files and folders. Folders end with a slash.
    pub scope: Vec<String>,
    /// Warnings for the user.
    pub warnings: Vec<String>,
    /// The files, for problems that only the cluster finds.
    pub sources: Problems,
    /// For Compose files with the meaning that they have under `docker compose up`.
    pub checkout: Option<Checkout>,
    /// See [`skep_proto::model::stack::wanted::Wanted::sources`].
    pub kept: Option<Box<skep_proto::model::stack::wanted::sources::Sources>>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SelectError {
    #[error("only the services of a stack of Compose files can be applied alone")]
    NotCompose,
    #[error("the files have no service {key:?}, or it needs its --profile")]
    UnknownService { key: String },
}

impl Stack {
    /// Keeps the services with these keys and those that they need. An apply leaves the others as they are.
    ///
    /// # Errors
    /// When no Compose file has such a service.
    pub fn select(&mut self, keys: &[String]) -> Result<(), SelectError> {
        let (Some(checkout), []) = (&self.checkout, &self.objects[..]) else {
            return Err(SelectError::NotCompose);
        };
        let mut others: BTreeMap<_, _> =
            self.parts.services.iter().map(|one| (&*one.spec.annotations.name, one)).collect();
        let mut needed = Vec::new();
        for key in keys {
            let found = others.iter().find(|(_, service)| service.key == *key);
            needed.push(*found.ok_or_else(|| SelectError::UnknownService { key: key.clone() })?.0);
        }
        while let Some(name) = needed.pop() {
            let Some(service) = others.remove(name) else { continue };
            needed.extend(service.depends_on.iter().map(|on| &*on.service).chain(service.spec.task.shared_network()));
            needed.extend(
                checkout.services.get(name).into_iter().flat_map(|own| &own.volumes_from).map(|(from, _)| &**from),
            );
        }
        self.leave_alone(others.into_keys().map(str::to_owned).collect());
        Ok(())
    }

    /// The apply neither changes nor removes these services.
    pub fn leave_alone(&mut self, names: Vec<String>) {
        let directives = &mut self.parts.directives;
        directives.inactive.extend(names);
        directives.pulls.retain(|name, _| !directives.inactive.contains(name));
        if let Some(checkout) = &mut self.checkout {
            checkout.services.retain(|name, _| !directives.inactive.contains(name));
        }
        self.parts.services.retain(|service| !directives.inactive.contains(&service.spec.annotations.name));
    }

    /// Gives the images of an environment their default names, also in the services that only run them and in the
    /// Dockerfiles that begin with them.
    pub fn use_default_image_names(&mut self, is_built: impl Fn(&ImageBuild) -> bool) {
        let Some(production) = self.checkout.as_ref().and_then(|checkout| checkout.production.as_ref()) else { return };
        let mut names = BTreeMap::new();
        let mut bases = BTreeMap::new();
        for StackService { key, spec, build, .. } in &mut self.parts.services {
            let Some((build, container)) =
                build.as_mut().filter(|build| is_built(build)).zip(spec.task.containers.first_mut())
            else {
                continue;
            };
            let own = default_image(&self.name, key);
            let earlier = std::mem::replace(&mut container.image, own.clone());
            for name in build.tags.drain(..).chain([earlier, default_image(production, key)]) {
                names.insert(full_image(&name), own.clone());
                bases.insert(name, own.clone());
            }
            build.has_image = false;
        }
        for StackService { key, build, .. } in &mut self.parts.services {
            let Some(build) = build else { continue };
            // A build may begin with the image whose name it then takes.
            let own = default_image(&self.name, key);
            build.contexts.clone_from(&bases);
            build.contexts.retain(|name, image| *image != own && name != image);
        }
        for task in self.parts.services.iter_mut().map(|service| &mut service.spec.task) {
            let of_steps = task.pre_deploy.iter_mut().map(|step| &mut step.image);
            for image in task.containers.iter_mut().map(|container| &mut container.image).chain(of_steps) {
                if let Some(own) = names.get(&full_image(image)) {
                    image.clone_from(own);
                }
            }
        }
    }

    /// The cluster's refusals as text, each with its location in the files.
    pub fn locate(&self, refusals: &[Refusal]) -> String {
        let mut problems = self.sources.clone();
        refusals.iter().for_each(|refusal| problems.add(self.location_of(&refusal.about), refusal.message.clone()));
        problems.into_error().to_string()
    }

    /// The location of a service, network, secret or config by its name in the cluster; the default for an object of
    /// another file.
    pub fn location_of(&self, name: &str) -> SourceLocation {
        let services = self.parts.services.iter().map(|service| (&service.spec.annotations.name, service.location));
        let files = self.parts.files.iter().map(|file| (&file.name, file.location));
        let networks = self.parts.external_networks.iter().map(|(name, location)| (name, *location));
        let found = services.chain(files).chain(networks).find(|(known, _)| *known == name);
        found.map_or(SourceLocation::default(), |(_, location)| location)
    }
}

/// A workload of an earlier file that these files change, for example with a Service that selects its pods.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Follower {
    /// The spec from the earlier apply.
    pub before: ServiceSpec,
    /// The new spec.
    pub now: ServiceSpec,
}

/// The objects from one reader.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Parts {
    pub networks: Vec<NetworkSpec>,
    /// Networks that must exist, with the location of their declaration.
    pub external_networks: Vec<(String, SourceLocation)>,
    /// Secrets and configs, to create or to find. Specs refer to them by [`DeclaredFile::name`], with zeros as ids.
    pub files: Vec<DeclaredFile>,
    /// Volumes that services mount. Nodes create them on first use.
    pub volumes: Vec<DeclaredVolume>,
    pub services: Vec<StackService>,
    /// It becomes [`Stack::checkout`].
    pub checkout: Option<Checkout>,
    /// Only Compose files have any.
    pub directives: skep_proto::model::stack::wanted::directives::Directives,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StackService {
    /// Name in the file.
    pub key: String,
    pub location: SourceLocation,
    /// Without the fields below: see [`Self::whole_spec`].
    pub spec: ServiceSpec,
    /// Dependencies, by names in the cluster.
    pub depends_on: Vec<Dependency>,
    /// For jobs.
    pub schedule: Option<Schedule>,
    /// Network aliases that the file does not declare, for names that Docker resolves on a single host.
    pub other_names: Vec<String>,
    /// How its image is built.
    pub build: Option<ImageBuild>,
}

/// The `build` section of a Compose file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ImageBuild {
    /// An absolute path, or a URL.
    pub context: String,
    /// Relative to the context; empty for `Dockerfile`.
    pub dockerfile: String,
    pub dockerfile_inline: Option<String>,
    /// `NAME=VALUE`, or `NAME` alone for one without a value.
    pub args: Vec<String>,
    /// `KEY=VALUE`.
    pub labels: Vec<String>,
    pub target: String,
    pub network: String,
    pub shm_size: String,
    /// `NAME:ADDRESS`.
    pub hosts: Vec<String>,
    pub no_cache: bool,
    pub pull: bool,
    /// Further names of the image.
    pub tags: Vec<String>,
    pub platforms: Vec<String>,
    /// The service also names an image, which can run without a build.
    pub has_image: bool,
    /// The images that take the place of those which the Dockerfile names.
    pub contexts: BTreeMap<String, String>,
}

impl ImageBuild {
    /// Whether the context is a URL, which the daemon fetches.
    pub fn is_remote(&self) -> bool {
        is_remote_context(&self.context)
    }
}

/// The image of a service that has `build`, and no `image`.
pub(crate) fn default_image(stack: &str, key: &str) -> String {
    format!("{stack}-{key}").to_lowercase()
}

pub fn is_remote_context(context: &str) -> bool {
    context.contains("://") || context.starts_with("git@") || context.starts_with("github.com/")
}

impl StackService {
    /// The complete spec: dependencies and schedule are stored in labels.
    pub fn whole_spec(&self) -> ServiceSpec {
        let mut spec = self.spec.clone();
        spec.set_dependencies(&self.depends_on);
        if let Some(schedule) = &self.schedule {
            schedule.write(&mut spec.annotations.labels);
        }
        spec
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeclaredVolume {
    pub key: String,
    /// Name on the nodes.
    pub name: String,
    /// `None` for a volume that must exist.
    pub options: Option<VolumeOptions>,
}

/// The content of a secret or config. `Debug` does not print it.
#[derive(Clone, PartialEq, Eq)]
pub struct Content(pub Vec<u8>);

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Content({} bytes)", self.0.len())
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeclaredFile {
    pub kind: FileKind,
    pub key: String,
    pub location: SourceLocation,
    /// Name in the cluster. If the content changes, the new object's name has a number appended (`NAME-2`).
    pub name: String,
    /// The file gives the name, so it must change the name together with the content.
    pub is_named: bool,
    pub labels: Labels,
    /// `golang` for a template.
    pub template_driver: Option<String>,
    /// `None` for an object that must exist.
    pub content: Option<Content>,
}

impl Parts {
    /// Adds the objects of another reader. Two objects with the same name are a problem.
    pub fn absorb(&mut self, other: Self, problems: &mut Problems) {
        let mut names: BTreeMap<String, SourceLocation> =
            self.services.iter().map(|s| (s.spec.annotations.name.clone(), s.location)).collect();
        for service in other.services {
            if let Some(first) = names.insert(service.spec.annotations.name.clone(), service.location) {
                let first = format!("{}:{}", problems.name(first.file), first.line);
                problems
                    .add(service.location, format!("the service {} is declared twice: first in {first}", service.key));
            }
            self.services.push(service);
        }
        let mut names: BTreeMap<(FileKind, String), SourceLocation> =
            self.files.iter().map(|f| ((f.kind, f.name.clone()), f.location)).collect();
        for file in other.files {
            if let Some(first) = names.insert((file.kind, file.name.clone()), file.location) {
                let first = format!("{}:{}", problems.name(first.file), first.line);
                let word = file.kind.word();
                problems.add(file.location, format!("the {word} {} is declared twice: first in {first}", file.key));
            }
            self.files.push(file);
        }
        // Readers share the stack's default network, and may use the same volume.
        for network in other.networks {
            if !self.networks.iter().any(|n| n.annotations.name == network.annotations.name) {
                self.networks.push(network);
            }
        }
        for (name, location) in other.external_networks {
            if !self.external_networks.iter().any(|(known, _)| *known == name) {
                self.external_networks.push((name, location));
            }
        }
        for volume in other.volumes {
            if !self.volumes.iter().any(|v| v.name == volume.name) {
                self.volumes.push(volume);
            }
        }
    }
}

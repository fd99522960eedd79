//! What a token that is limited to stacks may apply: nothing that reaches a node, or what another stack has.
//!
//! A followed repository has the same limit, and beyond it the rights that an admin has approved.
//!
//! Specs are taken apart without `..`, so that a new field needs a decision here.

mod developer;
#[cfg(test)]
mod neighbours;
mod rights;

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;

use skep_core::apply::{ApplyChange, Object};
use skep_core::ownership::{Claim, Copies, Owners};
use skep_core::view::View;
use skep_manifest::stack::{IMAGE_LABEL, STACK_LABEL};
use skep_operations::access::Token;
use skep_proto::labels::CONTAINER_NAME_LABEL;
use skep_proto::model::container::{Mount, MountKind, VolumeOptions};
use skep_proto::model::protection::is_name;
use skep_proto::model::sent_files::{SentFiles, is_image_of};
use skep_proto::model::service_storage::ServiceStorage;
use skep_proto::model::stack::previews;
use skep_proto::model::stack::rights::{Right, RightKind as Kind, Rights};
use skep_proto::model::{Annotations, ContainerSpec, FileKind, Labels, NetworkSpec, ServiceSpec, TaskSpec, route};
use skep_proto::reference::{Parts, full_image, without_digest};
use skep_proto::settings::{self, Setting, mistakes};

use crate::{Request, StackError};

const TMPFS_OPTIONS: [&str; 10] = ["exec", "noexec", "nosuid", "nodev", "ro", "rw", "uid", "gid", "mode", "size"];
/// Those that every container has. Adding them back after `cap_drop: [ALL]` gives less than the default.
const CAPABILITIES: &str = "CHOWN DAC_OVERRIDE FSETID FOWNER MKNOD NET_RAW SETGID SETUID SETFCAP SETPCAP \
                            NET_BIND_SERVICE SYS_CHROOT KILL AUDIT_WRITE";
const LOG_SIZES: [&str; 3] = ["max-size", "max-file", "compress"];

const SLOT: &str = "{{.Task.Slot}}";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StackLimit {
    pub stacks: Arc<[String]>,
    /// `None` for a token, which can be given no rights.
    approved: Option<Rights>,
    /// Its stacks may be patterns.
    is_developer: bool,
}

/// Says what is forbidden.
type Verdict = Result<(), String>;

fn unless(is_allowed: bool, what: impl FnOnce() -> String) -> Verdict {
    if is_allowed { Ok(()) } else { Err(what()) }
}

impl StackLimit {
    /// The limit of a token that has stacks.
    pub fn of(token: &Token, state: &View) -> Self {
        if token.is_developer {
            Self::of_developer(&token.stacks, state)
        } else {
            Self::of_token(token.stacks.clone()).with_previews(state)
        }
    }

    pub fn of_token(stacks: impl Into<Arc<[String]>>) -> Self {
        Self { stacks: stacks.into(), approved: None, is_developer: false }
    }

    /// Adds the previews that the patterns among its stacks stand for now. A pattern itself is the name of no stack.
    #[must_use]
    pub fn with_previews(self, state: &View) -> Self {
        let projects = self.stacks.iter().filter_map(|pattern| previews::project_of_pattern(pattern));
        let previews = projects.flat_map(|project| crate::previews::stacks(state, project));
        Self { stacks: self.stacks.iter().cloned().chain(previews).collect(), ..self }
    }

    /// Whether it may create and end the preview with this stack.
    pub fn has_preview(&self, stack: &str) -> bool {
        self.has(stack)
            || previews::project_of(stack).is_some_and(|project| self.has(&previews::stack_name(project, "*")))
    }

    /// It has no rights while the stack's document cannot be read.
    pub fn of_repository(stack: &str, state: &View) -> Self {
        let approved = state.stack(stack).map(|stored| stored.rights).unwrap_or_default();
        Self { stacks: [stack.to_owned()].into(), approved: Some(approved), is_developer: false }
    }

    pub fn allows(&self, right: &Right) -> bool {
        self.approved.as_ref().is_some_and(|approved| right.is_in(approved))
    }

    pub fn has(&self, stack: &str) -> bool {
        let matches = |own: &String| self.is_developer && skep_proto::text::matches(own.as_bytes(), stack.as_bytes());
        self.stacks.iter().any(|own| own == stack || matches(own))
    }

    /// Whether an object with these labels is in one of the stacks.
    pub fn covers(&self, labels: &Labels) -> bool {
        labels.get(STACK_LABEL).is_some_and(|stack| self.has(stack))
    }

    /// Whether the token may give an image this name: `STACK-…` or `STACK_…`, unless a service of another stack runs it.
    pub fn owns_image(&self, name: &str, state: &View) -> bool {
        // `shop-admin:1` is as much an image of the stack `shop-admin` as `shop-admin-web:1`.
        let repository = Parts::of(name).name;
        if self.allows(&Right::new(Kind::Image, repository)) {
            return true;
        }
        // A preview builds only `STACK-SERVICE`, so its bare name may be an image of a preview with a shorter name.
        let start =
            if previews::project_of(repository).is_some() { repository.to_owned() } else { format!("{repository}-") };
        let owns = |stack: &str| self.has(stack) && Scope::new(self, stack, state).is_prefixed(&start, &['-', '_']);
        let mut stacks = repository.match_indices(['-', '_']).map(|(at, _)| &repository[..at]);
        let services = state.services();
        let wanted = full_image(without_digest(name));
        let others = services.iter().filter(|service| !self.covers(&service.spec.annotations.labels));
        let specs = others.flat_map(|one| one.previous.iter().map(|previous| &previous.spec).chain([&one.spec]));
        let mut images = specs.flat_map(|spec| spec.task.images());
        !name.contains('/') && stacks.any(owns) && !images.any(|image| full_image(without_digest(image)) == wanted)
    }

    pub(crate) fn check_stack(&self, stack: &str) -> Result<(), StackError> {
        unless(self.has(stack), || format!("the stack {stack}")).map_err(|what| forbidden(&what))
    }

    /// All of it is stored as a revision, to which an admin may return.
    pub(crate) fn check_request(&self, request: &Request, state: &View) -> Result<(), StackError> {
        let wanted = &request.wanted;
        // Its prune would take the admin's Services and policies away.
        if self.has(&wanted.name)
            && skep_core::apply::applied_pods(state, wanted).values().any(|pods| pods.stack == wanted.name)
        {
            return Err(forbidden(&format!("the stack {}, which has an admin's Kubernetes manifests", wanted.name)));
        }
        let scope = Scope::new(self, &wanted.name, state);
        let check = || {
            unless(self.has(&wanted.name), || format!("the stack {}", wanted.name))?;
            unless(!wanted.has_manifests(), || "Kubernetes manifests: use a Compose file".into())?;
            if let Some(builds) = &request.unattended {
                scope.builds(builds)?;
            }
            wanted.external_networks.iter().try_for_each(|name| scope.network_name(name))?;
            wanted.networks.iter().try_for_each(|(name, spec)| scope.network(name, spec))?;
            wanted.files.iter().try_for_each(|file| scope.file_name(file.kind, &file.name))?;
            wanted.services.values().try_for_each(|spec| scope.service(spec))
        };
        scope.conclude(check())
    }

    /// They may have more than the request: what an admin has changed by hand is kept.
    pub(crate) fn check_changes(&self, stack: &str, changes: &[ApplyChange], state: &View) -> Result<(), StackError> {
        let scope = Scope::new(self, stack, state);
        let check = |ApplyChange { name, wanted, .. }: &ApplyChange| match wanted {
            Object::Network(spec) => scope.network(name, spec),
            Object::File(kind, content) => scope.file_name(*kind, name).and(scope.own_labels(&content.labels)),
            Object::Service { spec, .. } => scope.service(spec),
            Object::Namespace(_) | Object::NoNamespace {} => Err(format!("the namespace {name}")),
            Object::Document(_) | Object::NoDocument => Err(format!("the document {name}")),
            Object::Stack(change) => crate::protection::check_limited(state, stack, change, self.approved.is_some()),
            // A plan removes only objects with the stack's label.
            Object::NoService(_) | Object::NoNetwork(_) | Object::NoFile(..) => Ok(()),
        };
        scope.conclude(changes.iter().try_for_each(check).map_err(|what| format!("{what}, which an admin has set")))
    }
}

fn forbidden(what: &str) -> StackError {
    StackError::Forbidden(format!("this token is limited to stacks, and cannot use {what}"))
}

/// One stack, and what the others have.
struct Scope<'a> {
    limit: &'a StackLimit,
    /// The rights that a repository lacks so far.
    missing: RefCell<Rights>,
    stack: &'a str,
    state: &'a View,
    /// The other stacks whose names begin with this one's.
    longer: BTreeSet<String>,
    foreign_files: BTreeSet<(FileKind, String)>,
    foreign_networks: BTreeSet<String>,
    /// Read at the first claim.
    owners: OnceCell<Owners<'a>>,
}

impl<'a> Scope<'a> {
    fn new(limit: &'a StackLimit, stack: &'a str, state: &'a View) -> Self {
        let services = state.services();
        let networks = state.networks();
        let files = skep_core::apply::files(state);
        let other = |labels: &Labels| labels.get(STACK_LABEL).filter(|other| *other != stack).cloned();
        let of_services = services.iter().map(|service| &*service.spec.annotations.labels);
        let of_networks = networks.iter().map(|network| &network.spec.annotations);
        let all = of_services
            .chain(of_networks.clone().chain(files.iter().map(|file| &file.annotations)).map(|of| &of.labels));
        let foreign_files = files.iter().filter(|file| other(&file.annotations.labels).is_some());
        Self {
            limit,
            missing: RefCell::default(),
            stack,
            state,
            longer: all.filter_map(other).filter(|other| other.starts_with(stack)).collect(),
            foreign_files: foreign_files.map(|file| (file.kind, file.annotations.name.clone())).collect(),
            foreign_networks: of_networks.filter(|of| other(&of.labels).is_some()).map(|of| of.name.clone()).collect(),
            owners: OnceCell::new(),
        }
    }

    fn is_prefixed(&self, name: &str, separators: &[char]) -> bool {
        let begins = |stack: &str| name.strip_prefix(stack).is_some_and(|rest| rest.starts_with(separators));
        begins(self.stack) && !self.longer.iter().any(|other| begins(other))
    }

    fn name(&self, kind: &str, name: &str, is_foreign: bool) -> Verdict {
        let is_own = self.is_prefixed(name, &['_']) && !is_foreign;
        unless(is_own, || {
            format!("the {kind} {name}: its name must begin with {}_ and must not belong to another stack", self.stack)
        })
    }

    fn network_name(&self, name: &str) -> Verdict {
        self.or_right(Kind::Network, name, self.name("network", name, self.foreign_networks.contains(name)))
    }

    fn file_name(&self, kind: FileKind, name: &str) -> Verdict {
        let verdict = self.name(kind.word(), name, self.foreign_files.contains(&(kind, name.to_owned())));
        self.or_right(if kind == FileKind::Secret { Kind::Secret } else { Kind::Config }, name, verdict)
    }

    fn labels(&self, labels: &Labels) -> Verdict {
        labels.iter().try_for_each(|(key, value)| {
            let lower = key.to_lowercase();
            let is_reserved = settings::is_reserved(&lower)
                || skep_proto::labels::FOREIGN_PREFIXES.iter().any(|prefix| lower.starts_with(prefix));
            let is_own = (key == STACK_LABEL && value == self.stack) || key == IMAGE_LABEL;
            let verdict = unless(
                !is_reserved || is_own || settings::find(key).is_some_and(Setting::is_for_limited_tokens),
                || {
                    let meant = mistakes::of_key(key, &[]).and_then(|mistake| mistake.meant);
                    match meant.filter(|meant| meant.is_for_limited_tokens()) {
                        Some(meant) => format!("the label {key} (did you mean {}?)", meant.key),
                        None => format!("the label {key}"),
                    }
                },
            );
            self.or_label_right(key, value, verdict)
        })
    }

    fn own_labels(&self, labels: &Labels) -> Verdict {
        unless(labels.contains_key(STACK_LABEL), || format!("an object without the label {STACK_LABEL}"))?;
        self.labels(labels)
    }

    fn network(&self, name: &str, spec: &NetworkSpec) -> Verdict {
        let NetworkSpec { annotations, driver, ingress, ipam, ipam_options, ipv6: _, internal: _, attachable: _ } =
            spec;
        [name, &annotations.name].into_iter().try_for_each(|name| self.network_name(name))?;
        self.own_labels(&annotations.labels)?;
        let is_encrypted = driver.options.iter().all(|(key, value)| key == "encrypted" && value != "false");
        let is_plain = ["", "overlay"].contains(&&*driver.name) && is_encrypted && !ingress;
        let verdict = unless(is_plain, || format!("the network {name}: it may only be an overlay, without options"));
        if *ingress {
            return verdict;
        }
        self.or_right(Kind::Option, &rights::of_driver(&format!("networks.{name}"), driver), verdict)?;
        let is_automatic = ipam.is_empty() && ipam_options.is_empty();
        self.option(
            &format!("networks.{name}.ipam"),
            is_automatic,
            &format!("subnets of its choice for the network {name}"),
        )
    }

    fn service(&self, spec: &ServiceSpec) -> Verdict {
        // The leader does the same, and only then can all routes be read.
        let mut spec = spec.clone();
        settings::normalise_service(&mut spec);
        let ServiceSpec { annotations, task, endpoint, mode: _, update: _, rollback: _, order: _, storage } = &spec;
        let Annotations { name, labels } = annotations;
        self.name("service", name, false)?;
        let check = || {
            self.own_labels(labels)?;
            labels.get(CONTAINER_NAME_LABEL).into_iter().try_for_each(|name| self.container_name(name))?;
            route::secrets(labels).try_for_each(|secret| self.file_name(FileKind::Secret, secret))?;
            spec.routes().iter().try_for_each(|route| self.claim(&Claim::Host(route.host.clone())))?;
            let mut ports = endpoint.iter().flat_map(|endpoint| &endpoint.ports);
            ports.try_for_each(|port| self.claim(&Claim::Port(port.clone())))?;
            if !self.decides_protection() {
                Copies::of(&spec).into_iter().try_for_each(|copies| self.claim(&Claim::Copies(copies)))?;
            }
            if let Some(storage) = storage {
                self.storage(storage)?;
            }
            self.task(task)
        };
        check().map_err(|what| format!("{what} (service {name})"))
    }

    /// A name that two services have reaches neither. One that is ambiguous already stays so.
    fn container_name(&self, name: &str) -> Verdict {
        let holder = skep_operations::container_names::service(self.state, name).ok().flatten();
        let is_free = holder.is_none_or(|service| service.spec.annotations.is_of(self.stack));
        unless(is_free, || format!("the container name {name}, which another stack has"))
    }

    fn storage(&self, storage: &ServiceStorage) -> Verdict {
        // The others only say where the service runs, and what its mounts are.
        let ServiceStorage { beside, relative, volumes: _, anonymous: _, nodes: _, home: _ } = storage;
        beside.iter().try_for_each(|name| self.volume_name(name))?;
        let services = self.state.services();
        let own = services.iter().filter(|service| service.spec.annotations.is_of(self.stack));
        let known: Vec<_> = own.flat_map(|service| &service.spec.storage).flat_map(|own| &own.relative).collect();
        relative.iter().try_for_each(|mount| {
            let is_known = known.iter().any(|known| known.import == mount.import && known.path == mount.path);
            let verdict = unless(mount.import.is_empty() || is_known, || format!("the import of {}", mount.import));
            self.or_right(Kind::Read, &mount.import, verdict)
        })
    }

    fn task(&self, task: &TaskSpec) -> Verdict {
        let TaskSpec {
            containers,
            resources,
            networks,
            log_driver,
            pre_deploy,
            restart: _,
            placement: _,
            force_update: _,
            restarts_in_place: _,
        } = task;
        self.option("privileged", pre_deploy.iter().all(|step| !step.privileged), "a privileged step")?;
        self.or_right(Kind::Network, "bridge", unless(!networks.is_empty(), || "the nodes' default bridge".into()))?;
        // An admin may have given that service more than the token can.
        self.option("network_mode", task.shared_network().is_none(), "the network of another service")?;
        for network in networks.iter().filter(|network| network.target != "none") {
            self.network_name(&network.target)?;
            let key = format!("networks.{}.driver_opts", network.target);
            self.option(&key, network.driver_options.is_empty(), "driver options of a network")?;
        }
        let driver = log_driver.as_ref().map_or("", |driver| &driver.name);
        let is_local = ["", "json-file", "local", "none"].contains(&driver);
        self.or_right(Kind::LogDriver, driver, unless(is_local, || format!("the log driver {driver}")))?;
        // Without a name they would be those of the node's driver.
        self.option(
            "logging.options",
            !driver.is_empty()
                || log_driver.iter().flat_map(|driver| driver.options.keys()).all(|key| LOG_SIZES.contains(&&**key)),
            &format!("log options without a driver, except {}", LOG_SIZES.join(", ")),
        )?;
        let has_none = resources.reservations.iter().all(|reserved| reserved.generic.is_empty());
        self.option("generic_resources", has_none, "generic resources")?;
        containers.iter().try_for_each(|container| self.container(container))
    }

    fn container(&self, container: &ContainerSpec) -> Verdict {
        #[rustfmt::skip]
        let ContainerSpec {
            labels, mounts, secrets, configs, sysctls, cap_add, ulimits, privileges, pod, oom_score_adj, host_options,
            image, name: _, command: _, args: _, hostname: _, env: _, dir: _, user: _, groups: _, init: _,
            stop_signal: _, stop_grace: _, tty: _, open_stdin: _, read_only: _, healthcheck: _, hosts: _, dns: _,
            cap_drop: _, registry_auth: _, swap: _, swappiness: _,
        } = container;
        self.labels(labels)?;
        mounts.iter().try_for_each(|mount| self.mount(mount))?;
        // The leader finds both by their names.
        secrets.iter().try_for_each(|used| self.file_name(FileKind::Secret, &used.name))?;
        configs.iter().try_for_each(|used| self.file_name(FileKind::Config, &used.name))?;
        cap_add.iter().try_for_each(|name| {
            let bare = name.to_ascii_uppercase();
            let is_default = CAPABILITIES.split(' ').any(|known| known == bare.trim_start_matches("CAP_"));
            let verdict = unless(is_default, || format!("added capabilities, such as {name}"));
            self.or_right(Kind::Capability, bare.trim_start_matches("CAP_"), verdict)
        })?;
        let digits = image.trim_start_matches("sha256:");
        unless(digits.len() >= 12 || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()), || {
            format!("the image {image}, which may be the beginning of any image's id: add its tag")
        })?;
        if let Some(asked) = privileges {
            self.privileges(asked)?;
        }
        if let Some(asked) = host_options {
            self.host_options(asked)?;
        }
        unless(pod.iter().all(|pod| pod.details.is_none()), || "the settings of a pod".into())?;
        for key in sysctls.keys().filter(|key| !key.starts_with("net.")) {
            self.or_right(Kind::Sysctl, key, Err(format!("the sysctl {key}")))?;
        }
        for limit in ulimits.iter().filter(|limit| !["nofile", "nproc", "stack"].contains(&&*limit.name)) {
            self.or_right(Kind::Ulimit, &limit.name, Err(format!("the ulimit {}", limit.name)))?;
        }
        self.option("oom_score_adj", *oom_score_adj >= 0, "a negative oom_score_adj")
    }

    /// Paths on nodes stay where an admin's apply has put them.
    fn sent_files(&self, files: &SentFiles) -> Verdict {
        let SentFiles { parts: _, node, original, import } = files;
        unless(files.images().all(|image| is_image_of(image, self.stack)), || "the files of another stack".into())?;
        let services = self.state.services();
        let own = services.iter().filter(|service| service.spec.annotations.is_of(self.stack));
        let mounts = own.flat_map(|service| &service.spec.task.containers).flat_map(|container| &container.mounts);
        let is_same = |known: &SentFiles| (&known.node, &known.original, &known.import) == (node, original, import);
        let is_allowed =
            (original.is_empty() && import.is_empty()) || mounts.filter_map(Mount::sent_files).any(is_same);
        [original, import].into_iter().filter(|path| !path.is_empty()).try_for_each(|path| {
            self.or_right(Kind::Read, path, unless(is_allowed, || format!("the path {path} of a node")))
        })
    }

    fn mount(&self, mount: &Mount) -> Verdict {
        if mount.kind == MountKind::Tmpfs {
            let is_plain = |option: &String| {
                let key = option.split('=').next().unwrap_or_default();
                TMPFS_OPTIONS.contains(&key) && !option.contains(',')
            };
            let mut options = mount.tmpfs.iter().flat_map(|tmpfs| &tmpfs.options);
            return unless(options.all(is_plain), || {
                format!("options of a tmpfs other than {}", TMPFS_OPTIONS.join(", "))
            });
        }
        if mount.kind == MountKind::Bind {
            return self.bind(mount);
        }
        let VolumeOptions { labels, driver, no_copy: _, subpath: _, scratch: _, pinned: _, gid: _, files } =
            mount.volume.clone().unwrap_or_default();
        self.labels(&labels)?;
        if let Some(files) = &files {
            self.sent_files(files)?;
        }
        if let Some(driver) = &driver {
            self.volume_driver(&mount.source, driver)?;
        }
        if mount.source.is_empty() {
            return Ok(());
        }
        self.volume_name(&mount.source)?;
        if self.decides_protection() {
            return Ok(());
        }
        self.claim(&Claim::Protection(mount.source.clone(), labels))
    }

    /// A repository whose own file has set the stack's protection may also lower it.
    fn decides_protection(&self) -> bool {
        self.limit.approved.is_some() && crate::protection::is_set_by_file(self.state, self.stack)
    }

    /// Judges each name that the template may become. Any other placeholder than the slot is refused.
    fn volume_name(&self, template: &str) -> Verdict {
        let names: BTreeSet<_> = self.slots(template).iter().map(|slot| template.replace(SLOT, slot)).collect();
        let verdict = names.iter().try_for_each(|name| self.expanded_volume_name(name));
        if is_name(&template.replace(SLOT, "1")) { self.or_right(Kind::Volume, template, verdict) } else { verdict }
    }

    /// A service may be scaled to any slot, and that of a global one is a node's id. Two numbers stand for all that
    /// do not lead to the name of another stack or of a volume.
    fn slots(&self, template: &str) -> BTreeSet<String> {
        let mut slots = BTreeSet::from(["1", "2"].map(str::to_owned));
        let Some((head, _)) = template.split_once(SLOT) else { return slots };
        let volumes = self.state.volumes();
        let taken = self.longer.iter().map(String::as_str).chain(volumes.iter().map(|record| record.name()));
        for rest in taken.filter_map(|name| name.strip_prefix(head)) {
            slots.extend((1..=rest.bytes().take_while(u8::is_ascii_digit).count()).map(|end| rest[..end].to_owned()));
        }
        slots.extend(self.state.nodes().iter().map(|node| node.id.to_string()));
        slots
    }

    fn expanded_volume_name(&self, name: &str) -> Verdict {
        self.name("volume", name, !is_name(name))?;
        self.owners().judge(&Claim::Volume(name.to_owned())).map_err(|denial| denial.what)
    }

    fn owners(&self) -> &Owners<'a> {
        self.owners.get_or_init(|| Owners::new(self.state, self.stack))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, STACK};

    fn refusal(service: &str) -> String {
        let cluster = Cluster::new();
        let request = cluster.request(&format!("services: {{a: {{{service}}}}}"));
        StackLimit::of_token([STACK.to_owned()])
            .check_request(&request, &cluster.state())
            .err()
            .map(|e| e.to_string())
            .unwrap_or_default()
    }

    #[test]
    fn what_is_harmless_is_allowed() {
        assert_eq!(refusal("image: x, cap_drop: [ALL], cap_add: [NET_BIND_SERVICE]"), "");
        assert_eq!(refusal("image: x, logging: {options: {max-size: 10m}}"), "");
        assert!(refusal("image: x, cap_add: [NET_ADMIN]").contains("added capabilities"));
        assert!(refusal("image: a7").contains("beginning of any image's id"));
        assert!(refusal("image: x, x-route: localhost").contains("which is a node"));
    }

    #[test]
    fn a_volume_is_judged_in_every_slot() {
        let mut cluster = Cluster::new();
        cluster.apply("services: {db: {image: x}}");
        cluster.change_service("demo_db", |own| {
            _ = own.spec.annotations.labels.insert(STACK_LABEL.into(), "demo_27".into())
        });
        let is_allowed = |name: &str| {
            let text =
                format!("{{services: {{a: {{image: x, volumes: ['v:/v']}}}}, volumes: {{v: {{name: '{name}'}}}}}}");
            let request = cluster.request(&text.replace('#', SLOT));
            StackLimit::of_token([STACK.to_owned()]).check_request(&request, &cluster.state()).is_ok()
        };
        let names = ["demo_data_#", "demo_#_data", "demo_2#_data", "demo_#7_data", "demo_{{.Node.Hostname}}"];
        assert_eq!(names.map(is_allowed), [true, false, false, false, false]);
    }

    #[test]
    fn an_image_that_another_stack_runs_is_not_the_tokens() {
        let mut cluster = Cluster::new();
        cluster.apply("services: {a: {image: 'shop-tools:1'}}");
        let limit = StackLimit::of_token(["shop".to_owned()]);
        assert_eq!(
            ["shop-tools:1", "shop-tools:2", "shop:1"].map(|image| limit.owns_image(image, &cluster.state())),
            [false, true, false]
        );
        cluster.change_service("demo_a", |own| {
            _ = own.spec.annotations.labels.insert(STACK_LABEL.into(), "shop-admin".into())
        });
        assert!(!limit.owns_image("shop-admin:2", &cluster.state()));
    }
}

//! What a token that is limited to stacks may apply: nothing that reaches a node, or what another stack has.
//!
//! Specs are taken apart without `..`, so that a new field needs a decision here.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use skep_backend::state::ClusterState;
use skep_manifest::stack::{IMAGE_LABEL, STACK_LABEL};
use skep_proto::model::container::{Mount, MountKind, Privileges, VolumeOptions};
use skep_proto::model::host_options::HostOptions;
use skep_proto::model::protection::is_name;
use skep_proto::model::sent_files::{SentFiles, is_image_of};
use skep_proto::model::service_storage::ServiceStorage;
use skep_proto::model::{
    Annotations, ContainerSpec, FileKind, Labels, NetworkSpec, Node, ServiceSpec, TaskSpec, route,
};
use skep_proto::reference::full_image;
use skep_proto::reference::{Parts, without_digest};
use skep_proto::settings::{self, Setting, mistakes};

use crate::admission::hosts::Hosts;
use crate::record::{Object, Target};
use crate::{Request, StackError, observe, revisions};

/// Any other port may be that of a server on the nodes, whose connections it would take.
const PORTS: RangeInclusive<u16> = 30000..=32767;
const TMPFS_OPTIONS: [&str; 10] = ["exec", "noexec", "nosuid", "nodev", "ro", "rw", "uid", "gid", "mode", "size"];
/// Those that every container has. Adding them back after `cap_drop: [ALL]` gives less than the default.
const CAPABILITIES: &str = "CHOWN DAC_OVERRIDE FSETID FOWNER MKNOD NET_RAW SETGID SETUID SETFCAP SETPCAP \
                            NET_BIND_SERVICE SYS_CHROOT KILL AUDIT_WRITE";
const LOG_SIZES: [&str; 3] = ["max-size", "max-file", "compress"];
/// Labels of other programs that have an effect outside their object. The table of settings decides about skep's own.
const RESERVED: [&str; 2] = ["com.docker.", "traefik."];

/// The names of the stacks.
#[derive(Debug, Clone)]
pub struct StackLimit(pub Arc<[String]>);

/// Says what is forbidden.
type Verdict = Result<(), String>;

fn unless(is_allowed: bool, what: impl FnOnce() -> String) -> Verdict {
    if is_allowed { Ok(()) } else { Err(what()) }
}

impl StackLimit {
    pub fn has(&self, stack: &str) -> bool {
        self.0.iter().any(|own| own == stack)
    }

    /// Whether an object with these labels is in one of the stacks.
    pub fn covers(&self, labels: &Labels) -> bool {
        labels.get(STACK_LABEL).is_some_and(|stack| self.has(stack))
    }

    /// Whether the token may give an image this name: `STACK-…` or `STACK_…`, unless a service of another stack runs it.
    pub fn owns_image(&self, name: &str, state: &dyn ClusterState) -> bool {
        // `shop-admin:1` is as much an image of the stack `shop-admin` as `shop-admin-web:1`.
        let repository = Parts::of(name).name;
        let owns = |stack: &String| {
            repository != stack && Scope::new(stack, state).is_prefixed(&format!("{repository}-"), &['-', '_'])
        };
        let (services, wanted) = (state.services(), full_image(without_digest(name)));
        let others = services.iter().filter(|service| !self.covers(&service.spec.annotations.labels));
        let specs = others.flat_map(|one| one.previous.iter().map(|previous| &previous.spec).chain([&one.spec]));
        let mut images = specs.flat_map(|spec| spec.task.images());
        !name.contains('/')
            && self.0.iter().any(owns)
            && !images.any(|image| full_image(without_digest(image)) == wanted)
    }

    pub(crate) fn check_stack(&self, stack: &str) -> Result<(), StackError> {
        unless(self.has(stack), || format!("the stack {stack}")).map_err(|what| forbidden(&what))
    }

    /// All of it is stored as a revision, to which an admin may return.
    pub(crate) fn check_request(&self, request: &Request, state: &dyn ClusterState) -> Result<(), StackError> {
        let wanted = &request.wanted;
        // Its prune would take the admin's Services and policies away.
        if self.has(&wanted.name) && crate::pods::seen(state, wanted).values().any(|pods| pods.stack == wanted.name) {
            return Err(forbidden(&format!("the stack {}, which has an admin's Kubernetes manifests", wanted.name)));
        }
        let scope = Scope::new(&wanted.name, state);
        let check = || {
            unless(self.has(&wanted.name), || format!("the stack {}", wanted.name))?;
            let is_compose = wanted.objects.is_empty() && wanted.followers.is_empty() && wanted.namespaces.is_none();
            unless(is_compose, || "Kubernetes manifests: use a Compose file".into())?;
            wanted.external_networks.iter().try_for_each(|name| scope.network_name(name))?;
            wanted.networks.iter().try_for_each(|(name, spec)| scope.network(name, spec))?;
            wanted.files.iter().try_for_each(|file| scope.file_name(file.kind, &file.name))?;
            wanted.services.values().try_for_each(|spec| scope.service(spec))
        };
        check().map_err(|what| forbidden(&what))
    }

    /// They may have more than the request: what an admin has changed by hand is kept.
    pub(crate) fn check_targets(stack: &str, targets: &[Target], state: &dyn ClusterState) -> Result<(), StackError> {
        let (scope, of_revisions) = (Scope::new(stack, state), revisions::config_prefix(stack));
        let check = |Target { name, wanted, .. }: &Target| match wanted {
            Object::Network(spec) => scope.network(name, spec),
            Object::File(FileKind::Config, _) if name.starts_with(&of_revisions) => Ok(()),
            Object::File(kind, content) => scope.file_name(*kind, name).and(scope.own_labels(&content.labels)),
            Object::Service { spec, .. } => scope.service(&spec.0),
            Object::Namespace(_) | Object::NoNamespace {} => Err(format!("the namespace {name}")),
            Object::Stack(_) => Ok(()),
            // A plan removes only objects with the stack's label.
            Object::NoService(_) | Object::NoNetwork(_) | Object::NoFile(..) => Ok(()),
        };
        targets.iter().try_for_each(check).map_err(|what| forbidden(&format!("{what}, which an admin has set")))
    }
}

fn forbidden(what: &str) -> StackError {
    StackError::Forbidden(format!("this token is limited to stacks, and cannot use {what}"))
}

/// One stack, and what the others have.
struct Scope<'a> {
    stack: &'a str,
    state: &'a dyn ClusterState,
    /// The other stacks whose names begin with this one's.
    longer: BTreeSet<String>,
    foreign_files: BTreeSet<(FileKind, String)>,
    foreign_networks: BTreeSet<String>,
    hosts: Hosts,
}

impl<'a> Scope<'a> {
    fn new(stack: &'a str, state: &'a dyn ClusterState) -> Self {
        let (services, networks, files) = (state.services(), state.networks(), observe::files(state));
        let other = |of: &Annotations| of.labels.get(STACK_LABEL).filter(|other| *other != stack).cloned();
        let of_services = services.iter().map(|service| &service.spec.annotations);
        let of_networks = networks.iter().map(|network| &network.spec.annotations);
        let all = of_services.chain(of_networks.clone()).chain(files.iter().map(|file| &file.annotations));
        let foreign_files = files.iter().filter(|file| other(&file.annotations).is_some());
        Self {
            stack,
            state,
            longer: all.filter_map(other).filter(|other| other.starts_with(stack)).collect(),
            foreign_files: foreign_files.map(|file| (file.kind, file.annotations.name.clone())).collect(),
            foreign_networks: of_networks.filter(|of| other(of).is_some()).map(|of| of.name.clone()).collect(),
            hosts: Hosts::of(stack, state),
        }
    }

    fn is_prefixed(&self, name: &str, separators: &[char]) -> bool {
        let begins = |stack: &str| name.strip_prefix(stack).is_some_and(|rest| rest.starts_with(separators));
        begins(self.stack) && !self.longer.iter().any(|other| begins(other))
    }

    fn name(&self, kind: &str, name: &str, is_foreign: bool) -> Verdict {
        let is_own = self.is_prefixed(name, &['_']) && !is_foreign;
        unless(is_own, || format!("the {kind} {name}: it is not one of {}_…", self.stack))
    }

    fn network_name(&self, name: &str) -> Verdict {
        self.name("network", name, self.foreign_networks.contains(name))
    }

    fn file_name(&self, kind: FileKind, name: &str) -> Verdict {
        self.name(kind.word(), name, self.foreign_files.contains(&(kind, name.to_owned())))
    }

    fn labels(&self, labels: &Labels) -> Verdict {
        labels.iter().try_for_each(|(key, value)| {
            let lower = key.to_lowercase();
            let is_reserved = settings::is_reserved(&lower) || RESERVED.iter().any(|prefix| lower.starts_with(prefix));
            let is_own = (key == STACK_LABEL && value == self.stack) || key == IMAGE_LABEL;
            unless(!is_reserved || is_own || settings::find(key).is_some_and(Setting::is_for_limited_tokens), || {
                let meant = mistakes::of_key(key, &[]).and_then(|mistake| mistake.meant);
                match meant.filter(|meant| meant.is_for_limited_tokens()) {
                    Some(meant) => format!("the label {key} (did you mean {}?)", meant.key),
                    None => format!("the label {key}"),
                }
            })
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
        unless(is_plain, || format!("the network {name}: it may only be an overlay, without options"))?;
        unless(ipam.is_empty() && ipam_options.is_empty(), || format!("subnets of its choice for the network {name}"))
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
            route::secrets(labels).try_for_each(|secret| self.file_name(FileKind::Secret, secret))?;
            route::of(labels).iter().try_for_each(|route| self.host(&route.host))?;
            let mut ports = endpoint.iter().flat_map(|endpoint| &endpoint.ports).filter_map(|port| port.published);
            ports.try_for_each(|port| {
                unless(port == 0 || PORTS.contains(&port), || {
                    format!("the port {port}: take a route, or a port from {PORTS:?}")
                })
            })?;
            storage.iter().try_for_each(|storage| self.storage(storage))?;
            self.task(task)
        };
        check().map_err(|what| format!("{what} (service {name})"))
    }

    fn storage(&self, storage: &ServiceStorage) -> Verdict {
        // The others only say where the service runs, and what its mounts are.
        let ServiceStorage { beside, relative, volumes: _, anonymous: _, nodes: _, home: _ } = storage;
        beside.iter().try_for_each(|name| self.volume_name(name, false))?;
        let services = self.state.services();
        let own = services.iter().filter(|service| observe::is_of(&service.spec.annotations, self.stack));
        let known: Vec<_> = own.flat_map(|service| &service.spec.storage).flat_map(|own| &own.relative).collect();
        relative.iter().try_for_each(|mount| {
            let is_known = known.iter().any(|known| known.import == mount.import && known.path == mount.path);
            unless(mount.import.is_empty() || is_known, || format!("the import of {}", mount.import))
        })
    }

    /// A longer path, or a name below a wildcard, would take requests from another route.
    fn host(&self, host: &str) -> Verdict {
        unless(!self.hosts.is_taken(host), || format!("the host {host}, which has a route of another stack"))?;
        // The cluster would sign a certificate for it, which the dashboard's visitors trust.
        let is_named = |node: &Node| {
            let addresses = node.address.into_iter().chain(node.manager.map(|manager| manager.address.ip()));
            node.description.hostname.eq_ignore_ascii_case(host) || { addresses }.any(|own| host.parse() == Ok(own))
        };
        let is_node = host == "localhost" || self.state.nodes().iter().any(|node| is_named(node));
        unless(!is_node || host.is_empty(), || format!("the host {host}, which is a node"))?;
        unless(!host.is_empty() && !host.starts_with('*'), || "a route for several hosts".into())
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
        } = task;
        unless(pre_deploy.iter().all(|step| !step.privileged), || "a privileged step".into())?;
        unless(!networks.is_empty(), || "the nodes' default bridge".into())?;
        // An admin may have given that service more than the token can.
        unless(task.shared_network().is_none(), || "the network of another service".into())?;
        for network in networks.iter().filter(|network| network.target != "none") {
            self.network_name(&network.target)?;
            unless(network.driver_options.is_empty(), || "driver options of a network".into())?;
        }
        let driver = log_driver.as_ref().map_or("", |driver| &driver.name);
        unless(["", "json-file", "local", "none"].contains(&driver), || format!("the log driver {driver}"))?;
        // Without a name they would be those of the node's driver.
        unless(
            !driver.is_empty()
                || log_driver.iter().flat_map(|driver| driver.options.keys()).all(|key| LOG_SIZES.contains(&&**key)),
            || format!("log options without a driver, except {}", LOG_SIZES.join(", ")),
        )?;
        unless(resources.reservations.iter().all(|reserved| reserved.generic.is_empty()), || {
            "generic resources".into()
        })?;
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
            unless(is_default, || format!("added capabilities, such as {name}"))
        })?;
        let digits = image.trim_start_matches("sha256:");
        unless(digits.len() >= 12 || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()), || {
            format!("the image {image}, which may be the beginning of any image's id: add its tag")
        })?;
        let plain = privileges.clone().map(|asked| Privileges { no_new_privileges: false, ..asked });
        unless(plain.is_none_or(|asked| asked == Privileges::default()), || {
            "privileges, devices or security options".into()
        })?;
        let reaches_node = |options: &HostOptions| {
            HostOptions { domainname: String::new(), ..options.clone() } != HostOptions::default()
        };
        unless(!host_options.as_deref().is_some_and(reaches_node), || {
            "namespaces of the node, device rules, CPU shares or sets, or annotations".into()
        })?;
        unless(pod.iter().all(|pod| pod.details.is_none()), || "the settings of a pod".into())?;
        sysctls.keys().try_for_each(|key| unless(key.starts_with("net."), || format!("the sysctl {key}")))?;
        let is_harmless = |name: &str| ["nofile", "nproc", "stack"].contains(&name);
        ulimits
            .iter()
            .try_for_each(|limit| unless(is_harmless(&limit.name), || format!("the ulimit {}", limit.name)))?;
        unless(*oom_score_adj >= 0, || "a negative oom_score_adj".into())
    }

    /// Whether a service of the stack has this volume already.
    fn has(&self, wanted: &Mount) -> bool {
        let services = self.state.services();
        let own = services.iter().filter(|service| observe::is_of(&service.spec.annotations, self.stack));
        let mut mounts = own.flat_map(|service| &service.spec.task.containers).flat_map(|container| &container.mounts);
        mounts.any(|mount| mount.kind == wanted.kind && mount.source == wanted.source)
    }

    /// Paths on nodes stay where an admin's apply has put them.
    fn sent_files(&self, files: &SentFiles) -> Verdict {
        let SentFiles { parts: _, node, original, import } = files;
        unless(files.images().all(|image| is_image_of(image, self.stack)), || "the files of another stack".into())?;
        let services = self.state.services();
        let own = services.iter().filter(|service| observe::is_of(&service.spec.annotations, self.stack));
        let mounts = own.flat_map(|service| &service.spec.task.containers).flat_map(|container| &container.mounts);
        let is_same = |known: &SentFiles| (&known.node, &known.original, &known.import) == (node, original, import);
        let is_allowed =
            (original.is_empty() && import.is_empty()) || mounts.filter_map(Mount::sent_files).any(is_same);
        unless(is_allowed, || format!("the path {original}{import} of a node"))
    }

    fn mount(&self, mount: &Mount) -> Verdict {
        if mount.kind == MountKind::Tmpfs {
            let is_plain = |option: &String| {
                let key = option.split('=').next().unwrap_or_default();
                TMPFS_OPTIONS.contains(&key) && !option.contains(',')
            };
            let mut options = mount.tmpfs.iter().flat_map(|tmpfs| &tmpfs.options);
            return unless(options.all(is_plain), || format!("options of a tmpfs but {}", TMPFS_OPTIONS.join(", ")));
        }
        unless(mount.kind == MountKind::Volume, || format!("the mount of {}: take a volume", mount.source))?;
        let VolumeOptions { labels, driver, no_copy: _, subpath: _, scratch: _, pinned: _, gid: _, files } =
            mount.volume.clone().unwrap_or_default();
        self.labels(&labels)?;
        files.iter().try_for_each(|files| self.sent_files(files))?;
        let is_plain = driver.is_none_or(|driver| ["", "local"].contains(&&*driver.name) && driver.options.is_empty());
        unless(is_plain, || "a volume with a driver or its options".into())?;
        let name = mount.source.replace("{{.Task.Slot}}", "1");
        if name.is_empty() {
            return Ok(());
        }
        self.volume_name(&name, self.has(mount))
    }

    fn volume_name(&self, name: &str, is_mounted: bool) -> Verdict {
        // The services of a removed stack are still named in the record. But `shop_old_web` may be one of `shop_old`.
        let is_own_user = |service: &str| {
            self.is_prefixed(service, &['_']) && (!service[self.stack.len() + 1..].contains('_') || is_mounted)
        };
        let mut records = self.state.volumes().into_iter().filter(|record| record.name() == name);
        let is_foreign = records.any(|record| record.users.iter().any(|user| !is_own_user(&user.service)));
        self.name("volume", name, is_foreign || !is_name(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::{Fake, STACK};

    fn refusal(service: &str) -> String {
        let fake = Fake::default();
        let request = fake.request(&format!("services: {{a: {{{service}}}}}"));
        StackLimit([STACK.to_owned()].into())
            .check_request(&request, &fake)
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
    fn an_image_that_another_stack_runs_is_not_the_tokens() {
        let mut fake = Fake::default();
        fake.apply("services: {a: {image: 'shop-tools:1'}}");
        let limit = StackLimit(["shop".to_owned()].into());
        assert_eq!(
            ["shop-tools:1", "shop-tools:2", "shop:1"].map(|image| limit.owns_image(image, &fake)),
            [false, true, false]
        );
        let labels = &mut Arc::make_mut(fake.services.get_mut("demo_a").unwrap()).spec.annotations.labels;
        labels.insert(STACK_LABEL.into(), "shop-admin".into());
        assert!(!limit.owns_image("shop-admin:2", &fake));
    }
}

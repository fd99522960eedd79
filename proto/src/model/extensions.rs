//! All of a service's spec that Docker's types cannot say. Docker's clients read a service, and send it back without it.
//!
//! The types are taken apart without `..`, so a new field does not compile until it is kept here, or marked with `_` as
//! one of Docker's.

use std::collections::BTreeSet;

use super::container::{Mount, MountKind, Privileges, VolumeOptions};
use super::host_options::HostOptions;
use super::isolation::DeviceMapping;
use super::kube::order::Order;
use super::pod::{PodContainer, PortRedirect};
use super::pre_deploy::PreDeployStep;
use super::sent_files::SentFiles;
use super::service::{EndpointSpec, PortConfig, UpdateConfig};
use super::service_storage::Rewrite;
use super::{ContainerSpec, Dialect, ServiceSpec, TaskSpec};

/// The extensions of a stored spec.
#[derive(Debug, Default)]
pub struct Extensions<'a> {
    /// The spec, if it has a record of its storage.
    storage: Option<&'a ServiceSpec>,
    order: Option<Order>,
    awaited_ports: &'a [u16],
    pre_deploy: &'a [PreDeployStep],
    restarts_in_place: bool,
    /// All ports, if one has an address.
    ports: &'a [PortConfig],
    redirects: &'a [PortRedirect],
    pod: Option<PodExtensions<'a>>,
    host_options: Option<&'a HostOptions>,
    privileged: bool,
    devices: &'a [DeviceMapping],
    volumes: Vec<VolumeExtensions<'a>>,
}

#[derive(Debug)]
struct PodExtensions<'a> {
    /// The name and the settings of the first container.
    name: &'a str,
    settings: &'a PodContainer,
    others: &'a [ContainerSpec],
}

#[derive(Debug)]
struct VolumeExtensions<'a> {
    /// The mount is recognised by its source and target.
    source: &'a str,
    target: &'a str,
    subpath: &'a str,
    of_pod: PodVolume,
    files: Option<&'a SentFiles>,
}

/// The options that only volumes of pods have.
#[derive(Debug, Default)]
struct PodVolume {
    scratch: bool,
    pinned: bool,
    gid: Option<u32>,
}

impl<'a> Extensions<'a> {
    #[rustfmt::skip]
    pub fn of(spec: &'a ServiceSpec) -> Self {
        let ServiceSpec { task, endpoint, order, storage, update, annotations: _, mode: _, rollback: _ } = spec;
        let TaskSpec {
            containers, pre_deploy, restarts_in_place,
            resources: _, restart: _, placement: _, networks: _, log_driver: _, force_update: _,
        } = task;
        let mut all = Self { storage: storage.is_some().then_some(spec), order: *order, pre_deploy, ..Self::default() };
        all.restarts_in_place = *restarts_in_place;
        if let Some(UpdateConfig {
            awaited_ports, parallelism: _, delay: _, failure_action: _, monitor: _, max_failure_ratio: _, order: _,
            // A client may be repairing a site that has failed since the apply.
            awaited_pages: _,
        }) = update {
            all.awaited_ports = awaited_ports;
        }
        if let Some(EndpointSpec { ports, redirects, mode: _ }) = endpoint {
            all.ports = if ports.iter().any(has_address) { &ports[..] } else { &[] };
all.redirects = redirects;
        }
        let Some((first, others)) = containers.split_first() else { return all };
        let ContainerSpec {
            name, pod, host_options, privileges, mounts,
            image: _, labels: _, command: _, args: _, hostname: _, env: _, dir: _, user: _, groups: _, init: _,
            stop_signal: _, stop_grace: _, tty: _, open_stdin: _, read_only: _, healthcheck: _, hosts: _, dns: _,
            secrets: _, configs: _, sysctls: _, cap_add: _, cap_drop: _, ulimits: _, registry_auth: _,
            oom_score_adj: _, swap: _, swappiness: _,
        } = first;
        if let Some(Privileges {
            privileged, devices, no_new_privileges: _, seccomp_unconfined: _, apparmor_unconfined: _, selinux: _,
        }) = privileges {
            all.privileged = *privileged;
all.devices = devices;
        }
        all.pod = pod.as_ref().map(|settings| PodExtensions { name, settings, others });
        all.host_options = host_options.as_deref();
        all.volumes = mounts.iter().filter_map(VolumeExtensions::of).collect();
        all
    }

    /// For a client that has said which privileges it wants.
    #[must_use]
    pub fn without_privileges(self) -> Self {
        Self { privileged: false, devices: &[], ..self }
    }

    /// For a planner, whose spec is whole: only what another planner has recorded. Empty pod settings stay too, since
    /// their removal would replace the tasks.
    #[must_use]
    pub fn records(mut self) -> Self {
        self.volumes.iter_mut().for_each(|volume| volume.of_pod = Default::default());
        let pod = self
            .pod
            .filter(|pod| pod.name.is_empty() && pod.others.is_empty() && *pod.settings == PodContainer::default());
        Self { storage: self.storage, order: self.order, volumes: self.volumes, pod, ..Self::default() }
    }

    /// Adds to the spec of an update what it does not mention.
    pub fn restore(self, spec: &mut ServiceSpec) {
        let Self {
            storage,
            order,
            awaited_ports,
            pre_deploy,
            restarts_in_place,
            ports,
            redirects,
            pod,
            host_options,
            privileged,
            devices,
            volumes,
        } = self;
        let knows_pods = !matches!(&spec.task.containers[..], [only] if only.pod.is_none());
        let Some(first) = spec.task.containers.first_mut() else { return };
        for mount in first.mounts.iter_mut().filter(|mount| mount.kind == MountKind::Volume) {
            if let Some(volume) =
                volumes.iter().find(|volume| volume.source == mount.source && volume.target == mount.target)
            {
                volume.restore(mount, knows_pods, spec.storage.is_some());
            }
        }
        if first.host_options.is_none() {
            first.host_options = host_options.cloned().map(Box::new);
        }
        let has_privileges = first.privileges.as_ref().is_some_and(|own| own.privileged || !own.devices.is_empty());
        if !has_privileges && (privileged || !devices.is_empty()) {
            let own = first.privileges.get_or_insert_default();
            own.privileged = privileged;
            own.devices = devices.to_vec();
        }
        if !knows_pods && let Some(PodExtensions { name, settings, others }) = pod {
            first.name = name.to_owned();
            first.pod = Some(settings.clone());
            spec.task.containers.extend_from_slice(others);
        }
        if !knows_pods && !redirects.is_empty() && spec.endpoint.as_ref().is_none_or(|own| own.redirects.is_empty()) {
            spec.endpoint.get_or_insert_default().redirects = redirects.to_vec();
        }
        if let Some(endpoint) = spec.endpoint.as_mut().filter(|own| !own.ports.iter().any(has_address)) {
            let mut seen = BTreeSet::new();
            let all = endpoint.ports.iter().flat_map(|port| with_addresses(port, ports));
            endpoint.ports = all.filter(|port| port.address.is_none() || seen.insert(port.clone())).collect();
        }
        let published: Vec<_> =
            awaited_ports.iter().copied().filter(|own| spec.ports().any(|port| port.target == *own)).collect();
        if let Some(update) = spec.update.as_mut().filter(|update| update.awaited_ports.is_empty()) {
            update.awaited_ports = published;
        }
        if spec.task.pre_deploy.is_empty() {
            spec.task.pre_deploy = pre_deploy.to_vec();
        }
        spec.task.restarts_in_place |= restarts_in_place;
        // It ends when the service stops being a workload of Kubernetes.
        if spec.dialect() == Dialect::Kubernetes {
            spec.order = spec.order.or(order);
        }
        if let Some(present) = storage {
            spec.inherit_storage(present, Rewrite::Update);
        }
    }
}

/// Removes the values by which a client says that it wants none.
pub fn remove_marks(spec: &mut ServiceSpec) {
    for port in spec.endpoint.iter_mut().flat_map(|endpoint| &mut endpoint.ports) {
        port.address.take_if(|address| address.is_unspecified());
    }
    for container in &mut spec.task.containers {
        container.host_options.take_if(|options| **options == HostOptions::default());
    }
}

impl<'a> VolumeExtensions<'a> {
    fn of(mount: &'a Mount) -> Option<Self> {
        let Mount { source, target, volume, kind: _, read_only: _, consistency: _, bind: _, tmpfs: _ } = mount;
        let VolumeOptions { scratch, pinned, gid, files, subpath, no_copy: _, labels: _, driver: _ } =
            volume.as_ref()?;
        let of_pod = PodVolume { scratch: *scratch, pinned: *pinned, gid: *gid };
        Some(Self { source, target, subpath, of_pod, files: files.as_deref() })
    }

    fn restore(&self, mount: &mut Mount, knows_pods: bool, knows_storage: bool) {
        let mut own = mount.volume.clone().unwrap_or_default();
        if !knows_pods && (own.scratch, own.pinned, own.gid) == (false, false, None) {
            own.scratch = self.of_pod.scratch;
            own.pinned = self.of_pod.pinned;
            own.gid = self.of_pod.gid;
        }
        // A copy of sent files has no name, and is never writable.
        if !knows_storage
            && own.files.is_none()
            && own.subpath == self.subpath
            && (mount.read_only || !mount.source.is_empty())
        {
            own.files = self.files.cloned().map(Box::new);
        }
        if own != VolumeOptions::default() {
            mount.volume = Some(own);
        }
    }
}

fn has_address(port: &PortConfig) -> bool {
    let PortConfig { address, name: _, protocol: _, target: _, published: _, mode: _ } = port;
    address.is_some()
}

/// The port on each address that it had. A port without a number is known by its target.
fn with_addresses(port: &PortConfig, before: &[PortConfig]) -> Vec<PortConfig> {
    let same = before.iter().filter(|old| (old.protocol, old.published) == (port.protocol, port.published));
    let (exact, others): (Vec<_>, Vec<_>) = same.partition(|old| old.target == port.target);
    let known = if exact.is_empty() && port.published.is_some() { others } else { exact };
    if known.is_empty() {
        return vec![port.clone()];
    }
    known.into_iter().map(|old| PortConfig { address: old.address, ..port.clone() }).collect()
}

//! Carries the difference between two specs over to a third one, field by field.
//!
//! Each struct is taken apart by name, so a new field does not compile until it says here how it is merged.

use std::collections::BTreeMap;

use super::canonical::variable_name;
use super::container::{
    BindOptions, ConfigReference, DnsConfig, Driver, Healthcheck, Mount, Privileges, SecretReference, Ulimit,
    VolumeOptions,
};
use super::host_options::HostOptions;
use super::service::{EndpointSpec, PortConfig, UpdateConfig};
use super::task::{Limits, NetworkAttachmentSpec, Placement, Reservations, Resources, RestartPolicy};
use super::{Annotations, ContainerSpec, ServiceSpec, TaskSpec};

impl ServiceSpec {
    /// Gives each field in which `from` and `to` differ the value of `to`, and leaves the others. Both should be
    /// [canonical](Self::canonical). Variables, labels, mounts, ports and the like are fields by their names.
    pub fn adopt(&mut self, from: &Self, to: &Self) {
        let Self { annotations: Annotations { name, labels }, task, mode, update, rollback, endpoint, order, storage } =
            self;
        whole(name, &from.annotations.name, &to.annotations.name);
        by_key(labels, &from.annotations.labels, &to.annotations.labels);
        task.merge(&from.task, &to.task);
        whole(mode, &from.mode, &to.mode);
        optional(update, &from.update, &to.update);
        optional(rollback, &from.rollback, &to.rollback);
        optional(endpoint, &from.endpoint, &to.endpoint);
        whole(order, &from.order, &to.order);
        whole(storage, &from.storage, &to.storage);
    }
}

trait Merge: Clone + PartialEq {
    fn merge(&mut self, from: &Self, to: &Self);
}

/// The fields before the semicolon are replaced as a whole. Those after it name their function.
macro_rules! merge {
    ($($type:ty { $($whole:ident),* $(; $($part:ident: $how:expr),*)? })*) => {$(
        impl Merge for $type {
            fn merge(&mut self, from: &Self, to: &Self) {
                let Self { $($whole,)* $($($part,)*)? } = self;
                $(whole($whole, &from.$whole, &to.$whole);)*
                $($($how($part, &from.$part, &to.$part);)*)?
            }
        }
    )*};
}

merge! {
    TaskSpec {
        force_update, pre_deploy, restarts_in_place;
        containers: first_and_others, resources: Merge::merge, restart: optional, placement: Merge::merge, networks: items,
        log_driver: optional
    }
    ContainerSpec {
        name, image, command, args, hostname, dir, user, groups, init, stop_signal, stop_grace, tty, open_stdin,
        read_only, hosts, cap_add, cap_drop, registry_auth, pod, oom_score_adj, swap, swappiness;
        labels: by_key, env: items, mounts: items, healthcheck: optional, dns: optional, secrets: items,
        configs: items, sysctls: by_key, ulimits: items, privileges: optional, host_options: optional
    }
    Mount { kind, source, target, read_only, consistency, tmpfs; bind: optional, volume: optional }
    BindOptions { propagation, non_recursive, create_mountpoint, read_only_non_recursive, read_only_force_recursive }
    VolumeOptions { no_copy, subpath, scratch, pinned, gid, files; labels: by_key, driver: optional }
    Driver { name; options: by_key }
    Healthcheck { test, interval, timeout, start_period, start_interval, retries }
    DnsConfig { nameservers, search, options }
    SecretReference { id, name, file }
    ConfigReference { id, name, file }
    Ulimit { name, soft, hard }
    Privileges { no_new_privileges, seccomp_unconfined, apparmor_unconfined, privileged, devices, selinux }
    HostOptions {
        host_pid, host_ipc, host_uts, host_cgroups, system_paths_unconfined, device_rules, domainname, cpu_shares,
        cpuset;
        annotations: by_key
    }
    Resources { ; limits: optional, reservations: optional }
    Limits { nano_cpus, memory, pids }
    Reservations { nano_cpus, memory, generic }
    RestartPolicy { condition, delay, max_attempts, window }
    Placement { constraints, preferences, max_replicas, platforms }
    NetworkAttachmentSpec { target, aliases; driver_options: by_key }
    UpdateConfig { parallelism, delay, failure_action, monitor, max_failure_ratio, order, awaited_ports, awaited_pages }
    EndpointSpec { mode, redirects; ports: items }
    PortConfig { name, protocol, target, published, mode, address }
}

impl<T: Merge> Merge for Box<T> {
    fn merge(&mut self, from: &Self, to: &Self) {
        T::merge(self, from, to);
    }
}

/// A line of a variable.
impl Merge for String {
    fn merge(&mut self, from: &Self, to: &Self) {
        whole(self, from, to);
    }
}

/// An item of a list that one of its fields identifies.
trait Item: Merge {
    fn key(&self) -> String;
}

macro_rules! keys {
    ($($type:ty: |$item:ident| $key:expr,)*) => {$(
        impl Item for $type {
            fn key(&self) -> String {
                let $item = self;
                $key
            }
        }
    )*};
}

keys! {
    String: |line| variable_name(line).to_owned(),
    Mount: |mount| mount.target.clone(),
    NetworkAttachmentSpec: |network| network.target.clone(),
    Ulimit: |limit| limit.name.clone(),
    SecretReference: |secret| secret.file.as_ref().map_or(&secret.name, |file| &file.name).clone(),
    ConfigReference: |config| config.file.as_ref().map_or(&config.name, |file| &file.name).clone(),
    // A port of the container can be published several times.
    PortConfig: |port| {
        let address = port.address.filter(|address| !(address.is_ipv4() && address.is_unspecified()));
        format!("{address:?} {} {} {:?}", port.published.unwrap_or(0), port.target, port.protocol)
    },
}

fn whole<T: Clone + PartialEq>(own: &mut T, from: &T, to: &T) {
    if from != to {
        own.clone_from(to);
    }
}

/// `None` stands for the default.
#[expect(clippy::ref_option, reason = "all functions of `merge!` take references to the field")]
fn optional<T: Merge + Default>(own: &mut Option<T>, from: &Option<T>, to: &Option<T>) {
    if from != to {
        let default = T::default();
        own.get_or_insert_default().merge(from.as_ref().unwrap_or(&default), to.as_ref().unwrap_or(&default));
        own.take_if(|own| *own == default);
    }
}

fn by_key(own: &mut BTreeMap<String, String>, from: &BTreeMap<String, String>, to: &BTreeMap<String, String>) {
    own.retain(|key, _| to.contains_key(key) || !from.contains_key(key));
    own.extend(to.iter().filter(|(key, value)| from.get(*key) != Some(value)).map(|(k, v)| (k.clone(), v.clone())));
}

/// Keeps the order of `own`, and appends what is new.
fn items<T: Item>(own: &mut Vec<T>, from: &[T], to: &[T]) {
    if from == to {
        return;
    }
    let [from, to] = [from, to].map(|all| all.iter().map(|item| (item.key(), item)).collect::<BTreeMap<_, _>>());
    let mut missing = to.clone();
    own.retain_mut(|item| {
        let key = item.key();
        missing.remove(&key);
        match (from.get(&key), to.get(&key)) {
            (Some(from), Some(to)) => item.merge(from, to),
            (None, Some(to)) => item.clone_from(to),
            (Some(_), None) => return false,
            (None, None) => {}
        }
        true
    });
    own.extend(missing.into_iter().filter(|(key, item)| from.get(key) != Some(item)).map(|(_, item)| item.clone()));
}

/// Docker's clients change only the first container of a pod, so the others are one field.
fn first_and_others(own: &mut Vec<ContainerSpec>, from: &[ContainerSpec], to: &[ContainerSpec]) {
    let (Some(first), [from, before @ ..], [to, after @ ..]) = (own.first_mut(), from, to) else { return };
    first.merge(from, to);
    if before != after {
        own.splice(1.., after.iter().cloned());
    }
}

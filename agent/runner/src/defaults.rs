//! What the operator of a node sets for containers that do not say otherwise.

use skep_proto::model::ContainerSpec;
use skep_proto::model::container::Ulimit;
use skep_proto::model::isolation::Isolation;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ContainerDefaults {
    pub ulimits: Vec<Ulimit>,
    /// Processes never gain privileges, unless a container has the option `no-new-privileges=false`.
    pub no_new_privileges: bool,
    /// Run an init program as the first process.
    pub init: bool,
    /// Bytes of `/dev/shm`; 0 for Docker's 64 MiB.
    pub shm_size: u64,
    /// Name of the OCI runtime; empty for the built-in one.
    pub runtime: String,
    /// `Some(true)` for the node's cgroup namespace, `Some(false)` for a private one; `None` to go by the version of
    /// cgroups.
    pub host_cgroups: Option<bool>,
}

impl ContainerDefaults {
    pub(super) fn apply(&self, spec: &mut ContainerSpec, isolation: &mut Isolation) {
        let missing = |limit: &&Ulimit| !spec.ulimits.iter().any(|own| own.name == limit.name);
        let missing: Vec<Ulimit> = self.ulimits.iter().filter(missing).cloned().collect();
        spec.ulimits.extend(missing);
        let refuses =
            |option: &String| ["no-new-privileges=false", "no-new-privileges:false"].contains(&option.as_str());
        if self.no_new_privileges && !isolation.security_options.iter().any(refuses) {
            isolation.no_new_privileges = true;
        }
        if self.init && spec.init.is_none() {
            spec.init = Some(true);
            isolation.init_by_default = true;
        }
        isolation.host_cgroups = isolation.host_cgroups.or(self.host_cgroups);
        if isolation.shm_size == 0 {
            isolation.shm_size = self.shm_size;
        }
        if isolation.runtime.is_empty() {
            isolation.runtime.clone_from(&self.runtime);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_keeps_what_it_says_itself() {
        let limit = |name: &str, soft| Ulimit { name: name.into(), soft, hard: soft };
        let defaults = ContainerDefaults {
            ulimits: vec![limit("nofile", 1), limit("nproc", 2)],
            no_new_privileges: true,
            init: true,
            shm_size: 1 << 20,
            runtime: "crun".into(),
            host_cgroups: Some(false),
        };
        let mut spec = ContainerSpec::default();
        let mut isolation = Isolation::default();
        defaults.apply(&mut spec, &mut isolation);
        assert_eq!((spec.ulimits.len(), spec.init, isolation.shm_size), (2, Some(true), 1 << 20));
        assert!(isolation.no_new_privileges && isolation.runtime == "crun");
        assert_eq!((isolation.host_cgroups, isolation.init_by_default), (Some(false), true));
        spec = ContainerSpec { ulimits: vec![limit("nofile", 9)], init: Some(false), ..ContainerSpec::default() };
        let options = vec!["no-new-privileges=false".to_owned()];
        isolation =
            Isolation { security_options: options, shm_size: 7, runtime: "runc".into(), ..Isolation::default() };
        defaults.apply(&mut spec, &mut isolation);
        assert_eq!(spec.ulimits, [limit("nofile", 9), limit("nproc", 2)]);
        assert_eq!((spec.init, isolation.shm_size, isolation.no_new_privileges), (Some(false), 7, false));
        assert_eq!(isolation.runtime, "runc");
    }
}

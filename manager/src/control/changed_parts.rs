//! Which parts of a service's configuration a change concerns, in the words of `docker service update`.

use skep_proto::model::ServiceSpec;
use skep_proto::model::container::ContainerSpec;

/// Image and number of replicas are left out: events have their values.
pub fn changed_parts(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let old_task = &old.task;
    let new_task = &new.task;
    let of_containers = |part: fn(&ContainerSpec, &ContainerSpec) -> bool| {
        let old = &old_task.containers;
        let new = &new_task.containers;
        old.len() != new.len() || old.iter().zip(new).any(|(old, new)| part(old, new))
    };
    let command = |old: &ContainerSpec, new: &ContainerSpec| (&old.command, &old.args) != (&new.command, &new.args);
    let files = |old: &ContainerSpec, new: &ContainerSpec| (&old.secrets, &old.configs) != (&new.secrets, &new.configs);
    let capabilities =
        |old: &ContainerSpec, new: &ContainerSpec| (&old.cap_add, &old.cap_drop) != (&new.cap_add, &new.cap_drop);
    let user = |old: &ContainerSpec, new: &ContainerSpec| (&old.user, &old.groups) != (&new.user, &new.groups);
    let parts = [
        ("restarted", old_task.force_update != new_task.force_update),
        ("environment", of_containers(|old, new| old.env != new.env)),
        ("command", of_containers(command)),
        ("mounts", of_containers(|old, new| old.mounts != new.mounts)),
        ("secrets and configs", of_containers(files)),
        ("capabilities", of_containers(capabilities)),
        ("user", of_containers(user)),
        ("security options", of_containers(|old, new| old.privileges != new.privileges)),
        ("host options", of_containers(|old, new| old.host_options != new.host_options)),
        ("sysctls", of_containers(|old, new| old.sysctls != new.sysctls)),
        ("health check", of_containers(|old, new| old.healthcheck != new.healthcheck)),
        ("limits and reservations", old_task.resources != new_task.resources),
        ("placement", old_task.placement != new_task.placement),
        ("networks", old_task.networks != new_task.networks),
        ("restart policy", old_task.restart != new_task.restart),
        ("log driver", old_task.log_driver != new_task.log_driver),
        ("ports", old.endpoint != new.endpoint),
        ("update settings", (&old.update, &old.rollback) != (&new.update, &new.rollback)),
        (
            "labels",
            old.annotations.labels != new.annotations.labels || of_containers(|old, new| old.labels != new.labels),
        ),
    ];
    parts.into_iter().filter(|(_, is_changed)| *is_changed).map(|(name, _)| name.to_owned()).collect()
}

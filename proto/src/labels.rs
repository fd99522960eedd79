//! The names of the labels that skep reads or sets. Clusters store them, so none may change.

// Stacks

/// Docker's label for the objects of a stack.
pub const STACK_LABEL: &str = "com.docker.stack.namespace";
/// Docker's label for the image as the file names it.
pub const IMAGE_LABEL: &str = "com.docker.stack.image";
/// Label of the configs in which `skep apply` stores a stack with all its variables; the number of the revision.
pub const REVISION_LABEL: &str = "skep.stack.revision";
/// Label of the first part of a revision whose services did not converge.
pub const FAILED_LABEL: &str = "skep.stack.failed";
/// Label with the part and the number of parts: `1/3`.
pub const PART_LABEL: &str = "skep.stack.part";
/// Label with the key of a secret or config in the manifest, since its name in the cluster may have a number appended.
pub const FILE_LABEL: &str = "io.skep.stack.file";

// Services

/// What a service waits for: a list of `SERVICE:CONDITION`.
pub const DEPENDS_ON_LABEL: &str = "skep.depends-on";
/// The label that requests rebalancing.
pub const REBALANCE_LABEL: &str = "skep.rebalance";
/// Label of a service: what a task does when the node with its volume cannot take it.
pub const VOLUME_POLICY_LABEL: &str = "skep.volume-policy";
/// Label of a service: whether a task may start on a volume that the task before it still writes to.
pub const VOLUME_WRITERS_LABEL: &str = "skep.volume-writers";

// Scheduled jobs

/// The label with the times: five fields as in cron (minute, hour, day of month, month, day of week), or `@hourly`,
/// `@daily`, `@weekly`, `@monthly`, `@yearly`.
pub const SCHEDULE_LABEL: &str = "skep.schedule";
/// The label with the time zone, an IANA name; UTC if it is missing.
pub const ZONE_LABEL: &str = "skep.schedule.timezone";
/// The label with the [`Concurrency`](crate::model::schedule::Concurrency).
pub const CONCURRENCY_LABEL: &str = "skep.schedule.concurrency";
/// The label with the time in seconds within which a missed run still starts; 0 for never.
pub const DEADLINE_LABEL: &str = "skep.schedule.deadline-seconds";
/// The label that suspends the schedule if it is `true`.
pub const SUSPENDED_LABEL: &str = "skep.schedule.suspended";

// Protection of volumes; [`Protection`](crate::model::protection::Protection) has their meaning

pub const BACKUP_LABEL: &str = "skep.backup";
pub const BACKUP_ZONE_LABEL: &str = "skep.backup.timezone";
pub const BACKUP_TARGET_LABEL: &str = "skep.backup.target";
pub const BACKUP_KEEP_LABEL: &str = "skep.backup.keep";
pub const STANDBY_LABEL: &str = "skep.standby";
pub const STANDBY_INTERVAL_LABEL: &str = "skep.standby.every";
pub const FAILOVER_LABEL: &str = "skep.failover";
pub const MAX_LOSS_LABEL: &str = "skep.failover.max-loss";
pub const CONSISTENCY_LABEL: &str = "skep.consistency";
pub const MAX_PAUSE_LABEL: &str = "skep.max-pause";
pub const RESTORE_FROM_LABEL: &str = "skep.restore-from";
/// Labels of a service: its [`Hooks`](crate::model::protection::Hooks).
pub const BEFORE_BACKUP_LABEL: &str = "skep.backup.before";
pub const AFTER_BACKUP_LABEL: &str = "skep.backup.after";
pub const DUMP_LABEL: &str = "skep.backup.dump";
pub const HOOK_TIMEOUT_LABEL: &str = "skep.backup.timeout";
pub const HOOK_CONTAINER_LABEL: &str = "skep.backup.container";

// Objects of Kubernetes

/// Label of a service with the id of the document that it was made from. They are removed together.
pub const DOCUMENT_LABEL: &str = "io.skep.document";
/// Label of a secret or config without content. Kubernetes allows empty values; Docker refuses them, as does the cluster
/// without this label.
pub const EMPTY_LABEL: &str = "io.skep.empty";
/// Label of services with their original object, as `KIND NAMESPACE/NAME`.
pub const OBJECT_LABEL: &str = "skep.kubernetes";
/// Label with the document and generation that the content is from. Contents of secrets are never read back.
pub const CONTENT_LABEL: &str = "io.skep.content";
/// Label of networks that the planner made.
pub const NETWORK_LABEL: &str = "io.skep.planned";
/// Label of services with the hash of the template that their tasks are created from.
pub const TEMPLATE_LABEL: &str = "io.skep.template";
/// Label of pods of docker's services, with the service's name: their selectors.
pub const SERVICE_LABEL: &str = "skep.service";
/// Label of a service with the generation and the digest of the document's spec that it was last given.
pub const APPLIED_LABEL: &str = "io.skep.applied";

// Nodes, containers and volumes

/// Label of a node that allows its tasks additional privileges: names of
/// [`Allowance`](crate::model::node::Allowance), separated by commas.
pub const ALLOW_LABEL: &str = "io.skep.allow";
/// Label of a drained node whose volumes stay. It is removed when the drain ends.
pub const LEAVE_VOLUMES_LABEL: &str = "io.skep.leave-volumes";
/// Engine label: `true` where tasks can use IPv6 addresses.
pub const IPV6_LABEL: &str = "io.skep.ipv6";
/// Label of a container among several of a task: its name there.
pub const CONTAINER_LABEL: &str = "skep.container";
/// Label of a volume that keeps the tasks that use it on its node.
pub const PINNED_LABEL: &str = "skep.pinned";
/// Label of a volume that is removed with its task: the id of the task.
pub const SCRATCH_LABEL: &str = "skep.task";
/// Docker's labels of a task's container.
pub const NODE_ID_LABEL: &str = "com.docker.swarm.node.id";
pub const SERVICE_ID_LABEL: &str = "com.docker.swarm.service.id";
pub const TASK_ID_LABEL: &str = "com.docker.swarm.task.id";

/// A route of the gateway, and the beginning of the labels for further routes and their options
/// ([`crate::model::route`]).
pub const ROUTE_LABEL: &str = "skep.route";
/// The beginning of the labels of [`crate::model::autoscale`].
pub const AUTOSCALE_LABEL: &str = "skep.autoscale";
/// The beginning of the labels of [`crate::model::canary`].
pub const CANARY_LABEL: &str = "skep.canary";

/// The labels `family` and `family.REST`, each with its rest.
pub fn family<'a>(
    labels: &'a crate::model::Labels,
    family: &'a str,
) -> impl Iterator<Item = (&'a str, &'a str)> + Clone {
    let from = labels.range::<str, _>((std::ops::Bound::Included(family), std::ops::Bound::Unbounded));
    from.map_while(move |(key, value)| Some((key.strip_prefix(family)?, value))).filter_map(|(rest, value)| {
        Some((if rest.is_empty() { rest } else { rest.strip_prefix('.')? }, value.as_str()))
    })
}

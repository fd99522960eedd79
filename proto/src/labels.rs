//! The names of the labels that skep reads or sets. Its own come from the table of [`settings`](crate::settings).

pub use crate::settings::table::keys::*;

/// Docker's label for the objects of a stack.
pub const STACK_LABEL: &str = "com.docker.stack.namespace";
/// Docker's label for the image as the file names it.
pub const IMAGE_LABEL: &str = "com.docker.stack.image";
/// Docker's labels of a task's container.
pub const NODE_ID_LABEL: &str = "com.docker.swarm.node.id";
pub const SERVICE_ID_LABEL: &str = "com.docker.swarm.service.id";
pub const TASK_ID_LABEL: &str = "com.docker.swarm.task.id";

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

/// Labels of other programs that have an effect outside their object. The table of settings decides about skep's own.
pub const FOREIGN_PREFIXES: [&str; 2] = ["com.docker.", "traefik."];

//! The name and uid that a pod sees of itself.

use skep_proto::model::TaskSpec;

use super::{Context, name_prefix};
use crate::kube::workload::Kind;

/// The name of a pod of the Docker model, which is not a DNS label.
const TASK_NAME: &str = "{{.Task.Name}}";

/// Gives pods a name that is a DNS label, and exposes the same name inside them.
pub fn name(task: &mut TaskSpec, context: &Context<'_>) {
    let name = &context.owner.name;
    let kind = context.workload.kind;
    let pod = format!("{}-{{{{.Task.ShortID}}}}", name_prefix(name));
    let uses_node = task.networks.iter().any(|network| network.target == "host");
    // A stored pod keeps its uid from task to task.
    let uid = if kind == Kind::Pod { context.objects.known.uids.get(name) } else { None };
    for container in &mut task.containers {
        container.env.iter_mut().for_each(|line| *line = line.replace(TASK_NAME, &pod));
        if let Some((details, uid)) = container.pod.as_mut().and_then(|pod| pod.details.as_mut()).zip(uid) {
            let files = details.folders.iter_mut().flat_map(|folder| &mut folder.files).map(|file| &mut file.value);
            let variables = details.variables.iter_mut().map(|variable| &mut variable.value);
            let texts = variables.chain(files).chain(&mut container.env);
            texts.for_each(|text| *text = text.replace("{{.Task.UID}}", uid));
        }
        if container.hostname.is_empty() && !uses_node {
            let is_named = matches!(kind, Kind::StatefulSet | Kind::Pod);
            container.hostname = if is_named { host_name(name).to_owned() } else { pod.clone() };
        }
    }
}

/// A name that the kernel would refuse is cut to 63 characters, as by the kubelet.
fn host_name(pod: &str) -> &str {
    const KERNEL_LIMIT: usize = 64;
    if pod.len() <= KERNEL_LIMIT {
        return pod;
    }
    pod.get(..63).map_or(pod, |start| start.trim_end_matches(['-', '.']))
}

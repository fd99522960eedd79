//! `metrics.k8s.io`: what pods and nodes use, for `kubectl top`. Nodes measure themselves and their containers.

use std::collections::{BTreeSet, HashMap};

use serde_json::{Value, json};
use skep_control::ControlPlane;
use skep_observe::observer::newest_loads;
use skep_operations::Backend;
use skep_proto::model::load::{INTERVAL, LoadPoint, LoadReport};
use skep_proto::model::{ContainerId, NodeId, NodeState, Task, TaskState};

use crate::refusal::Refusal;
use crate::selector::Selector;
use crate::view::World;
use crate::view::meta::time;
use crate::view::node;
use crate::view::origin::Origin;

/// Answers `nodes[/NAME]`, `pods` and `namespaces/NAMESPACE/pods[/NAME]`.
pub async fn answer(
    backend: &Backend,
    control: &dyn ControlPlane,
    path: &str,
    selector: &Selector,
) -> Result<Value, Refusal> {
    let world = World(control.current_state().await?);
    let parts: Vec<&str> = path.split('/').collect();
    let (kind, namespace, name) = match parts.as_slice() {
        ["nodes"] => ("NodeMetrics", None, None),
        ["nodes", name] => ("NodeMetrics", None, Some(*name)),
        ["pods"] => ("PodMetrics", None, None),
        ["namespaces", namespace, "pods"] => ("PodMetrics", Some(*namespace), None),
        ["namespaces", namespace, "pods", name] => ("PodMetrics", Some(*namespace), Some(*name)),
        _ => return Err(Refusal::no_path()),
    };
    let now = time((backend.clock)());
    let mut items = if kind == "NodeMetrics" {
        of_nodes(backend, &world).await
    } else {
        let is_wanted = |task: &Task, origin: &Origin| {
            namespace.is_none_or(|namespace| namespace == origin.namespace)
                && name.is_none_or(|name| name == origin.pod_name(task))
        };
        of_pods(backend, &world, is_wanted).await
    };
    for item in &mut items {
        item["timestamp"] = json!(now);
        item["window"] = json!(format!("{}s", INTERVAL.as_secs()));
    }
    items.retain(|item| selector.matches(item) && name.is_none_or(|name| item["metadata"]["name"] == name));
    if let Some(name) = name {
        let missing = || Refusal::new(404, "NotFound", format!("{name} has not been measured yet: try again in 10 s"));
        let mut item = items.pop().ok_or_else(missing)?;
        item["kind"] = json!(kind);
        item["apiVersion"] = json!("metrics.k8s.io/v1beta1");
        return Ok(item);
    }
    Ok(json!({"kind": format!("{kind}List"), "apiVersion": "metrics.k8s.io/v1beta1", "metadata": {}, "items": items}))
}

async fn of_nodes(backend: &Backend, world: &World) -> Vec<Value> {
    let nodes = world.0.nodes();
    let mut ready = Vec::new();
    for node in nodes.iter().filter(|node| node.state == NodeState::Ready) {
        ready.push(node.id);
    }
    let loads: HashMap<NodeId, LoadReport> = newest_loads(backend, ready).await.into_iter().collect();
    let show = |node: &std::sync::Arc<skep_proto::model::Node>| {
        let point = loads.get(&node.id)?.node.last()?;
        Some(json!({"metadata": {"name": node::name(node)}, "usage": quantities(*point)}))
    };
    nodes.iter().filter_map(show).collect()
}

async fn of_pods(backend: &Backend, world: &World, is_wanted: impl Fn(&Task, &Origin) -> bool) -> Vec<Value> {
    let running = world.0.tasks().into_iter().filter(|task| task.status.state == TaskState::Running);
    let with_origin = running.filter(|task| task.service.is_some()).map(|task| {
        let origin = Origin::of_task(&task);
        (task, origin)
    });
    let tasks: Vec<(Task, Origin)> = with_origin.filter(|(task, origin)| is_wanted(task, origin)).collect();
    let nodes: BTreeSet<NodeId> = tasks.iter().filter_map(|(task, _)| task.node).collect();
    let nodes: Vec<NodeId> = nodes.into_iter().collect();
    let reports = newest_loads(backend, nodes).await.into_iter().flat_map(|(_, report)| report.containers);
    let loads: HashMap<String, LoadPoint> =
        reports.filter_map(|container| Some((container.id, *container.points.last()?))).collect();
    let show = |(task, origin): &(Task, Origin)| {
        let containers = task.spec.containers.iter().enumerate().filter_map(|(index, spec)| {
            let name = if spec.name.is_empty() { &origin.name } else { &spec.name };
            let point = loads.get(&ContainerId::of_task(task.id, index).to_string())?;
            Some(json!({"name": name, "usage": quantities(*point)}))
        });
        let containers: Vec<Value> = containers.collect();
        let name = origin.pod_name(task);
        let labels = world.pod(&origin.namespace, &name)?["metadata"]["labels"].clone();
        let metadata = json!({"name": name, "namespace": origin.namespace, "labels": labels});
        (!containers.is_empty()).then(|| json!({"metadata": metadata, "containers": containers}))
    };
    tasks.iter().filter_map(show).collect()
}

fn quantities(point: LoadPoint) -> Value {
    json!({"cpu": format!("{}m", point.cpu), "memory": format!("{}Ki", point.memory / 1024)})
}

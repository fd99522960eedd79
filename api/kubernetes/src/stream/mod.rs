//! Streams into pods: logs, `exec`, `attach`, `cp` and `port-forward`.
//!
//! ```text
//! client -- WebSocket | SPDY --> [channels] <-- container.rs --> the engine of the pod's node
//! ```
//! `protocol.rs` switches a client's connection to the protocol that it speaks; `websocket.rs` and `spdy.rs` turn that into
//! channels, `process.rs` and `forward.rs` connect these to a process or port.

mod container;
mod forward;
mod logs;
mod process;
mod protocol;
pub mod spdy;
mod websocket;

use std::sync::Arc;

use axum::body::Body;
use http::Response;
use skep_operations::Backend;
use skep_operations::access::Credential;
use skep_proto::model::kube::guest::EphemeralContainer;
use skep_proto::model::{Task, TaskState};

use crate::kinds::known;
use crate::options::{LogOptions, ProcessOptions, Query};
use crate::refusal::Refusal;
use crate::request::{Call, RequestTarget};
use crate::view::{World, guest};
use container::Container;
use logs::Span;

/// Answers a request for a stream of a pod.
pub async fn answer(
    backend: &Backend,
    call: &mut Call,
    target: &RequestTarget,
    credential: Credential,
) -> Result<Response<Body>, Refusal> {
    let query = &mut call.query;
    if !query.all("dryRun").is_empty() {
        return Err(Refusal::bad(format!("dryRun is not supported for {}", target.sub)));
    }
    let (container, span) = find(backend, target, query).await?;
    match target.sub.as_str() {
        "log" => {
            let log = logs::answer(&container, span, LogOptions::read(query)?, (backend.clock)()).await?;
            protocol::log(call, credential, log)
        }
        "portforward" => protocol::forward(call, credential, container),
        sub => {
            let process = match sub {
                "exec" => container.exec(&query.all("command"), ProcessOptions::read(query)).await?,
                _ => container.attach(ProcessOptions::read(query)).await?,
            };
            protocol::run(call, credential, process)
        }
    }
}

/// The container that the request means, its node, and the part of its log.
async fn find(backend: &Backend, target: &RequestTarget, query: &mut Query) -> Result<(Container, Span), Refusal> {
    let world = World(backend.control()?.current_state().await?);
    let namespace = target.namespace();
    let name = target.name();
    let wanted = query.text("container");
    let guest = world.pod_task(namespace, &guest::pod_name(name, &wanted));
    let guest = guest.filter(|pod| EphemeralContainer::of(&pod.task.service_labels).is_some());
    let Some(pod) = guest.or_else(|| world.pod_task(namespace, name)) else {
        let exists = world.get(&target.kind, namespace, name).is_some();
        let waits = || Refusal::bad(format!("pod {name} has not been started yet"));
        return Err(if exists { waits() } else { Refusal::not_found(known("Pod"), name) });
    };
    let (_, position) = pod
        .container(&wanted)
        .ok_or_else(|| Refusal::bad(format!("container {wanted} is not valid for pod {name}")))?;
    let mut task = pod.task;
    let is_previous = query.is_true("previous");
    let is_waiting = target.sub == "log" && task.status.state < TaskState::Starting;
    let status = |task: &Task| task.status.pod.as_ref()?.containers.get(position).cloned();
    let in_task = if is_previous { status(&task).and_then(|own| Span::previous(&own)) } else { None };
    if (is_previous && in_task.is_none()) || is_waiting {
        // Between two restarts users want to know why the containers failed.
        let text = match is_previous {
            true => format!("previous terminated container {wanted:?} in pod {name:?} not found"),
            false => format!("container in pod {name:?} is waiting to start: {}", task.status.description()),
        };
        task = world.last_run(&task).ok_or_else(|| Refusal::bad(text))?;
    }
    let id = skep_proto::model::ContainerId::of_task(task.id, position);
    let node = task.node.ok_or_else(|| Refusal::bad(format!("pod {name} has no node yet")))?;
    let is_tty = task.spec.containers.get(position).is_some_and(|spec| spec.tty);
    let span = in_task.or_else(|| status(&task).as_ref().map(Span::latest)).unwrap_or_default();
    Ok((Container { remote: Arc::clone(&backend.remote), node, id, is_tty }, span))
}

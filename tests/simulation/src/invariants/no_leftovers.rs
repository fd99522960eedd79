//! No table grows with history: once all services are removed, nothing of them is left on managers or nodes.

use std::path::Path;

use anyhow::{Context, ensure};
use skep_io::thread::Workers;
use skep_proto::model::backup::restored_path;
use skep_proto::model::document::Kind;
use skep_proto::model::stack::points::Points;
use skep_proto::model::{Document, NodeState};

use super::own_secrets;
use crate::machine::Machine;
use crate::work::specs::STACK;
use crate::world::World;

pub const NAME: &str = "nothing is left over";
/// The dispatcher lets a node keep some specs without a task, which it may need again: 16, and those whose tasks
/// the node was still removing when it last dropped the others.
const SPARE_SPECS: usize = 40;

/// Says what is still there.
pub fn check(world: &World) -> anyhow::Result<()> {
    let state = world.state.as_deref().context("there is no cluster")?;
    // An authority's certificate is kept until it ends, and its account for ever.
    let is_kept = |path: &str| {
        path.contains(STACK)
            || path.contains(crate::work::protection::PROTECTED)
            || path.starts_with(Kind::AcmeAccount.resource())
            // The generation of a deleted claim keeps the next one from finding its data.
            || path.starts_with(Kind::Claim.resource())
            // The namespace still exists, and so do its backups.
            || path == Points::path("default")
            || path.ends_with(".example.com")
    };
    let tables = [
        ("services", state.services().len()),
        ("tasks", state.task_count()),
        ("explanations", state.explanations().count()),
    ];
    for (table, rows) in tables {
        ensure!(rows == 0, "the managers have {rows} {table}");
    }
    let paths = state.documents().values().map(|document| &document.path);
    // The mark of a restore stays until a node of the backup is back.
    let is_back = |mark: &Document| {
        state.nodes().values().any(|node| node.state == NodeState::Ready && node.meta.created_at < mark.meta.created_at)
    };
    let mark = state.documents().named(&restored_path()).filter(|mark| !is_back(mark)).map(|mark| &mark.path);
    let documents: Vec<_> = paths.filter(|path| !is_kept(path) && Some(*path) != mark).collect();
    ensure!(documents.is_empty(), "the managers have the documents {documents:?}");
    for (machine, _) in world.members() {
        let view = machine.routes.view();
        let tables = [
            ("containers", machine.containers.present().len()),
            ("secrets", own_secrets::held(machine, state).len()),
            ("networks", view.networks.len()),
            ("services", view.services.len()),
            ("endpoints", view.endpoints.len()),
        ];
        for (table, rows) in tables {
            ensure!(rows == 0, "{} has {rows} {table}", machine.name);
        }
    }
    world.members().try_for_each(|(machine, _)| check_file(machine))
}

/// Reads a copy of the agent's state.
fn check_file(machine: &Machine) -> anyhow::Result<()> {
    let name = &machine.name;
    let copy = Path::new("agent.redb");
    std::fs::copy(Path::new(name).join("state/agent.redb"), copy)?;
    let stored = skep_agent::state::open(copy, Workers::INLINE)?.loaded;
    let tasks = stored.tasks.len();
    let statuses = stored.statuses.len();
    let specs = stored.specs.len();
    ensure!(
        tasks + statuses == 0 && specs <= SPARE_SPECS,
        "{name} stores {tasks} tasks, {statuses} statuses, {specs} specs"
    );
    Ok(())
}

//! No table grows with history: once all services are removed, nothing of them is left on managers or nodes.

use anyhow::{Context, ensure};

use super::own_secrets;
use crate::machine::lock;
use crate::world::World;

pub const NAME: &str = "nothing is left over";

/// Says what is still there.
pub fn check(world: &World) -> anyhow::Result<()> {
    let state = world.state.as_deref().context("there is no cluster")?;
    let tables = [
        ("services", state.services().len()),
        ("tasks", state.task_count()),
        ("explanations", state.explanations().count()),
        ("documents", state.documents().len()),
    ];
    for (table, rows) in tables {
        ensure!(rows == 0, "the managers have {rows} {table}");
    }
    for (machine, _) in world.members() {
        let view = lock(&machine.view).clone();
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
    Ok(())
}

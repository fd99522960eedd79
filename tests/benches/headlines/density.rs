//! skep alone with 500 tasks on one node, for which Docker would need longer than for all other figures together.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::SETTLE;
use crate::engine::Engine;
use crate::table::{Unit, median, text};

const SERVICES: usize = 5;
const REPLICAS: usize = 100;
const MINUTE: Duration = Duration::from_secs(60);

pub fn measure(dir: &Path) {
    let row = |name: &str, value, unit| println!("| {name} | {} |", text(value, unit));
    println!("| | skep |\n|---|---|");
    let mut skep = Engine::skep(dir);
    sleep(SETTLE);
    row("memory of a new manager", skep.group.memory(), Unit::Bytes);
    skep.warm_up();
    sleep(SETTLE);
    let idle = skep.group.memory();
    row("memory after its first containers", idle, Unit::Bytes);

    let mut services = Vec::new();
    for running in (0..SERVICES).map(|count| count * REPLICAS) {
        let (service, took) = skep.start(REPLICAS);
        row(&format!("{REPLICAS} replicas beside {running} others, create to running"), took, Unit::Seconds);
        services.push(service);
    }
    let tasks = SERVICES * REPLICAS;
    row(&format!("inspecting one of {tasks} containers"), inspect(&skep), Unit::Seconds);
    sleep(SETTLE);
    let cpu = skep.group.cpu();
    sleep(MINUTE);
    row(&format!("CPU in an idle minute with {tasks} tasks"), skep.group.cpu() - cpu, Unit::Seconds);
    row("memory a task, its shim included", (skep.group.memory() - idle) / tasks as f64, Unit::Bytes);
    row(&format!("{tasks} tasks, removed"), skep.remove_all(&services), Unit::Seconds);

    let (service, _) = skep.start(tasks);
    skep.remove(&service);
    sleep(MINUTE);
    row(&format!("memory, 60 s after {} tasks came and went", 2 * tasks), skep.group.memory(), Unit::Bytes);
}

/// The median of the seconds that it takes to inspect a container.
fn inspect(engine: &Engine) -> f64 {
    let mut api = engine.api();
    let containers = api.get("/containers/json").unwrap();
    let times = containers.as_array().unwrap().iter().map(|container| {
        let began = Instant::now();
        api.get(&format!("/containers/{}/json", container["Id"].as_str().unwrap())).unwrap();
        began.elapsed().as_secs_f64()
    });
    median(&times.collect::<Vec<_>>())
}

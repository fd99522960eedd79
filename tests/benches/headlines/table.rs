//! The table, and what its names do not say.

use crate::Pair;

#[derive(Clone, Copy)]
pub enum Unit {
    Seconds,
    Bytes,
}

pub struct Row {
    name: String,
    unit: Unit,
    values: Pair,
    floor: Vec<f64>,
}

impl Row {
    pub fn new(name: impl Into<String>, unit: Unit, values: Pair) -> Self {
        Self { name: name.into(), unit, values, floor: Vec::new() }
    }

    pub fn above(self, floor: Vec<f64>) -> Self {
        Self { floor, ..self }
    }
}

const NOTES: &str = "
Each figure is the median of its runs, and less is better; the ratio is Docker's figure by skep's.

- Both engines run at the same time and are asked in turn, by the same requests, with the same image, which no
  registry is asked for.
- crun alone: bare containers, with namespaces, mounts and a cgroup, but without a layer of their own, a link, a
  seccomp filter, a log or a client.
- Running: from `POST /services/create` until `GET /tasks` says so of all. Removed: from `DELETE` until
  `GET /containers/json?all=1` is empty.
- CPU: of the daemon and all processes that it starts, shims and runtimes included, containers not.
- Memory: the proportional set size (PSS) of the same processes. What is not anonymous is mostly pages of the programs,
  which the kernel can drop.
- `docker run --rm`: by one docker CLI, whose own time is in it. `docker ps` shows about how much that is.
- Five services: `skep apply` and `docker compose up` of one file, with a volume, a published port and two levels of
  `depends_on`. The client's time is in it.
- A changed line: the same commands with `--build`, for a web service and a worker whose image copies one file.
- Pull: `docker run --rm` of four layers with files of 50 kB, from a registry on the same machine. Load: the same
  image, as that Docker saves it.
- Rolling update: no delay, no time to monitor; until all replicas are new.
- `POST /services/create`: services without replicas. `GET /tasks`: tasks that wait for a node.
- Builds: by the same docker CLI with BuildKit. Half of the 20 steps copy a file, the others run a command.";

pub fn print(rows: &[Row]) {
    println!("| | skep | Docker | ratio | crun alone | runs |\n|---|---|---|---|---|---|");
    for Row { name, unit, values, floor } in rows {
        let floor = if floor.is_empty() { String::new() } else { text(median(floor), *unit) };
        let [skep, docker] = values.each_ref().map(|values| median(values));
        let runs = values[0].len();
        let ratio = docker / skep;
        println!("| {name} | {} | {} | {ratio:.1} | {floor} | {runs} |", text(skep, *unit), text(docker, *unit));
    }
    println!("{NOTES}");
}

pub fn median(values: &[f64]) -> f64 {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    if values.len() % 2 == 1 { values[middle] } else { f64::midpoint(values[middle - 1], values[middle]) }
}

/// With two digits at least.
pub fn text(value: f64, unit: Unit) -> String {
    let (value, unit) = match unit {
        Unit::Bytes => (value / f64::from(1 << 20), "MiB"),
        Unit::Seconds if value < 1.0 => (value * 1e3, "ms"),
        Unit::Seconds => (value, "s"),
    };
    let digits = if value < 1.0 { 2 } else { usize::from(value < 20.0) };
    format!("{value:.digits$} {unit}")
}

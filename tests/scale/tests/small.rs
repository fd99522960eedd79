//! What `tests/scripts/scale` does with a thousand nodes, with a few: so that it works when it is needed.

use std::time::Duration;

use skep_scale::{Settings, run};

#[test]
#[ignore = "needs root"]
fn simulated_nodes_join_run_tasks_and_are_replaced() {
    let settings = Settings { managers: 1, nodes: 10, density: 10, measured: Duration::from_secs(1), pictures: None };
    let report = run(&settings).unwrap();
    assert!(report.problems.is_empty(), "{:#?}", report.problems);
}

//! The processor time that a manager takes for its first services, and for those that follow thousands of others.
//!
//! `SKEP=… SKEP_SHIM=… cargo bench -p skep-tests --bench growth`, as root.

use std::time::Duration;

use serde_json::json;
use skep_tests::api::Api;
use skep_tests::{Lab, process};

const BATCHES: usize = 10;
const BATCH: usize = 500;
const SERVICES_A_NETWORK: usize = 5;
const RUNS: usize = 5;

fn main() {
    let mut sums = [0.0; BATCHES];
    for _ in 0..RUNS {
        let mut lab = Lab::up_below(&std::env::temp_dir(), 1, 0, &[]);
        let pid = lab.pid("m1");
        let mut api = Api::new(lab.socket("m1"), Duration::from_secs(60));
        for (batch, sum) in sums.iter_mut().enumerate() {
            let before = process::cpu(pid);
            (batch * BATCH..(batch + 1) * BATCH).for_each(|number| create(&mut api, number));
            *sum += process::cpu(pid) - before;
        }
    }
    println!("| services | processor time for one, mean of {RUNS} runs | by the first |\n|---|---|---|");
    for (batch, sum) in sums.iter().enumerate() {
        let each = sum / (RUNS * BATCH) as f64 * 1e3;
        println!("| {} to {} | {each:.2} ms | {:.2} |", batch * BATCH + 1, (batch + 1) * BATCH, sum / sums[0]);
    }
}

/// A service without tasks, and its network if it is the first there.
fn create(api: &mut Api, number: usize) {
    let network = format!("net-{}", number / SERVICES_A_NETWORK);
    if number.is_multiple_of(SERVICES_A_NETWORK) {
        api.call("POST", "/networks/create", Some(&json!({"Name": network, "Driver": "overlay"}))).unwrap();
    }
    let spec = json!({
        "Name": format!("service-{number}"),
        "TaskTemplate": {"ContainerSpec": {"Image": "skep/whoami:latest"}, "Networks": [{"Target": network}]},
        "Mode": {"Replicated": {"Replicas": 0}},
    });
    api.call("POST", "/services/create", Some(&spec)).unwrap();
}

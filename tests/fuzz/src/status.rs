//! The sentences in the statuses of tasks.

use skep_proto::model::status::legacy;

pub fn check(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    if let Some(pod) = legacy::pod_status(&text) {
        assert_eq!(legacy::pod_status(&pod.to_string()).map(|again| again.phase), Some(pod.phase));
    }
    assert!(text.contains(legacy::without_runtime_steps(&text)));
}

pub fn seeds() -> Vec<Vec<u8>> {
    [
        "waiting for a restart; restarts: 0 2; ends: 1,137,5,9,oom",
        "starting container failed: unable to start container process: exec: \"a\": permission denied: unknown",
    ]
    .map(Vec::from)
    .into()
}

//! StatefulSets, Jobs, budgets, taints and PersistentVolumes.

use serde_json::{Value, json};
use skep_tests::Lab;

use super::{Cluster, IDLE, object, pod, running, workload};

const VERSIONS: &str = "get pods -l app=db -o jsonpath={.items[*].metadata.annotations.version}";

#[test]
#[ignore = "needs root"]
fn members_start_stop_and_change_in_their_order() {
    let lab = Lab::up(1, 1, &[]);
    let cluster = Cluster::new(&lab);
    let db = |version: &str, strategy: Value| {
        let probe = json!({"exec": {"command": ["sh", "-c", "[ -e /ok ] || [ $VERSION != 1 ]"]}, "periodSeconds": 1});
        let spec = running(
            IDLE,
            json!({"containers": [{"readinessProbe": probe, "env": [{"name": "VERSION", "value": version}]}]}),
        );
        let more = json!({"replicas": 3, "updateStrategy": strategy, "template": {"metadata": {"annotations": {"version": version}}}});
        workload("StatefulSet", "db", spec, more)
    };
    cluster.apply("default", &[db("1", json!({}))]);
    for member in 0..3 {
        cluster.shows(&format!("get pod db-{member}"), "0/1 Running");
        assert_eq!(cluster.run("get pods -o name").lines().count(), member + 1);
        cluster.prints(&format!("db-{member}"), "touch /ok", "");
    }
    cluster.apply("default", &[db("2", json!({"rollingUpdate": {"partition": 2}}))]);
    cluster.shows(VERSIONS, "1 1 2");
    cluster.apply("default", &[db("3", json!({"type": "OnDelete", "rollingUpdate": null}))]);
    cluster.shows("get statefulset db -o jsonpath={.status.observedGeneration}", "3");
    cluster.run("delete pod db-0");
    cluster.shows(VERSIONS, "3 1 2");

    let budget = json!({"spec": {"minAvailable": 3, "selector": {"matchLabels": {"app": "db"}}}});
    cluster.apply("default", &[object("policy/v1", "PodDisruptionBudget", "db", budget)]);
    cluster.shows("get statefulset db", "3/3");
    let node = cluster.run("get pod db-0 -o jsonpath={.spec.nodeName}");
    cluster.shows(&format!("drain {node} --timeout 2s"), "would violate the pod's disruption budget");
    cluster.run(&format!("uncordon {node}"));
    cluster.run("scale statefulset db --replicas 1");
    cluster.shows("get pods -o jsonpath=[{.items[*].metadata.name}]", "[db-0]");

    let slow = running("trap 'sleep 3; exit' TERM; sleep 600 & wait", json!({"terminationGracePeriodSeconds": 30}));
    cluster.apply("default", &[workload("StatefulSet", "slow", slow, json!({}))]);
    cluster.prints("slow-0", "true", "");
    cluster.run("delete pod slow-0");
    cluster.prints("slow-0", "true", "");
    let count = |node| lab.docker(node, "ps -q -f name=default_slow").expect("they are listed").lines().count();
    assert_eq!(count("m1") + count("w1"), 1, "a member never runs twice");

    cluster.run("taint node w1 dedicated=gpu:NoSchedule");
    let tolerating = running(IDLE, json!({"tolerations": [{"key": "dedicated", "operator": "Exists"}]}));
    let terms =
        json!([{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["w1", "w9"]}]}]);
    let affinity = json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}}});
    cluster.apply(
        "default",
        &[
            workload("DaemonSet", "plain", running(IDLE, json!({})), json!({})),
            workload("DaemonSet", "tolerating", tolerating, json!({})),
            pod("picky", running(IDLE, affinity)),
        ],
    );
    cluster.shows("get daemonsets", "plain 1 1 1");
    cluster.shows("get daemonsets", "tolerating 2 2 2");
    cluster.shows("get pod picky", "Pending");
    cluster.run("taint node w1 dedicated-");
    cluster.shows("get pod picky -o jsonpath={.status.phase}/{.spec.nodeName}", "Running/w1");
    cluster.run("taint node w1 broken:NoExecute");
    cluster.shows("get daemonsets", "tolerating 1 1 1");

    // Its task names a node from the start, but that node does not allow it.
    let privileged = running(IDLE, json!({"hostPID": true}));
    cluster.apply("default", &[workload("DaemonSet", "host", privileged, json!({}))]);
    cluster.shows("get events", "FailedScheduling pod/host-");
    cluster.shows("get pods -l app=host", "0/1 Pending");
}

#[test]
#[ignore = "needs root"]
fn jobs_have_indexes_and_limits_and_claims_bind_volumes() {
    let lab = Lab::up(1, 0, &[]);
    let cluster = Cluster::new(&lab);
    let job = |name, script, pod: Value, spec: Value| {
        let template =
            json!({"template": {"spec": running(script, super::merged(json!({"restartPolicy": "Never"}), pod))}});
        object("batch/v1", "Job", name, json!({"spec": super::merged(template, spec)}))
    };
    let folder = lab.root("m1").join("share");
    let common = json!({"storageClassName": "manual", "accessModes": ["ReadWriteOnce"]});
    let volume = json!({"capacity": {"storage": "1Gi"}, "hostPath": {"path": folder}});
    let claim = json!({"resources": {"requests": {"storage": "100Mi"}}});
    let mounting = json!({"containers": [{"volumeMounts": [{"name": "out", "mountPath": "/out"}]}],
        "volumes": [{"name": "out", "persistentVolumeClaim": {"claimName": "out"}}]});
    cluster.try_apply(
        "default",
        &[
            object("v1", "PersistentVolume", "share", json!({"spec": super::merged(common.clone(), volume)})),
            object("v1", "PersistentVolumeClaim", "out", json!({"spec": super::merged(common, claim)})),
        ],
    );
    cluster.apply(
        "default",
        &[
            job(
                "indexed",
                "hostname >/out/$JOB_COMPLETION_INDEX",
                mounting,
                json!({"completions": 3, "parallelism": 2, "completionMode": "Indexed"}),
            ),
            job("queue", "true", json!({}), json!({"parallelism": 3})),
            job("brief", "true", json!({}), json!({"ttlSecondsAfterFinished": 1})),
            job("late", IDLE, json!({}), json!({"activeDeadlineSeconds": 2})),
            job(
                "failing",
                "[ $JOB_COMPLETION_INDEX = 0 ] && exec sleep 600",
                json!({}),
                json!({"completions": 3, "parallelism": 3, "backoffLimit": 1, "completionMode": "Indexed"}),
            ),
        ],
    );
    let state =
        |name: &str| format!("get job {name} -o jsonpath={{.status.succeeded}},{{.status.conditions[0].reason}}");
    cluster.shows(&state("indexed"), "3,CompletionsReached");
    assert_eq!(std::fs::read_to_string(folder.join("2")).expect("it was written"), "indexed-2\n");
    cluster.shows(&state("queue"), "3,CompletionsReached");
    cluster.shows(&state("late"), "DeadlineExceeded");
    cluster.shows(&state("failing"), "BackoffLimitExceeded");
    cluster.shows("get job brief", "NotFound");
    cluster.shows("get pvc out", "Bound share");
    cluster.shows("delete pv share", "is bound to a claim");
}

use skep_core::stacks::{Draft, Step};
use skep_proto::model::document::records::WorkloadProblem;
use skep_proto::model::kube::namespace::Namespace;
use skep_proto::model::secret::SecretData;

use super::*;

const NETWORKS: &str = "networks.skep/shop/pods";

/// A Deployment with a claim, under a policy and a budget.
fn guarded() -> Cluster {
    let mut cluster = Cluster::default();
    cluster.put(deployment("web", 1, "x:1", None));
    cluster.put(json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "closed"},
        "spec": {"podSelector": {}, "policyTypes": ["Ingress"]}}));
    cluster.put(json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "all"},
        "spec": {"selector": {}, "maxUnavailable": 0}}));
    cluster.put(json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": {}}));
    cluster.settle();
    cluster
}

fn write(cluster: &mut Cluster, path: &str, content: SecretData) {
    let stored = cluster.world().0.document(path).expect(path);
    cluster.apply(Step::Put(Draft::new(Some(&stored), path.into(), content)));
}

#[test]
fn a_namespace_stays_as_it_is_while_a_document_that_it_depends_on_cannot_be_read() {
    let objects = ["networkpolicies.networking.k8s.io/shop/closed", "poddisruptionbudgets.policy/shop/all"];
    for path in [NETWORKS, "claims.skep/shop/data", "persistentvolumeclaims/shop/data"].into_iter().chain(objects) {
        let mut cluster = guarded();
        let sound = cluster.world().0.document(path).expect(path).content.clone();
        write(&mut cluster, path, SecretData("{".into()));
        let documents = |cluster: &Cluster| [path, NETWORKS].map(|path| cluster.world().0.document(path));
        let before = documents(&cluster);
        cluster.put(deployment("next", 1, "x:1", None));
        cluster.settle();
        assert_eq!(documents(&cluster), before, "{path}");
        assert!(cluster.service("shop_web").is_some() && cluster.service("shop_next").is_none(), "{path}");
        let problem = cluster.world().0.document("problems.skep/shop/deployments.next").unwrap();
        assert!(problem.read::<WorkloadProblem>().unwrap().message.contains(path));

        write(&mut cluster, path, sound);
        cluster.settle();
        assert!(
            cluster.service("shop_next").is_some() && cluster.world().0.documents("problems.skep/").is_empty(),
            "{path}"
        );
    }
}

#[test]
fn the_stand_in_of_a_namespace_covers_its_workloads_and_is_replaced_by_the_planner() {
    use skep_proto::model::document::Stored;

    let mut cluster = guarded();
    let read = |cluster: &Cluster| cluster.world().0.document(NETWORKS).unwrap().read::<Namespace>().unwrap();
    let before = read(&cluster);
    let closed = Namespace::closed("shop", cluster.service("shop_web").as_deref());
    assert_eq!(closed.workloads[0].service, before.workloads[0].service);
    write(&mut cluster, NETWORKS, closed.content());
    cluster.settle();
    assert_eq!(read(&cluster), before);
}

#[test]
fn a_claim_whose_record_cannot_be_read_is_shown_without_a_volume() {
    let mut cluster = guarded();
    write(&mut cluster, "claims.skep/shop/data", SecretData(r#"{"format":2}"#.into()));
    let claim = cluster.world().get(known("PersistentVolumeClaim"), "shop", "data").unwrap();
    assert_eq!((&claim["status"]["phase"], &claim["spec"]["volumeName"]), (&json!("Lost"), &Value::Null));
}

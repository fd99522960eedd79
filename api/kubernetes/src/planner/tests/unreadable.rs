use skep_backend::stacks::{Draft, Step};
use skep_proto::model::document::records::WorkloadProblem;
use skep_proto::model::kube::namespace::Namespace;
use skep_proto::model::secret::SecretData;

use super::*;

const NETWORKS: &str = "networks.skep/shop/pods";

/// A Deployment with a claim, under a policy and a budget.
fn guarded() -> Fake {
    let mut fake = Fake::default();
    fake.add_pod_network();
    fake.put(deployment("web", 1, "x:1", None));
    fake.put(json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "closed"},
        "spec": {"podSelector": {}, "policyTypes": ["Ingress"]}}));
    fake.put(json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "all"},
        "spec": {"selector": {}, "maxUnavailable": 0}}));
    fake.put(json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": {}}));
    fake.settle();
    fake
}

fn write(fake: &mut Fake, path: &str, content: SecretData) {
    let stored = fake.world().0.document(path).expect(path);
    fake.apply(Step::Put(Draft::new(Some(&stored), path.into(), content)));
}

#[test]
fn a_namespace_stays_as_it_is_while_a_document_that_it_depends_on_cannot_be_read() {
    let objects = ["networkpolicies.networking.k8s.io/shop/closed", "poddisruptionbudgets.policy/shop/all"];
    for path in [NETWORKS, "claims.skep/shop/data", "persistentvolumeclaims/shop/data"].into_iter().chain(objects) {
        let mut fake = guarded();
        let sound = fake.world().0.document(path).expect(path).content.clone();
        write(&mut fake, path, SecretData("{".into()));
        let documents = |fake: &Fake| [path, NETWORKS].map(|path| fake.world().0.document(path));
        let before = documents(&fake);
        fake.put(deployment("next", 1, "x:1", None));
        fake.settle();
        assert_eq!(documents(&fake), before, "{path}");
        assert!(fake.service("shop_web").is_some() && fake.service("shop_next").is_none(), "{path}");
        let problem = fake.world().0.document("problems.skep/shop/deployments.next").unwrap();
        assert!(problem.read::<WorkloadProblem>().unwrap().message.contains(path));

        write(&mut fake, path, sound);
        fake.settle();
        assert!(fake.service("shop_next").is_some() && fake.world().0.documents("problems.skep/").is_empty(), "{path}");
    }
}

#[test]
fn the_stand_in_of_a_namespace_covers_its_workloads_and_is_replaced_by_the_planner() {
    use skep_proto::model::document::Stored;

    let mut fake = guarded();
    let read = |fake: &Fake| fake.world().0.document(NETWORKS).unwrap().read::<Namespace>().unwrap();
    let (before, closed) = (read(&fake), Namespace::closed("shop", fake.service("shop_web").map(|one| &**one)));
    assert_eq!(closed.workloads[0].service, before.workloads[0].service);
    write(&mut fake, NETWORKS, closed.content());
    fake.settle();
    assert_eq!(read(&fake), before);
}

#[test]
fn a_claim_whose_record_cannot_be_read_is_shown_without_a_volume() {
    let mut fake = guarded();
    write(&mut fake, "claims.skep/shop/data", SecretData(r#"{"format":2}"#.into()));
    let claim = fake.world().get(known("PersistentVolumeClaim"), "shop", "data").unwrap();
    assert_eq!((&claim["status"]["phase"], &claim["spec"]["volumeName"]), (&json!("Lost"), &Value::Null));
}

use serde_json::{Value, json};
use skep_core::stacks::StackPlanner;
use skep_core::world::World;
use skep_kubernetes::Manifests;
use skep_proto::model::secret::SecretData;

use super::*;

const PROBLEM: &str = "deployments.web";
/// As 0.5.0 has recorded it.
const MISSING: &str = "there is no Secret \"later\" in the namespace shop: apply it before this or together with it";

fn put(world: &mut World, path: &str, content: SecretData) {
    let stored = world.cluster_state().document(path);
    world.execute(Step::Put(Draft::new(stored.as_deref(), path.to_owned(), content)).into()).unwrap();
}

/// Stores the Deployment `web`, whose image has the generation as its tag.
fn put_web(world: &mut World, generation: u64, env_from: &Value) {
    let container = json!({"name": "a", "image": format!("x:{generation}"), "envFrom": env_from});
    let object = json!({"apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": "web", "namespace": "shop", "generation": generation},
        "spec": {"selector": {"matchLabels": {"app": "web"}},
            "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [container]}}}});
    put(world, "deployments.apps/shop/web", SecretData(object.to_string().into()));
}

fn plan(world: &mut World) {
    for _ in 0..10 {
        world.settle();
        let actions = Manifests.plan(&world.cluster_state(), "shop", world.now).actions;
        if actions.is_empty() {
            return;
        }
        for action in actions {
            world.execute(action).unwrap();
        }
    }
    panic!("the plans do not end");
}

fn image(world: &World) -> String {
    world.cluster_state().service_named("shop_web").unwrap().spec.task.containers[0].image.clone()
}

/// `web` runs its first generation. The second needs a missing Secret, and has this problem.
fn with_problem(message: &str) -> World {
    let mut world = World::new().with_manager().nodes(1);
    put_web(&mut world, 1, &json!([]));
    plan(&mut world);
    put_web(&mut world, 2, &json!([{"secretRef": {"name": "later"}}]));
    let problem =
        WorkloadProblem { kind: "Deployment".into(), name: "web".into(), message: message.into(), held: None };
    put(&mut world, &Kind::Problem.path("shop", PROBLEM), problem.content());
    world
}

#[test]
fn an_update_that_was_held_for_a_secret_stays_held_until_the_secret_exists() {
    let mut world = with_problem(MISSING);
    let steps = next(&world.cluster_state());
    assert_eq!(steps.len(), 1);
    for step in steps {
        world.execute(step.into()).unwrap();
    }
    assert_eq!(next(&world.cluster_state()), []);
    plan(&mut world);
    assert_eq!(image(&world), "x:1");
    assert_eq!(next(&world.cluster_state()), []);

    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "later", "namespace": "shop"}});
    put(&mut world, "secrets/shop/later", SecretData(secret.to_string().into()));
    plan(&mut world);
    assert_eq!(image(&world), "x:2");
}

#[test]
fn another_problem_holds_no_update() {
    let mut world = with_problem("port 80 is in use");
    assert_eq!(next(&world.cluster_state()), []);
    plan(&mut world);
    assert_eq!(image(&world), "x:2");
}

#[test]
fn what_cannot_be_read_is_left_alone() {
    for path in [Kind::Problem.path("shop", PROBLEM), "secrets/shop/other".to_owned()] {
        let mut world = with_problem(MISSING);
        put(&mut world, &path, SecretData("{".into()));
        assert_eq!(next(&world.cluster_state()), [], "{path}");
    }
}

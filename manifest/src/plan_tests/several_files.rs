//! Files that are applied one after the other make up one stack.

use std::collections::BTreeMap;

use skep_docker_json::stack::WantedJson;
use skep_proto::model::stack::wanted::version_of;

use super::*;
use crate::fake::{self, FakeDisk};
use crate::stack::Content;

#[derive(Default)]
struct Cluster {
    observed: Observed,
    contents: BTreeMap<(FileKind, String), Content>,
    disk: FakeDisk,
}

impl Cluster {
    fn try_apply(&mut self, file: &str, text: &str, prune: Prune) -> Result<Plan, String> {
        self.disk.0.insert(std::path::Path::new("/project").join(file), text.as_bytes().to_vec());
        let earlier = if prune == Prune::Labelled { None } else { self.observed.last.as_ref() };
        let earlier = earlier.map(|last| last.objects.clone()).unwrap_or_default();
        let stack = fake::read_after(&earlier, &[(file, text)], &fake::options(), &self.disk);
        let stack = stack.map_err(|problems| problems.to_string())?;
        let wanted = Wanted::from(&stack);
        for seen in &mut self.observed.files {
            let content = self.contents.get(&(seen.kind, seen.name.clone()));
            let same = |f: &&crate::stack::DeclaredFile| {
                f.content.is_some() && f.content.as_ref() == content && version_of(&seen.name, &f.name).is_some()
            };
            seen.same_as = stack.parts.files.iter().find(same).map(|f| f.name.clone());
        }
        let plan = plan(&wanted, &self.observed, How { force: false, prune });
        assert!(plan.refusals.is_empty(), "{:?}", plan.refusals);
        let whole = remembered(&wanted, &plan, &self.observed);
        for step in &plan.steps {
            if let PlanStep::MakeFile { kind, name, file } = step {
                let content = stack.parts.files[*file].content.clone().expect("it has a content");
                self.contents.insert((*kind, name.clone()), content);
            }
        }
        self.observed = carried_out(&plan, &wanted, std::mem::take(&mut self.observed));
        // Revisions are stored as JSON.
        let kept = serde_json::to_string(&WantedJson(whole.clone())).expect("it can be written");
        assert!(!kept.contains("sesame"), "no revision has the content of a Secret: {kept}");
        self.observed.last = Some(serde_json::from_str::<WantedJson>(&kept).expect("it can be read again").0);
        self.observed.held.extend(whole.references());
        Ok(plan)
    }

    fn apply(&mut self, file: &str, text: &str) -> Plan {
        self.try_apply(file, text, Prune::Owned).unwrap_or_else(|problems| panic!("{problems}"))
    }

    fn services(&self) -> Vec<&str> {
        self.observed.services.keys().map(String::as_str).collect()
    }
}

fn deployment(name: &str, pod: &str) -> String {
    format!(
        "apiVersion: apps/v1\nkind: Deployment\nmetadata: {{name: {name}}}\nspec:\n  selector: {{matchLabels: {{app: {name}}}}}\n  template:\n    metadata: {{labels: {{app: {name}}}}}\n    spec:\n      containers: [{{name: c, image: x{pod}\n"
    )
}

#[test]
fn manifests_applied_one_after_the_other_are_kept() {
    let mut cluster = Cluster::default();
    cluster.apply("api.yml", &deployment("api", "}]"));
    let second = cluster.apply("web.yml", &deployment("web", "}]"));
    assert_eq!(cluster.services(), ["demo_api", "demo_web"]);
    assert!(second.notes[0].contains("demo_api is not in the files and is left alone"), "{second:?}");
    assert!(cluster.apply("api.yml", &deployment("api", "}]")).is_empty(), "each is known by its file");
    // Only objects that left the given file are removed.
    let other = cluster.apply("api.yml", &deployment("api2", "}]"));
    assert_eq!(cluster.services(), ["demo_api2", "demo_web"], "{other:?}");
    let pruned = cluster.try_apply("web.yml", &deployment("web", "}]"), Prune::Labelled).unwrap();
    assert_eq!(cluster.services(), ["demo_web"], "{pruned:?}");
}

#[test]
fn objects_of_earlier_files_can_be_used() {
    let mut cluster = Cluster::default();
    cluster.apply("map.yml", "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: site}\ndata: {greeting: hello}\n");
    let secret = "apiVersion: v1\nkind: Secret\nmetadata: {name: key}\nstringData: {word: sesame}\n";
    let sealed = cluster.apply("key.yml", secret);
    assert!(
        Shown(&sealed).to_string().contains("+ create secret demo_key.word"),
        "a later file may need it: {sealed:?}"
    );
    cluster.apply(
        "claim.yml",
        "apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {name: d}\nspec: {accessModes: [ReadWriteOnce]}\n",
    );
    let pod = ", env: [{name: G, valueFrom: {configMapKeyRef: {name: site, key: greeting}}}], volumeMounts: [{name: k, mountPath: /k}, {name: d, mountPath: /d}]}]\n      volumes: [{name: k, secret: {secretName: key}}, {name: d, persistentVolumeClaim: {claimName: d}}]";
    let made = cluster.apply("web.yml", &deployment("web", pod));
    assert_eq!(made.steps.len(), 2, "the network and the service: {made:?}");
    let spec = &cluster.observed.services["demo_web"].spec.to_json()["TaskTemplate"]["ContainerSpec"];
    assert_eq!((&spec["Env"][0], &spec["Secrets"][0]["SecretName"]), (&"G=hello".into(), &"demo_key.word".into()));
    // Other files do not remove it.
    assert!(cluster.apply("key.yml", secret).is_empty());
}

#[test]
fn a_service_selects_pods_of_another_file_and_changes_nothing_else() {
    let mut cluster = Cluster::default();
    cluster.apply("web.yml", &deployment("web", ", ports: [{name: http, containerPort: 8080}]}]"));
    let spec = &mut cluster.observed.services.get_mut("demo_web").unwrap().spec;
    // As created by an earlier release, which read the file differently.
    spec.task.containers[0].stop_signal = "SIGQUIT".into();
    let last = cluster.observed.last.as_mut().unwrap().services.get_mut("demo_web").unwrap();
    last.task.containers[0].stop_signal = "SIGQUIT".into();
    let service = "apiVersion: v1\nkind: Service\nmetadata: {name: shop}\nspec: {type: NodePort, selector: {app: web}, ports: [{port: 80, targetPort: http, nodePort: 30080}]}\n";
    let plan = cluster.apply("service.yml", service);
    assert!(Shown(&plan).to_string().starts_with("~ change service demo_web"), "{plan:?}");
    let spec = &cluster.observed.services["demo_web"].spec;
    assert!(spec.to_json()["TaskTemplate"]["Networks"].to_string().contains("\"shop\""), "{spec:?}");
    assert_eq!(spec.to_json()["EndpointSpec"]["Ports"][0]["PublishedPort"], 30080);
    assert_eq!(spec.to_json()["TaskTemplate"]["ContainerSpec"]["StopSignal"], "SIGQUIT");
    assert!(cluster.apply("service.yml", service).is_empty());
}

#[test]
fn a_changed_config_map_is_rolled_out_to_pods_of_other_files() {
    let map = |text: &str| format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: site}}\ndata: {{a: {text}}}\n");
    let mut cluster = Cluster::default();
    cluster.apply("map.yml", &map("one"));
    cluster.apply(
        "web.yml",
        &deployment(
            "web",
            ", volumeMounts: [{name: m, mountPath: /m}]}]\n      volumes: [{name: m, configMap: {name: site}}]",
        ),
    );
    for (text, name) in [("two", "demo_site.a-2"), ("three", "demo_site.a-3"), ("one", "demo_site.a")] {
        let plan = cluster.apply("map.yml", &map(text));
        let spec = &cluster.observed.services["demo_web"].spec.to_json()["TaskTemplate"]["ContainerSpec"];
        assert_eq!(spec["Configs"][0]["ConfigName"], name, "{plan:?}");
    }
}

#[test]
fn a_secret_for_a_variable_is_read_from_its_file_again() {
    let mut cluster = Cluster::default();
    cluster.apply("key.yml", "apiVersion: v1\nkind: Secret\nmetadata: {name: key}\nstringData: {word: sesam}\n");
    let pod = ", env: [{name: K, valueFrom: {secretKeyRef: {name: key, key: word}}}]}]";
    let path = std::path::Path::new("/project/key.yml");
    let file = cluster.disk.0.remove(path).unwrap();
    let error = cluster.try_apply("web.yml", &deployment("web", pod), Prune::Owned).unwrap_err();
    assert!(error.contains("needs the content of key/word") && error.contains("with another -f"), "{error}");
    cluster.disk.0.insert(path.to_owned(), file);
    cluster.apply("web.yml", &deployment("web", pod));
    assert_eq!(
        cluster.observed.services["demo_web"].spec.to_json()["TaskTemplate"]["ContainerSpec"]["Env"][0],
        "K=sesam"
    );
}

#[test]
fn compose_files_of_one_stack_do_not_affect_each_other() {
    let mut cluster = Cluster::default();
    cluster.apply("a.yml", "services: {a: {image: x, networks: [n]}, b: {image: x}}\nnetworks: {n: }\n");
    cluster.apply("b.yml", "services: {c: {image: x}}\n");
    assert_eq!(cluster.services(), ["demo_a", "demo_b", "demo_c"]);
    assert!(cluster.observed.networks.contains_key("demo_n"));
    cluster.apply("a.yml", "services: {b: {image: x}}\n");
    assert_eq!(cluster.services(), ["demo_b", "demo_c"]);
    assert!(!cluster.observed.networks.contains_key("demo_n"));
    // A file with the same name elsewhere may be another file, so the user must decide.
    let moved = cluster.apply("new/a.yml", "services: {d: {image: x}}\n");
    assert_eq!((moved.doubts.as_slice(), cluster.services().len()), (&["demo_b".to_owned()][..], 3));
    assert!(cluster.try_apply("new/a.yml", "services: {d: {image: x}}\n", Prune::Doubtful).unwrap().doubts.is_empty());
    assert_eq!(cluster.services(), ["demo_c", "demo_d"]);
}

//! Programs that others wrote for Kubernetes, unchanged. `find_kubernetes_programs` installs them.

use anyhow::ensure;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::json;
use skep_test_support::run;
use skep_tests::{Lab, TIMEOUT, eventually, eventually_within, images};

use super::network::server;
use super::{Cluster, ingress, object, service, workload};

fn path_of(variable: &str) -> String {
    std::env::var(variable).unwrap_or_else(|_| panic!("tests/scripts/clients.sh sets {variable}"))
}

/// Imports an image with PostgreSQL, Patroni and kopf. `more` are arguments of tar.
fn load_operators(lab: &Lab, name: &str, more: &str) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let at = dir.path().display();
    let tree = path_of("OPERATORS");
    run(&format!(
        "cd {at} && mkdir -p usr/lib/locale etc tmp home/postgres var/run/postgresql && chmod 777 tmp home/postgres var/run/postgresql && \
         echo postgres:x:999:999::/home/postgres:/bin/sh >etc/passwd && ln -s /usr/lib/postgresql/$(ls {tree}/usr/lib/postgresql) pg && \
         ln -s C.utf8 usr/lib/locale/en_US.utf8 && tar -cf image.tar --exclude='libLLVM*' --exclude='libz3*' --exclude=bitcode --exclude=perl \
         etc tmp home var usr pg {more} -C {tree} bin lib lib64 usr"
    ));
    let settings = "-c 'USER 999' -c 'ENV PATH=/pg/bin:/usr/bin PYTHONPATH=/usr/local' -c 'CMD bash /entrypoint.sh'";
    lab.docker("m1", &format!("import {settings} {at}/image.tar {name}")).expect("the image is imported");
}

#[test]
#[ignore = "needs root"]
fn patroni_fails_over_with_its_own_manifest() {
    let lab = Lab::up(1, 0, &[]);
    let cluster = Cluster::new(&lab);
    load_operators(&lab, "patroni", &format!("-C {} entrypoint.sh", path_of("PATRONI_EXAMPLES")));
    let manifest = lab.root("m1").join("patroni.yaml");
    std::fs::copy(path_of("PATRONI_EXAMPLES") + "/patroni_k8s.yaml", &manifest).unwrap();
    cluster.run(&format!("apply -f {}", manifest.display()));
    cluster.run("rollout status statefulset patronidemo --timeout 300s");
    let sql = |host: &str, query: &str| {
        format!("PGCONNECT_TIMEOUT=5 PGPASSWORD=$PATRONI_SUPERUSER_PASSWORD psql -h {host} -U postgres -qAtc '{query}'")
    };
    cluster.sh("patronidemo-2", &sql("patronidemo", "create table rows as select generate_series(1, 1000)")).unwrap();
    for replica in ["patronidemo-1", "patronidemo-2"] {
        cluster.prints(replica, &sql("$PATRONI_KUBERNETES_POD_IP", "select count(*) from rows"), "1000");
    }
    let leader = || cluster.run("get endpoints patronidemo -o jsonpath={.metadata.annotations.leader}");
    assert_eq!(leader(), "patronidemo-0");
    cluster.run("delete pod patronidemo-0 --timeout 60s");
    eventually_within(2 * TIMEOUT, "another member takes writes", || {
        cluster.sh("patronidemo-2", &sql("patronidemo", "insert into rows values (0)")).map(drop)
    });
    assert_ne!(leader(), "patronidemo-0");
    cluster.prints("patronidemo-2", &sql("patronidemo-repl", "select count(*) from rows"), "1001");
}

#[test]
#[ignore = "needs root"]
fn opentofu_plans_nothing_after_its_apply() {
    let lab = Lab::up(1, 0, &[]);
    let cluster = Cluster::new(&lab);
    let home = lab.root("m1").join("tofu");
    let programs = path_of("OPENTOFU");
    std::fs::create_dir(&home).unwrap();
    std::fs::write(home.join("main.tf"), include_str!("../clients/shop.tf")).unwrap();
    let home = home.display();
    let config = cluster.kubectl.config.display();
    let init = format!("init -plugin-dir {programs}/plugins");
    for command in [&init, "apply -auto-approve", "plan -detailed-exitcode", "destroy -auto-approve"] {
        let script =
            format!("cd {home} && HOME={home} KUBE_CONFIG_PATH={config} {programs}/bin/tofu {command} -no-color >&2");
        lab.lab(&["exec", "m1", "--", "sh", "-c", &script]).unwrap();
    }
    cluster.shows("get namespace shop", "NotFound");
}

#[test]
#[ignore = "needs root"]
fn traefik_serves_the_ingresses_of_its_class() {
    let lab = Lab::up(1, 0, &[]);
    let cluster = Cluster::new(&lab);
    cluster.run("create clusterrole traefik --verb get,list,watch --resource services,secrets,nodes,endpointslices,ingresses,ingressclasses");
    cluster.run("create clusterrolebinding traefik --clusterrole traefik --serviceaccount default:default");
    let program = path_of("TRAEFIK");
    let mut paths = vec![program.as_str()];
    paths.extend(images::host_libraries().map(|path| -> &str { path }));
    let (volumes, mounts): (Vec<_>, Vec<_>) = (paths.iter().zip('a'..))
        .map(|(path, name)| {
            (
                json!({"name": name, "hostPath": {"path": path}}),
                json!({"name": name, "mountPath": path, "readOnly": true}),
            )
        })
        .unzip();
    let script = format!(
        "echo 'http: {{middlewares: {{mark: {{headers: {{customResponseHeaders: {{By: Traefik}}}}}}}}}}' >/own.yml; \
         exec {program} --global.checknewversion=false --entrypoints.web.address=:8000 --providers.kubernetesingress --providers.file.filename=/own.yml"
    );
    let traefik = super::running(&script, json!({"volumes": volumes, "containers": [{"volumeMounts": mounts}]}));
    let annotations = json!({"traefik.ingress.kubernetes.io/router.middlewares": "mark@file"});
    cluster.apply("default", &[
        object("networking.k8s.io/v1", "IngressClass", "traefik", json!({"spec": {"controller": "traefik.io/ingress-controller"}})),
        workload("Deployment", "traefik", traefik, json!({})),
        service("traefik", json!({"type": "LoadBalancer", "selector": {"app": "traefik"}, "ports": [{"port": 80, "targetPort": 8000}]})),
        workload("Deployment", "web", server(), json!({})),
        service("web", json!({"selector": {"app": "web"}, "ports": [{"port": 80}]})),
        ingress("web", 80, json!({"metadata": {"annotations": annotations}, "spec": {"ingressClassName": "traefik"}})),
    ]);
    eventually("Traefik answers on port 80", || {
        let answer = lab.curl("m1", "-i http://web.test/")?;
        ensure!(answer.contains("By: Traefik") && answer.contains("\nweb-"), "{answer}");
        Ok(())
    });
}

#[test]
#[ignore = "needs root"]
fn a_kopf_operator_mutates_and_validates() {
    let lab = Lab::up(1, 0, &[]);
    let cluster = Cluster::new(&lab);
    load_operators(&lab, "python:test", "");
    cluster.run("create clusterrolebinding kopf --clusterrole cluster-admin --serviceaccount default:default");
    let own = rcgen::generate_simple_self_signed(["kopf.default.svc".to_owned()]).unwrap();
    let files = json!({"main.py": include_str!("../clients/with_kopf.py"), "own.pem": own.cert.pem(),
        "own.key": own.signing_key.serialize_pem(), "bundle": BASE64_STANDARD.encode(own.cert.pem())});
    let operator = json!({"terminationGracePeriodSeconds": 0, "volumes": [{"name": "files", "secret": {"secretName": "kopf"}}],
        "containers": [{"name": "main", "image": "python:test", "workingDir": "/files",
            "command": ["python3", "-m", "kopf", "run", "--standalone", "-A", "main.py"],
            "volumeMounts": [{"name": "files", "mountPath": "/files"}]}]});
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let greetings = json!({"spec": {"group": "example.com", "scope": "Namespaced", "names": {"kind": "Greeting", "plural": "greetings"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]}});
    cluster.apply(
        "default",
        &[
            object("apiextensions.k8s.io/v1", "CustomResourceDefinition", "greetings.example.com", greetings),
            object("v1", "Secret", "kopf", json!({"stringData": files})),
            workload("Deployment", "kopf", operator, json!({})),
            service("kopf", json!({"selector": {"app": "kopf"}, "ports": [{"port": 443, "targetPort": 9443}]})),
        ],
    );
    let configurations = "mutatingwebhookconfigurations,validatingwebhookconfigurations";
    cluster.shows(&format!("get {configurations} -o jsonpath={{..webhooks..path}}"), "/complete /check");
    let greet =
        |name, spec| cluster.try_apply("default", &[object("example.com/v1", "Greeting", name, json!({"spec": spec}))]);
    let said = greet("plain", json!({"to": "you"}));
    assert!(said.contains("Warning: the text is a default") && said.contains("created"), "{said}");
    cluster.shows("get greeting plain -o jsonpath={.status.greet}", "hello you");
    let said = greet("loud", json!({"text": "HELLO"}));
    assert!(said.contains("denied the request: do not shout"), "{said}");

    cluster.run("delete deployment kopf --cascade=foreground --timeout 60s");
    let said = greet("loud", json!({"text": "HELLO"}));
    assert!(said.contains("no endpoints available"), "{said}");
    cluster.run(&format!("delete {configurations} --all"));
    assert!(greet("loud", json!({"text": "HELLO"})).contains("created"));
}

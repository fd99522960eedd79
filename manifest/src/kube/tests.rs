//! Problems and warnings of the reader.

use crate::fake::{self, FakeDisk};
use crate::stack::Stack;

fn read(text: &str) -> Result<Stack, String> {
    fake::read(&[("k.yml", text)], &fake::options(), &FakeDisk::default()).map_err(|problems| problems.to_string())
}

fn deployment(pod: &str) -> String {
    format!(
        "apiVersion: apps/v1\nkind: Deployment\nmetadata: {{name: web}}\nspec:\n  selector: {{matchLabels: {{app: web}}}}\n  template:\n    metadata: {{labels: {{app: web}}}}\n    spec:\n{pod}"
    )
}

fn container(lines: &str) -> String {
    deployment(&format!("      containers:\n      - name: web\n        image: x\n{lines}"))
}

#[test]
fn unsupported_settings_are_refused_with_advice() {
    let rows = [
        (container("        livenessProb: {}\n"), "did you mean livenessProbe?"),
        (container("        livenessProbe: {httpGet: {path: /, port: http}}\n"), "no port with the name http"),
        (
            container("        env: [{name: A, valueFrom: {configMapKeyRef: {name: no, key: x}}}]\n"),
            "no ConfigMap \"no\"",
        ),
        (container("        volumeMounts: [{name: no, mountPath: /x}]\n"), "add it under volumes"),
        (container("        resources: {limits: {nvidia.com/gpu: half}}\n"), "a whole number"),
        (container("        resources: {limits: {x.y/z: 1}, requests: {x.y/z: 2}}\n"), "must be equal"),
        (container("        resources: {limits: {hugepages-2Mi: 1}}\n"), "hugepages-2Mi is not supported"),
        (container("        resources: {limits: {memory: lots}}\n"), "a quantity like"),
        (container("      hostPID: true\n"), "a workload without skep.defaults"),
        (container("      volumes: [{name: v, csi: {driver: x}}]\n"), "use a claim, hostPath or nfs"),
        (container("      restartPolicy: Never\n"), "restartPolicy of a Deployment is Always"),
        (deployment("      containers: []\n"), "at least one container"),
        (
            "apiVersion: v1\nkind: Deployment\nmetadata: {name: x}\nspec: {}\n".into(),
            "apiVersion of this kind is apps/v1",
        ),
        ("apiVersion: networking.k8s.io/v1\nkind: Ingress\nmetadata: {name: x}\n".into(), "has no spec"),
        ("apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: x}\n".into(), "Ingress"),
        ("apiVersion: apps/v1\nkind: Deploymnet\nmetadata: {name: x}\n".into(), "did you mean Deployment?"),
        (
            "apiVersion: v1\nkind: Service\nmetadata: {name: x}\nspec: {type: ExternalName}\n".into(),
            "the outside name itself",
        ),
        ("apiVersion: v1\nkind: Secret\nmetadata: {name: x}\ndata: {a: '%%'}\n".into(), "stringData takes text"),
    ];
    for (text, expected) in rows {
        let problems = read(&text).expect_err(expected);
        assert!(problems.contains(expected), "{expected}: {problems}");
    }
}

#[test]
fn a_charts_test_is_not_behind_the_service_that_it_looks_at() {
    let service = "apiVersion: v1\nkind: Service\nmetadata: {name: site}\nspec: {selector: {app: web}, ports: [{port: 80, targetPort: http}]}\n";
    let test = "apiVersion: v1\nkind: Pod\nmetadata: {name: test, labels: {app: web}}\nspec: {containers: [{name: a, image: x}]}\n";
    let web = container("        ports: [{name: http, containerPort: 80}]\n");
    let stack = read(&format!("{service}---\n{test}---\n{web}")).unwrap_or_else(|problems| panic!("{problems}"));
    let has_name = stack.parts.services.iter().map(|service| {
        service.spec.task.networks.iter().any(|network| network.aliases.iter().any(|alias| alias == "site"))
    });
    assert_eq!(has_name.collect::<Vec<_>>(), [false, true]);
}

#[test]
fn a_secret_whose_metadata_is_no_mapping_is_refused() {
    for metadata in ["[a, b]", "x", "{name: s, annotations: [a]}", "{name: s, annotations: x}"] {
        let problems = read(&format!("apiVersion: v1\nkind: Secret\nmetadata: {metadata}\nstringData: {{k: v}}\n"));
        assert!(problems.is_err_and(|text| text.contains("k.yml:3:")), "{metadata}");
    }
}

#[test]
fn all_problems_are_reported_with_location_and_caret() {
    let text = container("        imagePullPolicy: Sometimes\n        tty: perhaps\n");
    let problems = read(&text).unwrap_err();
    let expected = "k.yml:12:26: imagePullPolicy is Always, IfNotPresent or Never, not \"Sometimes\"\n  12 |         imagePullPolicy: Sometimes\n     |                          ^\n";
    assert!(problems.starts_with(expected), "{problems}");
    assert!(problems.contains("k.yml:13:14: tty is true or false"), "{problems}");
}

#[test]
fn ignored_settings_are_warnings() {
    let stack = read(&container("      serviceAccountName: robot\n")).unwrap();
    assert_eq!(stack.warnings.len(), 1);
    assert!(
        stack.warnings[0].starts_with("k.yml:12:7: serviceAccountName of a pod is left out"),
        "{:?}",
        stack.warnings
    );
}

#[test]
fn services_with_the_same_pods_must_not_conflict() {
    let service = |name: &str, target: u16| {
        format!(
            "---\napiVersion: v1\nkind: Service\nmetadata: {{name: {name}}}\nspec: {{selector: {{app: web}}, ports: [{{port: 80, targetPort: {target}}}]}}\n"
        )
    };
    let both = |a, b| read(&format!("{}{}{}", container(""), service("a", a), service("b", b)));
    assert!(both(8080, 9090).unwrap_err().contains("give one of them another port"));
    let stack = both(8080, 8080).unwrap();
    assert_eq!(stack.parts.services[0].spec.endpoint.as_ref().unwrap().redirects.len(), 1);
}

#[test]
fn init_containers_have_no_probes_but_sidecars_do() {
    let with = |more: &str| {
        read(&deployment(&format!(
            "      initContainers:\n      - name: first\n        image: x\n        startupProbe: {{tcpSocket: {{port: 1}}}}\n{more}      containers: [{{name: web, image: x}}]\n"
        )))
    };
    assert!(with("").unwrap_err().contains("makes it a sidecar"));
    let stack = with("        restartPolicy: Always\n").unwrap();
    let containers = &stack.parts.services[0].spec.task.containers;
    // Docker's clients see only the first container.
    assert_eq!(containers.iter().map(|c| c.name.as_str()).collect::<Vec<_>>(), ["web", "first"]);
}

#[test]
fn a_dual_stack_service_gets_a_dual_stack_network() {
    let with = |spec: &str| {
        let service = format!(
            "apiVersion: v1\nkind: Service\nmetadata: {{name: web}}\nspec:\n  selector: {{app: web}}\n  ports: [{{port: 80}}]\n{spec}"
        );
        read(&format!("{}---\n{service}", container("")))
    };
    let ipv6 = |spec: &str| with(spec).unwrap().parts.networks[0].ipv6;
    assert!(!ipv6("") && !ipv6("  ipFamilyPolicy: SingleStack\n") && !ipv6("  ipFamilies: [IPv4]\n"));
    assert!(ipv6("  ipFamilyPolicy: PreferDualStack\n") && ipv6("  ipFamilyPolicy: RequireDualStack\n"));
    assert!(ipv6("  ipFamilies: [IPv6, IPv4]\n") && ipv6("  ipFamilies: [IPv6]\n"));
    let warned = with("  ipFamilies: [IPv6]\n").unwrap().warnings.iter().any(|w| w.contains("IPv6 beside it"));
    assert!(warned);
    assert!(with("  ipFamilyPolicy: Both\n").unwrap_err().contains("PreferDualStack"));
    assert!(with("  ipFamilies: [IPX]\n").unwrap_err().contains("a family is IPv4 or IPv6"));
}

#[test]
fn credentials_of_a_secret_apply_to_matching_images_and_are_never_shown() {
    let secret = |of_type: &str, content: &str| {
        format!(
            "---\napiVersion: v1\nkind: Secret\nmetadata: {{name: login}}\ntype: {of_type}\nstringData: {{.dockerconfigjson: '{content}'}}\n"
        )
    };
    let pod = deployment(
        "      imagePullSecrets: [{name: login}]\n      containers: [{name: a, image: r.example/a}, {name: b, image: b}]\n",
    );
    let auths = r#"{"auths": {"r.example": {"username": "ann", "password": "sesame"}}}"#;
    let stack = read(&format!("{pod}{}", secret("kubernetes.io/dockerconfigjson", auths))).unwrap();
    let containers = &stack.parts.services[0].spec.task.containers;
    assert_eq!(containers.iter().map(|c| c.registry_auth.is_some()).collect::<Vec<_>>(), [true, false]);
    assert!(stack.parts.files.is_empty(), "the pod does not mount it");
    assert!(!format!("{stack:?}").contains("sesame"));
    let wrong = read(&format!("{pod}{}", secret("Opaque", auths))).unwrap_err();
    assert!(wrong.contains("of type \"Opaque\""), "{wrong}");
    let wrong = read(&format!("{pod}{}", secret("kubernetes.io/dockerconfigjson", "sesame"))).unwrap_err();
    assert!(wrong.contains("does not have credentials as JSON") && !wrong.contains("sesame"), "{wrong}");
    assert!(read(&pod).unwrap().warnings[0].contains("use --with-registry-auth"));
}

#[test]
fn runs_overlap_by_default_if_all_their_tasks_start_at_once() {
    use crate::stack::Concurrency;
    let of = |more: &str, job: &str| {
        let text = format!(
            "apiVersion: batch/v1\nkind: CronJob\nmetadata: {{name: x}}\nspec:\n  schedule: '0 3 * * *'\n{more}  jobTemplate: {{spec: {{{job}template: {{spec: {{restartPolicy: Never, containers: [{{name: x, image: y}}]}}}}}}}}\n"
        );
        let stack = read(&text).unwrap();
        (stack.parts.services[0].schedule.as_ref().unwrap().concurrency, stack.warnings.len())
    };
    assert_eq!(of("", ""), (Concurrency::Allow, 0));
    assert_eq!(of("  concurrencyPolicy: Forbid\n", ""), (Concurrency::Forbid, 0));
    assert_eq!(of("", "completions: 3, parallelism: 3, "), (Concurrency::Allow, 0));
    assert_eq!(of("", "completions: 3, "), (Concurrency::Forbid, 1));
}

#[test]
fn extended_resources_are_generic_resources_of_nodes() {
    let pod = "      initContainers:\n      - {name: first, image: x, resources: {limits: {nvidia.com/gpu: 3}}}\n      containers:\n      - {name: web, image: x, resources: {limits: {nvidia.com/gpu: 1, skep/ssd: 2}}}\n      - {name: b, image: x, resources: {requests: {nvidia.com/gpu: 1}, limits: {nvidia.com/gpu: 1}}}\n";
    let stack = read(&deployment(pod)).unwrap();
    let reserved = stack.parts.services[0].spec.task.resources.reservations.clone().unwrap();
    let generic: Vec<_> = reserved.generic.into_iter().collect();
    assert_eq!(generic, [("nvidia.com-gpu".to_owned(), 3), ("ssd".to_owned(), 2)]);
}

#[test]
fn manifests_that_kubernetes_accepts_are_accepted() {
    let read = |text: &str| read(text).unwrap_or_else(|problems| panic!("{problems}")).parts.services[0].spec.clone();
    let probed = read(&container("        readinessProbe: {grpc: {port: 8080}}\n"));
    let probe = probed.task.containers[0].pod.as_ref().unwrap().readiness.clone().unwrap();
    assert_eq!(probe.action, skep_proto::model::pod::Action::TcpSocket { host: String::new(), port: 8080 });
    let small = read(&container("        resources: {requests: {cpu: 1m, memory: 1Mi}, limits: {memory: 20Mi}}\n"));
    assert_eq!(small.task.resources.reservations.unwrap().memory, 4 << 20);
    let plain =
        read(&container("        volumeMounts: [{name: d, mountPath: /d, subPath: ''}]\n      volumes: [{name: d}]\n"));
    assert!(plain.task.containers[0].mounts[0].volume.as_ref().unwrap().scratch, "no kind is emptyDir");
    let set = "apiVersion: apps/v1\nkind: StatefulSet\nmetadata: {name: db}\nspec:\n  selector: {matchLabels: {app: db}}\n  template: {metadata: {labels: {app: db}}, spec: {containers: [{name: db, image: x, volumeMounts: [{name: d, mountPath: /d}]}], volumes: [{name: d, persistentVolumeClaim: {claimName: d}}]}}\n  volumeClaimTemplates: [{metadata: {name: d}, spec: {accessModes: [ReadWriteOnce]}}]\n";
    assert_eq!(read(set).task.containers[0].mounts[0].source, "demo_d-db-{{.Task.Ordinal}}");
    let group = read(&container("        securityContext: {runAsGroup: 7}\n"));
    assert_eq!(group.task.containers[0].user, ":7", "the image's user, in this group");
    let pod = container("      hostAliases: [{ip: host-gateway, hostnames: [host.docker.internal]}]\n");
    assert_eq!(read(&pod).task.containers[0].hosts, ["host-gateway host.docker.internal"]);
}

#[test]
fn nulls_and_zero_values_ask_for_nothing() {
    let manifest = |[set, pod, container, port, service, service_port]: [&str; 6]| {
        format!(
            "{{apiVersion: apps/v1, kind: StatefulSet, metadata: {{name: db}}, spec: {{{set} selector: {{matchLabels: {{a: b}}}},
              template: {{metadata: {{labels: {{a: b, empty: ''}}}}, spec: {{{pod} volumes: [{{name: v, emptyDir: {{}}}}],
                containers: [{{{container} name: c, image: 'x:1', args: [''], volumeMounts: [{{name: v, mountPath: /v}}],
                  ports: [{{{port} containerPort: 80}}]}}]}}}}}}}}\n---
{{apiVersion: v1, kind: Service, metadata: {{name: db}}, spec: {{{service} selector: {{a: b}}, ports: [{{{service_port} port: 80}}]}}}}"
        )
    };
    let zeros = manifest([
        "podManagementPolicy: '', minReadySeconds: null, ordinals: {start: 0},",
        "dnsPolicy: '', schedulerName: '', runtimeClassName: '', hostUsers: true, os: {name: linux}, overhead: {},
         securityContext: {seLinuxOptions: {}, runAsUser: null},",
        "imagePullPolicy: '', resizePolicy: [], securityContext: {seLinuxOptions: {level: ''}},",
        "hostPort: 0, protocol: '',",
        "loadBalancerIP: '', externalIPs: [], type: '', sessionAffinityConfig: {},",
        "nodePort: null, targetPort: 0,",
    ]);
    let zeros = read(&zeros).unwrap();
    let plain = read(&manifest([""; 6])).unwrap();
    let spec = &zeros.parts.services[0].spec;
    assert_eq!((spec, zeros.warnings.len()), (&plain.parts.services[0].spec, plain.warnings.len()));
    assert_eq!(
        (&spec.task.containers[0].labels["empty"], &spec.task.containers[0].args),
        (&String::new(), &vec![String::new()])
    );
    let labelled = manifest(["", "securityContext: {seLinuxOptions: {level: s0}},", "", "", "", ""]);
    assert_eq!(read(&labelled).unwrap().warnings.len(), plain.warnings.len() + 1);
}

//! Files that were written for one host, under `skep apply` and under `stack deploy`.

use serde_json::{Value, json};
use skep_core::apply::plan::{Observed, plan};
use skep_docker_json::as_json::AsJson;
use skep_docker_json::fields::canonical;
use skep_docker_json::plan::Shown;
use skep_proto::model::stack::plan::{How, Plan, PlanStep, Prune};
use skep_proto::model::stack::wanted::Wanted;

use super::export::export;
use crate::export::Export;
use crate::fake::{self, FakeDisk};
use crate::plan_tests::carried_out;
use crate::reader::Options;

const PRUNE: How = How { force: false, prune: Prune::Owned };
const FILE: &str = "
services:
  vpn:
    image: x
    container_name: gluetun
    ports: ['127.0.0.1:80:80', '[::1]:80:80', '0.0.0.0:53:53/udp', '[::]:53:53/udp', '127.0.0.1:53:53/udp']
    networks: {net: {ipv4_address: 10.9.0.2, ipv6_address: 'fd09::2'}}
  client: {image: x, network_mode: 'container:gluetun', pid: host, cpu_shares: 512, userns_mode: host}
  mail:
    image: x
    mem_limit: 1g
    memswap_limit: 3g
    cpu_quota: 50000
    post_start: [{command: touch /up}]
    security_opt: [systempaths=unconfined]
  a-name-that-is-too-long-for-a-label-of-dns-with-the-name-of-its-stack: {image: x}
networks:
  net: {enable_ipv6: true, ipam: {config: [{subnet: 10.9.0.0/24}, {subnet: 'fd09::/64'}]}}
";

fn read(text: &str, options: &Options) -> Result<Wanted, String> {
    let stack = fake::read(&[("f.yml", text)], options, &FakeDisk::default());
    stack.map(|stack| Wanted::from(&stack)).map_err(|problems| problems.to_string())
}

fn wanted(text: &str) -> Wanted {
    read(text, &fake::options()).unwrap_or_else(|problems| panic!("{problems}"))
}

fn applied(wanted: &Wanted, observed: Observed) -> Observed {
    carried_out(&plan(wanted, &observed, PRUNE), wanted, observed)
}

fn written(plan: &Plan) -> Value {
    match &plan.steps[..] {
        [.., PlanStep::MakeService { spec, .. } | PlanStep::ChangeService { spec, .. }] => spec.to_json(),
        _ => panic!("{plan:?}"),
    }
}

#[test]
fn the_keys_of_a_single_host_reach_the_specs() {
    let wanted = wanted(FILE);
    let [vpn, client, mail] =
        ["demo_vpn", "demo_client", "demo_mail"].map(|name| canonical(&wanted.services[name].to_json()));
    let ports: Vec<_> = vpn["EndpointSpec"]["Ports"].as_object().unwrap().keys().cloned().collect();
    assert_eq!(ports, ["127.0.0.1:80:80/tcp", "53:53/udp", "::1:80:80/tcp"]);
    let options = json!({"skep.ipv4-address": "10.9.0.2", "skep.ipv6-address": "fd09::2"});
    assert_eq!(vpn["TaskTemplate"]["Networks"]["demo_net"]["DriverOpts"], options);
    assert_eq!(
        wanted.networks["demo_net"].to_json()["IPAM"]["Config"][0]["AuxiliaryAddresses"],
        json!({"vpn": "10.9.0.2"})
    );
    assert_eq!(vpn["Labels"]["skep.container-name"], "gluetun");
    assert_eq!(client["TaskTemplate"]["Networks"], json!({"service:demo_vpn": {"Target": "service:demo_vpn"}}));
    assert_eq!(client["Labels"]["skep.depends-on"], "demo_vpn:service_started");
    assert_eq!(client["TaskTemplate"]["ContainerSpec"]["HostOptions"], json!({"HostPid": true, "CpuShares": 512}));
    let resources = &mail["TaskTemplate"]["Resources"];
    assert_eq!((&resources["SwapBytes"], &resources["Limits"]["NanoCPUs"]), (&json!(2_u64 << 30), &json!(500_000_000)));
}

#[test]
fn an_export_has_them_too() {
    let first = wanted(FILE);
    let observed = applied(&first, Observed::default());
    let services = observed.services.iter().map(|(name, seen)| (name.clone(), seen.spec.to_json())).collect();
    let text =
        export(&Export { stack: "demo", services, networks: first.networks.to_json(), ..Export::default() }).unwrap();
    assert_eq!(Shown(&plan(&wanted(&text), &observed, PRUNE)).to_string(), "stack demo: no changes\n", "{text}");
}

#[test]
fn stack_deploy_keeps_refusing_them() {
    let problems = read(FILE, &Options { is_swarm: true, ..fake::options() }).unwrap_err();
    for word in ["127.0.0.1 alone", "ipv4_address", "container:gluetun", "pid \"host\"", "memswap_limit", "post_start"]
    {
        assert!(problems.contains(word), "{word}: {problems}");
    }
}

#[test]
fn what_docker_refuses_is_refused_with_a_reason() {
    let net = "networks: {default: {ipam: {config: [{subnet: 10.9.0.0/24}]}}}";
    let fixed = |address: &str| format!("image: x, networks: {{default: {{ipv4_address: {address}}}}}");
    for (services, why) in [
        (format!("a: {{{}}}", fixed("10.8.0.2")), "in no subnet"),
        (format!("a: {{{}}}", fixed("10.9.0.1")), "the address of the gateway"),
        (format!("a: {{{0}}}, b: {{{0}}}", fixed("10.9.0.2")), "the address of a"),
        (format!("a: {{{}, scale: 2}}", fixed("10.9.0.2")), "has one task"),
        ("a: {image: x, network_mode: 'service:a'}".into(), "no other active service"),
        (
            "a: {image: x, network_mode: 'service:b'}, b: {image: x, network_mode: 'service:a'}".into(),
            "waits for itself",
        ),
        ("a: {image: x, network_mode: 'service:b', ports: [80]}, b: {image: x}".into(), "give them to demo_b"),
        ("a: {image: x, ports: ['127.0.0.1:80:80']}, b: {image: x, ports: ['80:80']}".into(), "published by a, too"),
    ] {
        let problems = read(&format!("services: {{{services}}}\n{net}"), &fake::options()).unwrap_err();
        assert!(problems.contains(why), "{services}: {problems}");
    }
    wanted("services: {a: {image: x, ports: ['127.0.0.1:80:80']}, b: {image: x, ports: ['127.0.0.2:80:80']}}");
}

#[test]
fn services_of_inactive_profiles_stay_with_what_they_use() {
    let text = "services: {a: {image: x}, ops: {image: x, profiles: [ops], networks: [n], configs: [c]}}\n\
                networks: {n: }\nconfigs: {c: {content: x}}";
    let all = read(text, &Options { profiles: vec!["ops".into()], ..fake::options() }).unwrap();
    let observed = Observed { held: [].into(), ..applied(&all, Observed::default()) };
    assert_eq!(plan(&wanted(text), &observed, How { prune: Prune::Labelled, ..PRUNE }).steps, []);
    assert_eq!(plan(&wanted("services: {a: {image: x}}"), &observed, PRUNE).steps.len(), 3);
}

#[test]
fn a_service_without_a_policy_gets_the_default_only_with_new_tasks() {
    let condition = |plan: &Plan| written(plan)["TaskTemplate"]["RestartPolicy"]["Condition"].clone();
    let wanted = |text: &str| wanted(&format!("{text}\nx-life-cycle: swarm"));
    let first = wanted("services: {a: {image: x}}");
    assert_eq!(condition(&plan(&first, &Observed::default(), PRUNE)), "on-failure");
    assert_eq!(
        Shown(&plan(&first, &applied(&first, Observed::default()), PRUNE)).to_string(),
        "stack demo: no changes\n"
    );
    let earlier = applied(&Wanted { directives: Default::default(), ..first.clone() }, Observed::default());
    assert!(plan(&first, &earlier, PRUNE).is_empty());
    assert_eq!(condition(&plan(&wanted("services: {a: {image: x, scale: 2}}"), &earlier, PRUNE)), Value::Null);
    assert_eq!(condition(&plan(&wanted("services: {a: {image: y}}"), &earlier, PRUNE)), "on-failure");
    assert_eq!(condition(&plan(&wanted("services: {a: {image: y, restart: always}}"), &earlier, PRUNE)), Value::Null);
}

/// Whether the written service restarts in place, and its condition.
fn life_cycle(plan: &Plan) -> (bool, String) {
    let mut plan = plan.clone();
    plan.steps.retain(|step| !matches!(step, PlanStep::RemoveService { .. }));
    let task = written(&plan)["TaskTemplate"].clone();
    (task["RestartsInPlace"] == true, task["RestartPolicy"]["Condition"].as_str().unwrap_or("any").to_owned())
}

#[test]
fn a_stack_with_the_life_cycle_of_swarm_keeps_it_until_its_file_asks() {
    let first = wanted("services: {a: {image: x}}");
    // It has Swarm's life cycle, although its last files did not ask for that.
    let of_swarm = applied(&wanted("services: {a: {image: x}}\nx-life-cycle: swarm"), Observed::default());
    let earlier = Observed { last: Some(first.clone()), ..of_swarm };
    assert_eq!(Shown(&plan(&first, &earlier, PRUNE)).to_string(), "stack demo: no changes\n");
    for (file, is_in_place, condition) in [
        ("services: {a: {image: y}}", false, "on-failure"),
        ("services: {a: {image: y, restart: always}}", false, "any"),
        ("services: {a: {image: x}, added: {image: x}}", false, "on-failure"),
        ("services: {renamed: {image: x}}", false, "on-failure"),
        ("services: {a: {image: x}}\nx-life-cycle: compose", true, "none"),
    ] {
        assert_eq!(life_cycle(&plan(&wanted(file), &earlier, PRUNE)), (is_in_place, condition.into()), "{file}");
    }
    let asked = wanted("services: {a: {image: x}}\nx-life-cycle: compose");
    assert!(Shown(&plan(&asked, &earlier, PRUNE)).to_string().contains("service demo_a gets Compose's life cycle"));
    let converted = applied(&asked, earlier);
    assert!(plan(&asked, &converted.clone(), PRUNE).is_empty() && plan(&first, &converted, PRUNE).is_empty());
}

#[test]
fn a_new_stack_has_the_life_cycle_of_compose_unless_its_file_asks() {
    let first = wanted("services: {a: {image: x}}");
    let later = applied(&first, Observed::default());
    assert_eq!(Shown(&plan(&first, &later, PRUNE)).to_string(), "stack demo: no changes\n");
    for (file, is_in_place, condition) in [
        ("services: {a: {image: x, scale: 2}}", true, "none"),
        ("services: {a: {image: x, restart: always}}", true, "any"),
        ("services: {a: {image: x, deploy: {restart_policy: {condition: none}}}}", false, "none"),
        ("services: {a: {image: x}}\nx-life-cycle: swarm", false, "on-failure"),
    ] {
        assert_eq!(life_cycle(&plan(&wanted(file), &later, PRUNE)), (is_in_place, condition.into()), "{file}");
    }
    let asked = wanted("services: {a: {image: x, deploy: {restart_policy: {condition: none}}}}");
    let of_swarm = applied(&asked, Observed::default());
    assert_eq!(life_cycle(&plan(&wanted("services: {a: {image: y}}"), &of_swarm, PRUNE)), (true, "none".into()));
}

#[test]
fn a_service_with_a_route_or_a_port_is_restarted_and_the_plan_names_the_others_once() {
    let file = |keys: &str| wanted(&format!("services: {{a: {{{keys}}}}}"));
    let is_noted = |plan: &Plan| Shown(plan).to_string().contains("a crash leaves demo_a");
    for (keys, condition, has_note) in [
        ("image: x, x-route: a.test", "any", false),
        ("image: x, ports: ['80:80']", "on-failure", false),
        ("image: x, x-route: a.test, restart: 'no'", "none", false),
        ("image: x", "none", true),
    ] {
        let first = plan(&file(keys), &Observed::default(), PRUNE);
        assert_eq!((life_cycle(&first), is_noted(&first)), ((true, condition.into()), has_note), "{keys}");
        let running = applied(&file(keys), Observed::default());
        assert!(plan(&file(keys), &running, PRUNE).is_empty(), "{keys}");
        assert!(!is_noted(&plan(&file(&keys.replace("image: x", "image: y")), &running, PRUNE)), "{keys}");
    }
    // Release 0.5.0 did not restart it. That alone is no reason to replace its task.
    let mut earlier = applied(&file("image: x, x-route: a.test"), Observed::default());
    let policy = earlier.services.get_mut("demo_a").unwrap().spec.task.restart.get_or_insert_default();
    policy.condition = skep_proto::model::task::RestartCondition::None;
    assert_eq!(
        Shown(&plan(&file("image: x, x-route: a.test"), &earlier, PRUNE)).to_string(),
        "stack demo: no changes\n"
    );
    assert_eq!(life_cycle(&plan(&file("image: y, x-route: a.test"), &earlier, PRUNE)), (true, "any".into()));
}

#[test]
fn a_commit_that_changes_nothing_starts_nothing() {
    let first = wanted("services: {a: {image: x}}");
    let stopped = Observed { stopped: ["demo_a".into()].into(), ..applied(&first, Observed::default()) };
    let steps = |text: &str, is_pushed| {
        let mut files = wanted(text);
        files.checkout.get_or_insert_default().is_pushed = is_pushed;
        files.checkout.get_or_insert_default().services.entry("demo_a".into()).or_default();
        plan(&files, &stopped, PRUNE).steps.len()
    };
    assert_eq!([true, false].map(|is_pushed| steps("services: {a: {image: x}}", is_pushed)), [0, 1]);
    assert_eq!(steps("services: {a: {image: x}, b: {image: x}}", true), 2);
}

#[test]
fn a_plan_shows_routes_guards_and_schedules_and_no_variable() {
    let text = |password: &str| {
        format!(
            "services:\n  a: {{image: x, environment: {{A: {password}}}, x-route: {{host: a.example, allow: 10.0.0.0/8}}}}\n  \
             b: {{image: x, deploy: {{mode: replicated-job, x-schedule: '@daily'}}}}"
        )
    };
    let first = plan(&wanted(&text("hunter1")), &Observed::default(), PRUNE);
    for shown in [Shown(&first).to_string(), serde_json::to_string(&Shown(&first).report()).unwrap()] {
        assert!(["a.example", "10.0.0.0/8", "@daily"].iter().all(|word| shown.contains(word)), "{shown}");
    }
    let mut observed = applied(&wanted(&text("hunter1")), Observed::default());
    let change = plan(&wanted(&text("hunter2")), &observed, PRUNE);
    observed.services.get_mut("demo_a").unwrap().spec.task.containers[0].env = vec!["A=hunter3".into()];
    for plan in [change, plan(&wanted(&text("hunter1")), &observed, PRUNE)] {
        let shown = format!("{}{}", Shown(&plan), serde_json::to_string(&Shown(&plan).report()).unwrap());
        assert!(shown.contains("variable A: (hidden)") && !shown.contains("hunter"), "{shown}");
    }
}

#[test]
fn an_apply_starts_a_failed_service_that_is_never_restarted() {
    let wanted = wanted("services: {a: {image: x, restart: 'no'}}");
    let observed = Observed { stopped: ["demo_a".to_owned()].into(), ..applied(&wanted, Observed::default()) };
    assert_eq!(written(&plan(&wanted, &observed, PRUNE))["TaskTemplate"]["ForceUpdate"], 1);
}

#[test]
fn a_network_becomes_internal_only_under_another_name() {
    let with = |keys: &str| wanted(&format!("services: {{a: {{image: x}}}}\nnetworks: {{default: {{{keys}}}}}"));
    let observed = applied(&with(""), Observed::default());
    assert!(plan(&with("internal: true"), &observed, PRUNE).refusals[0].message.contains("another `name`"));
    assert_eq!(plan(&with("internal: true, name: closed"), &observed, PRUNE).refusals, []);
}

#[test]
fn gpus_become_cdi_devices() {
    let file = |keys: &str| format!("services: {{a: {{image: x, {keys}}}}}");
    let reserved = |keys: &str| format!("deploy: {{resources: {{reservations: {{devices: [{{{keys}}}]}}}}}}");
    for (keys, expected) in [
        ("gpus: all", "nvidia.com/gpu=all"),
        ("gpus: [{count: 2}]", "nvidia.com/gpu=0 nvidia.com/gpu=1"),
        ("runtime: nvidia, environment: [NVIDIA_VISIBLE_DEVICES=1]", "nvidia.com/gpu=1"),
        ("devices: ['nvidia.com/gpu=0:1', /dev/dri]", "nvidia.com/gpu=0:1 /dev/dri"),
        (&reserved("capabilities: [gpu]"), "nvidia.com/gpu=all"),
        (&reserved("driver: nvidia, device_ids: ['3'], capabilities: [compute]"), "nvidia.com/gpu=3"),
        (&reserved("driver: cdi, device_ids: [amd.com/gpu=0], capabilities: [gpu]"), "amd.com/gpu=0"),
    ] {
        let privileges = wanted(&file(keys)).services["demo_a"].task.containers[0].privileges.clone().unwrap();
        assert_eq!(privileges.devices.into_iter().map(|device| device.host).collect::<Vec<_>>().join(" "), expected);
    }
    for keys in ["gpus: some", &reserved("capabilities: [tpu]"), &reserved("count: 1, device_ids: ['0']")] {
        assert!(read(&file(keys), &fake::options()).is_err(), "{keys}");
    }
}

#[test]
fn a_rollback_starts_what_was_stopped() {
    let first = wanted("services: {a: {image: x, restart: always}}");
    let mut observed = applied(&first, Observed::default());
    observed.stopped.insert("demo_a".into());
    let back = Wanted { is_rollback: true, checkout: None, ..first };
    assert_eq!(written(&plan(&back, &observed, PRUNE))["TaskTemplate"]["ForceUpdate"], 1);
}

/// The decimal ones are as `docker compose config` 2.40 shows them.
#[test]
fn a_bare_mode_is_decimal_unless_it_is_a_usual_octal_one() {
    let modes = [("256", 0o400), ("292", 0o444), ("420", 0o644), ("0420", 0o420), ("'420'", 0o420), ("600", 0o600)];
    for (written, expected) in modes {
        let text = format!(
            "services: {{a: {{image: a, configs: [{{source: c, mode: {written}}}]}}}}\nconfigs: {{c: {{content: x}}}}"
        );
        let spec = &wanted(&text).services["demo_a"];
        assert_eq!(spec.task.containers[0].configs[0].file.as_ref().unwrap().mode, expected, "{written}");
    }
}

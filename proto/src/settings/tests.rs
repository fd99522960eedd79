use proptest::prelude::*;

use super::mistakes::{self, Kind};
use super::*;
use crate::labels::{AUTOSCALE_LABEL, CANARY_LABEL, OBJECT_LABEL, PARTITION_LABEL};
use crate::model::autoscale::Autoscale;
use crate::model::canary::CanaryRules;
use crate::model::kube::order::{self, Members, Order};
use crate::model::protection::{self, Protection};
use crate::model::{Annotations, ContainerSpec, ServiceMode, TaskSpec, route};

fn labels(text: &str) -> Labels {
    text.split('|').filter_map(|pair| pair.split_once('=')).map(|(key, value)| (key.into(), value.into())).collect()
}

fn service(own: &str, of_container: &str) -> ServiceSpec {
    let container = ContainerSpec { labels: labels(of_container), ..ContainerSpec::default() };
    ServiceSpec {
        annotations: Annotations { name: "web".into(), labels: labels(own).into() },
        task: TaskSpec { containers: vec![container], ..TaskSpec::default() },
        mode: ServiceMode::Replicated { replicas: 1 },
        update: None,
        rollback: None,
        endpoint: None,
        order: None,
        storage: None,
    }
}

fn messages(spec: &ServiceSpec) -> Vec<String> {
    mistakes::of_service(spec).map(|mistake| mistake.to_string()).collect()
}

#[test]
fn each_row_is_found_by_its_key_and_has_a_valid_default() {
    for setting in TABLE {
        assert_eq!(find(setting.key), Some(setting));
        assert!(setting.default.is_empty() || setting.kind.parse(setting.default).is_some(), "{}", setting.key);
    }
    assert_eq!(find("io.skep.taint.NoSchedule/gpu").map(|setting| setting.writer), Some(Writer::Admin));
    assert_eq!(find("skep.route.old.tls"), find("skep.route.tls"));
    assert_eq!(find("skep.route.old.tsl"), None);
}

#[test]
fn readers_have_the_defaults_of_the_table() {
    let with_defaults = |text: &str, family: &str| {
        let own = TABLE.iter().filter(|setting| setting.key.starts_with(family) && !setting.default.is_empty());
        own.map(|setting| (setting.key.to_owned(), setting.default.to_owned())).chain(labels(text)).collect::<Labels>()
    };
    let route = "skep.route=a.test|skep.route.hsts=1h|skep.route.cors-origins=*|skep.route.redirect-url=/a";
    let autoscale = "skep.autoscale.max=3";
    let canary = "skep.canary.no-traffic=pause";
    assert_eq!(route::read(&with_defaults(route, ROUTE_LABEL)), route::read(&labels(route)));
    assert_eq!(Autoscale::read(&with_defaults(autoscale, AUTOSCALE_LABEL)), Autoscale::read(&labels(autoscale)));
    assert_eq!(CanaryRules::read(&with_defaults(canary, CANARY_LABEL)), CanaryRules::read(&labels(canary)));
    let mut of_volume = with_defaults("", "");
    of_volume.retain(|key, _| protection::is_label(key));
    assert_eq!(Protection::read(&of_volume), Ok(Protection::default()));
}

#[test]
fn typed_values_are_stored_in_the_form_of_earlier_releases() {
    for (key, typed, stored) in [
        ("skep.route.sticky", "True", "true"),
        ("skep.route.old.exact", "no", "false"),
        ("skep.route.max-body", "10Mi", "10MiB"),
        ("skep.route.hold", "5min", "5m"),
        ("skep.route.timeout", "1d", "24h"),
        ("skep.route.weight", "10%", "10"),
        ("skep.route.protocol", "gRPC", "grpc"),
        ("skep.route.allow", "10.0.0.0/8 ::1,", "10.0.0.0/8,::1"),
        ("skep.route.redirect-to", "HTTPS://bücher.test/A", "https://xn--bcher-kva.test/A"),
        ("skep.route", "HTTPS://Shop.test/A", "https://Shop.test/A"),
        ("skep.route.old", "a.test, *.Bücher.test -> 81", "a.test, *.xn--bcher-kva.test -> 81"),
        ("skep.autoscale.memory", "512Mi", "512MiB"),
        ("skep.autoscale.cpu", "0.25", "250m"),
        ("skep.canary.steps", "10%,50%", "10,50"),
        ("skep.schedule", "@every 15min", "@every 15m"),
        ("skep.schedule.deadline-seconds", "1h", "3600"),
        ("skep.backup", "@Daily", "@daily"),
        ("skep.failover.max-loss", "1 day", "24h"),
    ] {
        let (kind, object) = find(key).map(|setting| (setting.kind, setting.objects[0])).unwrap();
        let mut all = Labels::from([(key.into(), typed.into())]);
        normalise(&mut all, object);
        assert_eq!(all[key], stored);
        assert_eq!(kind.normalised(stored), None, "{stored}");
    }
}

/// Raft's state machine reads routes, and must agree with that of 0.3.0.
#[test]
fn readers_of_stored_labels_accept_no_new_spelling() {
    for text in ["HTTPS://a.test", "bücher.test", "a.test|skep.route.sticky=True", "a.test|skep.route.hold=5min"] {
        let mut all = labels(&format!("skep.route={text}"));
        assert!(route::read(&all).is_err(), "{text}");
        normalise(&mut all, Object::Service);
        assert_eq!(route::read(&all).unwrap().len(), 1, "{text}");
    }
}

#[test]
fn valid_and_hopeless_values_stay_as_they_are() {
    let all = labels(
        "skep.route=A.test/x://Y , b.test|skep.route.hold=90s|skep.route.drain=2d|skep.autoscale.cpu=70|\
         skep.route.max-body=10M|skep.backup=@Daily|other=True",
    );
    let mut normalised = all.clone();
    normalise(&mut normalised, Object::Service);
    assert_eq!(normalised, all);
    let error = check_values(&labels("skep.route.old.drain=2d"), None).unwrap_err().to_string();
    assert_eq!(error, "the label skep.route.old.drain is a duration from 0s to 1h, not \"2d\"");
    assert!(check_values(&labels("skep.route.forward-auth=sso.test/verify"), None).is_err(), "it would be a route");
    assert_eq!(check_values(&all, Some(&all)), Ok(()));
}

#[test]
fn a_nearly_right_key_is_told_the_right_one() {
    use Object::{ComposeDeploy, ComposeOther, ComposeService, Node, Service, Volume};
    for (key, here, meant) in [
        ("skep.bakup", Volume, "skep.backup"),
        ("skep.Backup", Volume, "skep.backup"),
        ("skep_backup", Volume, "skep.backup"),
        ("SKEP-BACKUP", Volume, "skep.backup"),
        ("skpe.backup", Volume, "skep.backup"),
        ("skep.io/backup", Volume, "skep.backup"),
        ("io.skep.backup", Volume, "skep.backup"),
        ("skep.backup.schedule", Volume, "skep.backup"),
        ("skep.stanby", Volume, "skep.standby"),
        ("skep.routes", Service, "skep.route"),
        ("skep.routes.admin.allow", Service, "skep.route.allow"),
        ("skep.basic-auth", Service, "skep.route.basic-auth"),
        ("skep.autoscaling.max", Service, "skep.autoscale.max"),
        ("skep.volume_policy", Service, "skep.volume-policy"),
        ("skep.allow", Node, "io.skep.allow"),
        ("x-backup", ComposeOther, "skep.backup"),
        ("x-routes", ComposeService, "x-route"),
        ("x-skep-route", ComposeService, "x-route"),
        ("x-autoscaling", ComposeDeploy, "x-autoscale"),
        ("x-shedule", ComposeDeploy, "x-schedule"),
    ] {
        let found =
            if key.starts_with("x-") { mistakes::of_extension(key, here) } else { mistakes::of_key(key, &[here]) };
        let text = found.map(|mistake| mistake.to_string()).unwrap_or_default();
        assert_eq!(found.and_then(|mistake| Some(mistake.meant?.key)), Some(meant), "{key}");
        assert!(text.contains(key) && text.contains(&format!("did you mean {meant}")), "{text}");
    }
}

#[test]
fn keys_of_others_and_of_skep_itself_are_no_mistake() {
    let others =
        "backup skip.backup keep.backup step.name skeptic.route skep-lab traefik.enable x-route app.skep.route";
    for key in others.split(' ').chain(["io.skep.document", "skep.service/web", "skep.run-of", ""]) {
        assert_eq!(mistakes::of_key(key, &[Object::Service]), None, "{key}");
    }
    let others = "common logging environment defaults name networks depends_on ports restart role root aws-autoscaling";
    for key in others.split(' ').map(|name| format!("x-{name}")) {
        assert_eq!(mistakes::of_extension(&key, Object::ComposeService), None, "{key}");
    }
}

#[test]
fn a_misspelt_or_misplaced_guard_is_refused() {
    for (own, of_container, right) in [
        ("skep.route.allowlist=192.0.2.0/24", "", "skep.route.allow?"),
        ("skep.route.whitelist=192.0.2.1", "", "skep.route.allow?"),
        ("skep.route.office=192.0.2.0/24", "", "skep.route.allow?"),
        ("skep.routes.allow=192.0.2.0/24", "", "skep.route.allow?"),
        ("skep.route.basicauth=users", "", "skep.route.basic-auth?"),
        ("skep.route.basic_auth=users.htpasswd", "", "skep.route.basic-auth?"),
        ("skep.route.auth=users", "", "skep.route.basic-auth?"),
        ("skep.route.forward_auth=https://sso.test/verify", "", "skep.route.forward-auth?"),
        ("skep.route.auth-url=https://sso.test/verify", "", "skep.route.forward-auth?"),
        ("", "skep.route.forward-auth=http://sso/verify", "deploy.labels"),
        ("", "skep.route.allow=192.0.2.0/24", "deploy.labels"),
        ("", "skep.route.basicauth=users", "skep.route.basic-auth, a label of the service"),
    ] {
        let spec = service(&format!("skep.route=a.test|{own}"), of_container);
        let error = mistakes::check_service(&spec, None).unwrap_err();
        assert!(error.to_string().contains(right) && error.to_string().contains("open to anybody"), "{error}");
        assert_eq!(mistakes::check_service(&spec, Some(&spec)), Ok(()), "a stored service can be scaled");
    }
}

#[test]
fn a_guard_of_another_proxy_is_named_until_each_route_has_one_of_its_kind() {
    for (routes, count) in [
        ("skep.route.allow=::1", 1),
        ("skep.route.basic-auth=users|skep.route.api=b.test", 1),
        ("skep.route.basic-auth=users", 0),
    ] {
        let spec = service(&format!("skep.route=a.test|{routes}"), "traefik.http.middlewares.list.basicauth.users=x");
        assert_eq!((messages(&spec).len(), mistakes::check_service(&spec, None)), (count, Ok(())), "{routes}");
    }
}

#[test]
fn an_option_does_not_become_a_second_route() {
    for (label, right) in [
        ("path=/api", "skep.route=HOST/PATH"),
        ("ports=8080", "skep.route.port?"),
        ("stiky=True", "skep.route.sticky?"),
        ("tls_key=site", "skep.route.tls-key?"),
        ("enable=true", "names no host"),
        ("target=8080", "names no host"),
        ("deny=192.0.2.1", "is no option"),
        ("gzip=all", "is no option"),
        ("ratelimit=10/s", "skep.route.rate-limit?"),
    ] {
        let spec = service(&format!("skep.route=a.test|skep.route.{label}"), "");
        let error = mistakes::check_service(&spec, None).unwrap_err();
        assert!(error.to_string().contains(right), "{error}");
    }
}

#[test]
fn named_routes_with_a_host_keep_working() {
    let named = "auth=auth.example.com allowed=b.test/x old=nas portal=wiki groups=wiki api=/api ip=192.0.2.1 \
                 path=http://c 2=*.b.test auth=https://sso shop_1=nas->80";
    for label in named.split(' ') {
        let spec = service(&format!("skep.route=a.test|skep.route.{label}"), "");
        assert_eq!((messages(&spec), spec.routes().len()), (vec![], 2), "{label}");
    }
    let doubtful = service("skep.route.redirect_to=https://b.test", "");
    assert_eq!(mistakes::check_service(&doubtful, None), Ok(()));
    assert!(messages(&doubtful)[0].ends_with("did you mean skep.route.redirect-to?"));
}

#[test]
fn labels_of_a_container_are_misplaced_unless_the_service_has_them_too() {
    for label in ["skep.route=a.test", "skep.backup.dump=pg_dump", "skep.route.allow=::1"] {
        let spec = service("", label);
        let found: Vec<_> = mistakes::of_service(&spec).map(|mistake| (mistake.kind, mistake.is_unsafe)).collect();
        assert_eq!(found, [(Kind::Misplaced, false)], "{label}");
        assert_eq!(messages(&service(label, label)), [""; 0]);
    }
}

#[test]
fn a_key_stays_text_in_its_message() {
    let text = messages(&service(&format!("skep.\u{1b}[2J{}=1", "é".repeat(10_000)), "")).concat();
    assert!(text.len() < 400 && text.starts_with(r"the label skep.\u{1b}[2J"), "{text}");
}

#[test]
fn the_labels_of_an_order_count_only_for_stored_workloads() {
    let ordinary = service("io.skep.partition=99", "");
    assert_eq!(Order::of(&ordinary), Order::default());
    assert!(messages(&ordinary)[0].starts_with("the label io.skep.partition has no effect"));

    let wanted = Order { members: Some(Members::Ordered), partition: Some(2), ..Order::default() };
    let mut workload = service(&format!("{OBJECT_LABEL}=StatefulSet a/db|{PARTITION_LABEL}=99"), "");
    workload.order = Some(wanted);
    assert_eq!(Order::of(&workload), wanted);
    order::move_to_labels(&mut workload);
    let as_stored = "skep.kubernetes=StatefulSet a/db|io.skep.members=ordered|io.skep.partition=2";
    assert_eq!(workload, service(as_stored, ""));
    assert_eq!((Order::of(&workload), messages(&workload)), (wanted, vec![]));
}

proptest! {
    #[test]
    fn normalising_twice_changes_nothing(
        row in 0..TABLE.len(),
        text in "( |,|/|://|->|%|\\.|\\*|[0-9]{1,3}|ü|HTTP|a|d|Mi|min|True|@every ){0,6}",
    ) {
        let kind = TABLE[row].kind;
        if let Some(stored) = kind.normalised(&text) {
            prop_assert!(kind.parse(&stored).is_some());
            prop_assert_eq!(kind.normalised(&stored), None);
        }
    }
}

use std::time::Duration;

use skep_proto::model::certificate::AuthorityError;
use skep_proto::model::certificate::{CertificateRecord, PendingOrder};
use skep_proto::model::document::Stored;
use skep_proto::model::gateway::DnsSettings;
use skep_proto::model::secret::SecretData;
use skep_proto::model::service::{PortConfig, Protocol, PublishMode};
use skep_proto::model::{Service, ServiceId, ServiceMode};

use super::renewal::{self, RenewalStep};
use super::*;
use crate::store::{Change, Group, Outcome};
use crate::volumes::moves::tests::world;
use crate::world::World;

const HOST: &str = "shop.example.com";
const DAY: Duration = Duration::from_secs(86_400);

impl World {
    fn add_site(&mut self, name: &str, route: &str) -> ServiceId {
        self.add_service(name, ServiceMode::Replicated { replicas: 1 }, |spec| {
            if !route.is_empty() {
                spec.annotations.labels.insert("skep.route".into(), route.into());
            }
        })
    }

    /// The store's answer, as a text.
    fn try_change(&mut self, id: ServiceId, change: impl FnOnce(&mut ServiceSpec)) -> Result<(), String> {
        let mut service = Service::clone(&self.service(id).unwrap());
        change(&mut service.spec);
        match self.propose(vec![Group::of(Change::update(&service))]).remove(0) {
            Outcome::Applied { .. } => Ok(()),
            refused => Err(format!("{refused:?}")),
        }
    }

    /// Changes the host's record, and returns the step that follows.
    fn change_record(&mut self, change: impl FnOnce(&mut CertificateRecord)) -> RenewalStep {
        let mut record = renewal::record(&self.view(), HOST).unwrap().unwrap_or_default();
        change(&mut record);
        self.put_document(&CertificateRecord::KIND.path("", HOST), record.content());
        self.step()
    }

    fn fail(&mut self, error: &AuthorityError) -> RenewalStep {
        let settings = self.view().gateway().into_owned();
        let now = self.now;
        self.change_record(|record| renewal::failed(record, error, &settings, vec![[192, 0, 2, 1].into()], now))
    }

    fn step(&self) -> RenewalStep {
        renewal::next(&self.view(), HOST, self.now)
    }
}

fn label(key: &str, value: &str) -> impl FnOnce(&mut ServiceSpec) {
    move |spec| drop(spec.annotations.labels.insert(key.into(), value.into()))
}

/// For the first 90 days of 1970, in which tests take place.
fn certificate() -> (String, String) {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new([HOST.into()]).unwrap();
    params.not_before = rcgen::date_time_ymd(1970, 1, 1);
    params.not_after = rcgen::date_time_ymd(1970, 4, 1);
    (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
}

#[test]
fn a_route_has_one_owner_unless_both_name_its_group() {
    let mut world = world();
    let first = world.add_site("first", "a.test/api");
    let second = world.add_site("second", "a.test");
    let taken = world.try_change(second, label("skep.route", "A.test/api/")).unwrap_err();
    assert!(taken.contains("the route a.test/api belongs to service first"), "{taken}");
    world.try_change(second, label("skep.route.group", "api")).unwrap();
    world.try_change(second, label("skep.route", "a.test/api")).unwrap_err();
    world.try_change(first, label("skep.route.group", "api")).unwrap();
    world.try_change(second, label("skep.route", "a.test/api")).unwrap();
    assert_eq!(world.reopened().routes_of("a.test").len(), 2);
}

#[test]
fn the_gateway_and_a_published_port_exclude_each_other_in_either_order() {
    let publish = |port| {
        move |spec: &mut ServiceSpec| {
            let name = String::new();
            let protocol = Protocol::Tcp;
            let mode = PublishMode::Host;
            spec.endpoint.as_mut().unwrap().ports =
                vec![PortConfig { name, protocol, target: 80, published: Some(port), mode, address: None }];
        }
    };
    let mut world = world();
    let proxy = world.add_site("proxy", "");
    let site = world.add_site("site", "");
    world.try_change(proxy, publish(443)).unwrap();
    let refusal = world.try_change(site, label("skep.route", HOST)).unwrap_err();
    assert!(refusal.contains("service proxy cannot both have port 443: remove that published port"), "{refusal}");
    world.try_change(proxy, publish(8443)).unwrap();
    world.try_change(site, label("skep.route", HOST)).unwrap();
    assert!(world.try_change(proxy, publish(80)).unwrap_err().contains("port 80"));
}

#[test]
fn an_order_continues_from_its_record_and_its_certificate_outlives_the_route() {
    let mut world = world();
    let id = world.add_site("shop", HOST);
    assert_eq!(world.step(), RenewalStep::Order);
    let settings = world.view().gateway().into_owned();
    let now = world.now;
    let order = PendingOrder { settings: renewal::fingerprint(&settings), ..PendingOrder::default() };
    assert_eq!(world.change_record(|record| record.order = Some(order)), RenewalStep::Finish);
    assert_eq!(
        world.fail(&AuthorityError::Unreachable("reset".into())),
        RenewalStep::Finish,
        "it may have been issued"
    );

    let issued = world.change_record(|record| renewal::issued(record, certificate().0, settings.acme_directory, now));
    assert!(
        matches!(issued, RenewalStep::Rest(Some(at)) if at.since(now).as_secs() / DAY.as_secs() == 59),
        "{issued:?}"
    );
    world.now = now.after(61 * DAY);
    assert_eq!(world.step(), RenewalStep::Order);
    world.try_change(id, |spec| spec.annotations.labels.clear()).unwrap();
    assert!(matches!(world.step(), RenewalStep::Rest(Some(_))));
    world.now = now.after(90 * DAY);
    assert_eq!(world.step(), RenewalStep::Remove);
}

/// Let's Encrypt's "Rate Limits": five failed authorizations for a name in an hour.
#[test]
fn failures_stay_within_the_authoritys_limit_and_say_where_the_name_resolves() {
    let mut world = world();
    world.add_site("shop", HOST);
    let began = world.now;
    let mut attempts = Vec::new();
    while world.now.since(began) < DAY {
        if world.step() == RenewalStep::Order {
            attempts.push(world.now);
            world.fail(&AuthorityError::NotValidated("connection refused".into()));
        }
        world.now = world.now.after(Duration::from_secs(20));
    }
    assert!(attempts.len() > 6 && attempts.windows(6).all(|six| six[5].since(six[0]).as_secs() >= 3600));
    let status = certificate_status(&world.view());
    assert!(status.error.ends_with("connection refused (shop.example.com resolves to 192.0.2.1)"), "{status:?}");

    let until = world.now.after(7 * DAY);
    assert_eq!(world.fail(&AuthorityError::Limited("too many".into(), 7 * DAY)), RenewalStep::Rest(Some(until)));
    let other = GatewaySettings { acme_directory: "https://acme.test".into(), ..GatewaySettings::default() };
    world.update_cluster(|cluster| cluster.gateway = Some(other));
    assert_eq!(world.step(), RenewalStep::Order);
}

#[test]
fn a_certificate_needs_its_own_key() {
    let (chain, key) = certificate();
    let (_, other) = certificate();
    assert_eq!(pem::check_pair(&(key.clone() + &chain), &(chain.clone() + &key)), Ok(()));
    assert!(pem::check_pair(&chain, &other).unwrap_err().to_string().contains("does not belong"));
    assert!(pem::check_pair(&chain, &chain).unwrap_err().to_string().contains("no private key"));
}

#[test]
fn only_chosen_nodes_get_routes_and_keys() {
    let mut world = world();
    let runs = |world: &World| {
        let state = world.view();
        let running = state.nodes().values().filter(|node| orders::settings(&state, node).is_some());
        running.map(|node| node.description.hostname.clone()).collect::<Vec<_>>()
    };
    assert!(runs(&world).is_empty(), "there is no route");
    world.add_site("shop", HOST);
    assert!(runs(&world).len() > 1);
    let nodes = vec!["node.hostname==n2".into()];
    world.update_cluster(|cluster| cluster.gateway = Some(GatewaySettings { nodes, ..GatewaySettings::default() }));
    assert_eq!(runs(&world), ["n2"]);
}

#[test]
fn a_record_that_cannot_be_read_is_neither_replaced_nor_removed() {
    let mut world = world();
    world.put_document(&CertificateRecord::KIND.path("", HOST), SecretData(r#"{"format":2}"#.into()));
    assert_eq!(world.step(), RenewalStep::Rest(None));
    world.add_site("web", HOST);
    assert_eq!(world.step(), RenewalStep::Rest(None));
    assert!(certificate_status(&world.view()).error.contains("has version 2"));
}

fn certificate_status(state: &State) -> skep_proto::model::gateway::CertificateStatus {
    status::routes(state, [].into()).remove(0).certificate.unwrap()
}

#[test]
fn only_the_loss_of_an_address_ends_the_pause_after_a_failed_order() {
    let [a, b, c] = [1, 2, 3].map(|last| std::net::IpAddr::from([192, 0, 2, last]));
    let found = [&[a][..], &[c], &[a, b], &[a, c], &[]].map(|now| renewal::has_moved(&[a, b], now));
    assert_eq!(found, [true, true, false, false, false]);
}

/// The spec of a service with one more label.
fn with_label(world: &World, id: ServiceId, key: &str, value: &str) -> ServiceSpec {
    let mut spec = world.service(id).unwrap().spec.clone();
    label(key, value)(&mut spec);
    spec
}

#[test]
fn a_route_without_its_authentication_service_says_so() {
    let mut world = world();
    let id = world.add_site("shop", HOST);
    world.try_change(id, label("skep.route.forward-auth", "http://sso:9091/verify")).unwrap();
    let problem = |world: &World| status::routes(&world.view(), [].into()).remove(0).problem;
    assert!(problem(&world).contains("a route of the service sso with port 9091"), "{}", problem(&world));
    world.add_site("sso", "sso.example.com -> 9091");
    assert_eq!(problem(&world), "");
}

#[test]
fn a_wildcard_needs_a_provider_for_its_zone() {
    let mut world = world();
    let id = world.add_site("shop", "");
    let accepts = |world: &World, route| check(&with_label(world, id, "skep.route", route), &world.view());
    assert!(accepts(&world, "*.example.com").unwrap_err().to_string().contains("--dns-provider"));
    let dns = DnsSettings { provider: "command:/hook".into(), zones: vec!["example.com".into()], ..Default::default() };
    let with = |dns| GatewaySettings { dns: Some(dns), ..GatewaySettings::default() };
    for (wrong, part) in [
        (DnsSettings { zones: Vec::new(), ..dns.clone() }, "--dns-zone"),
        (DnsSettings { provider: "cloudflare".into(), ..dns.clone() }, "--dns-secret"),
        (DnsSettings { secret: "key".into(), ..dns.clone() }, "secret not found: key"),
    ] {
        assert!(check_settings(&with(wrong), &world.view()).unwrap_err().to_string().contains(part), "{part}");
    }
    let settings = with(dns);
    assert_eq!(check_settings(&settings, &world.view()), Ok(()));
    assert!(settings.dns_for(HOST).is_none(), "a limited token, which may have no wildcard, runs no command");
    world.update_cluster(|cluster| cluster.gateway = Some(settings));
    assert_eq!(accepts(&world, "*.pr.example.com"), Ok(()));
    assert!(accepts(&world, "*.myexample.com").is_err());
}

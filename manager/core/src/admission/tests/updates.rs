use skep_proto::ControlError;
use skep_proto::model::Service;
use skep_proto::model::kube::order;
use skep_proto::model::service::UpdateState;
use skep_proto::model::task::NetworkAttachmentSpec;
use skep_proto::model::task_network::IPV4_OPTION;

use super::*;
use crate::admission::addresses::check;
use crate::store::{Change, State};

/// The service after a client's update.
fn changed(old: &Service, update: ServiceUpdate, state: &State) -> Result<Service, ControlError> {
    services::changed_for(None, old, update, state)
}

#[test]
fn a_requested_rollback_is_reported_for_services_and_not_for_jobs() {
    let job = ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
    for (mode, is_reported) in [(ServiceMode::Replicated { replicas: 1 }, true), (job, false)] {
        let mut world = World::new().nodes(1);
        let id = world.add_service("web", mode, |_| {});
        let first = world.service(id).unwrap();
        let mut spec = first.spec.clone();
        spec.task.force_update = 1;
        let update = |at, spec, rollback| ServiceUpdate { rollback, ..ServiceUpdate::new(at, spec) };
        let at = first.meta.version;
        let second = changed(&first, update(at, spec, false), &world.view()).unwrap();
        world.apply(Change::update(&second));
        let second = world.service(id).unwrap();
        let at = second.meta.version;
        let back = changed(&second, update(at, second.spec.clone(), true), &world.view()).unwrap();
        assert_eq!(back.update_status.map(|s| s.state), is_reported.then_some(UpdateState::RollbackStarted));
    }
}

/// Updates a new service in a cluster of this version, once for each change.
fn updated(changes: &[&dyn Fn(&mut ServiceSpec)]) -> Result<ServiceSpec, ControlError> {
    let mut world = World::new().nodes(1);
    let id = world.add_service("web", ServiceMode::Replicated { replicas: 1 }, |_| {});
    let mut service = (*world.service(id).unwrap()).clone();
    for change in changes {
        let mut spec = ServiceSpec { order: None, ..service.spec.clone() };
        change(&mut spec);
        let update = ServiceUpdate::new(service.meta.version, spec);
        service = changed(&service, update, &world.view())?;
    }
    Ok(service.spec)
}

#[test]
fn the_default_tag_is_no_change() {
    let image = |name: &'static str| move |spec: &mut ServiceSpec| spec.task.containers[0].image = name.into();
    let after = |next| updated(&[&image("app"), &image(next)]).unwrap().task.containers[0].image.clone();
    assert_eq!(["app:latest", "app:2"].map(after), ["app", "app:2"]);
}

#[test]
fn an_order_outlives_an_update_by_docker() {
    let wanted = order::Order { partition: Some(2), ..order::Order::default() };
    let plan = |spec: &mut ServiceSpec| {
        spec.annotations.labels.insert("skep.kubernetes".into(), "StatefulSet a/web".into());
        spec.order = Some(wanted);
    };
    assert_eq!(updated(&[&plan, &|_| {}]).unwrap().order, Some(wanted));
}

#[test]
fn labels_are_stored_in_their_plain_form_and_mistakes_are_refused() {
    let with =
        |key: &str, value: &str| updated(&[&|spec| drop(spec.annotations.labels.insert(key.into(), value.into()))]);
    assert_eq!(with("skep.backup.timeout", "1d").unwrap().annotations.labels["skep.backup.timeout"], "24h");
    assert!(with("skep.rebalance", "often").unwrap_err().to_string().contains("is auto or once"));
    assert!(with("skep.route.allowlist", "192.0.2.0/24").unwrap_err().to_string().contains("skep.route.allow?"));
}

#[test]
fn a_fixed_address_is_that_of_each_task_of_its_service_and_of_nothing_else() {
    let mut world = World::new();
    world.add_node("a", |_| {});
    let network = world.add_network("net");
    world.settle();
    let on = |address: Option<&str>| {
        let driver_options = address.map(|text| (IPV4_OPTION.to_owned(), text.to_owned())).into_iter().collect();
        vec![NetworkAttachmentSpec { target: network.to_string(), aliases: Vec::new(), driver_options }]
    };
    let dns = world.add_service("dns", ONE, |spec| spec.task.networks = on(Some("10.0.0.5")));
    let web = world.add_service("web", ServiceMode::Replicated { replicas: 8 }, |spec| spec.task.networks = on(None));
    world.settle();
    world.update_service(dns, |service| service.spec.task.force_update = 1);
    world.settle();
    let addresses =
        |id| world.running(id).iter().map(|t| t.attachments[0].addresses[0].to_string()).collect::<Vec<_>>();
    assert_eq!(addresses(dns), ["10.0.0.5/24"]);
    assert!(!addresses(web).contains(&"10.0.0.5/24".to_owned()));
    for (address, why) in
        [("10.0.0.5", "dns has it"), ("10.0.0.1", "gateway"), ("10.0.0.6", "in use"), ("10.1.0.2", "no subnet")]
    {
        let mut spec = spec("db", "");
        spec.task.networks = on(Some(address));
        assert!(check(&spec, None, &world.view()).unwrap_err().to_string().contains(why), "{address}");
    }
}

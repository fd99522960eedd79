use skep_proto::model::task::NetworkAttachmentSpec;

use super::*;
use crate::admission::routes::open;
use crate::gateway::{orders, status};

const ADMIN: &str = "skep.route=a.test/admin skep.route.allow=::1/128";
const ASKS: &str = "skep.route=a.test skep.route.forward-auth=http://sso.test:80/check";

fn remove(world: &mut World, name: &str) {
    let state = world.view();
    commit(world, services::remove(state.services().named(name).unwrap(), &state)).unwrap();
}

fn closed(world: &World) -> Vec<String> {
    let all = status::routes(&world.view(), Default::default()).into_iter();
    all.filter(|status| !status.removed_service.is_empty()).map(|status| status.route).collect()
}

fn without_admin() -> World {
    let mut world = cluster();
    write(&mut world, spec("admin", &format!("{ADMIN} skep.route.2=a.test/open"))).unwrap();
    remove(&mut world, "admin");
    world
}

#[test]
fn a_guarded_path_stays_closed_until_its_route_is_removed() {
    let mut world = without_admin();
    world.settle();
    assert_eq!(closed(&world), ["a.test/admin"]);
    assert!(!world.view().needs_gateway());
    world.apply(open("a.test/admin", &world.view()).unwrap());
    assert_eq!(closed(&world), [""; 0]);
}

#[test]
fn a_new_route_takes_a_closed_path_over_and_only_its_rollback_closes_it_again() {
    for (cause, count) in [(Cause::Change, 0), (Cause::Rollback { has_completed: false }, 1)] {
        let mut world = without_admin();
        expect(&mut world, spec("next", "skep.route=a.test/admin"), Ok("has no guard"));
        let state = world.view();
        assert!(closed(&world).is_empty() && open("a.test/admin", &state).is_err());
        let old = state.services().named("next").unwrap();
        let update = ServiceUpdate::new(old.meta.version, spec("next", ""));
        commit(&mut world, services::update(Some(cause), old, update, &state).unwrap()).unwrap();
        assert_eq!(closed(&world).len(), count);
    }
}

#[test]
fn unreadable_routes_are_closed_and_their_service_can_be_changed() {
    let mut world = cluster();
    let labels = "skep.route=a.test/admin->81 skep.route.allow=nobody";
    let id = world.add_service("admin", ONE, |own| *own = spec("admin", labels));
    expect(&mut world, spec("admin", &format!("{labels} team=a")), Ok(""));
    let sent = orders::service(&world.view(), &world.service(id).unwrap()).unwrap();
    assert_eq!(sent.reserved.iter().map(ToString::to_string).collect::<Vec<_>>(), ["a.test/admin"]);
    remove(&mut world, "admin");
    assert_eq!(closed(&world), ["a.test/admin"]);
}

#[test]
fn a_way_around_a_guard_is_named_once() {
    for (more, part) in [
        ("skep.route.api=b.test", "add skep.route.api.allow"),
        ("8080:80", "bypasses the guard of a.test/admin"),
        ("skep.route.2=b.test 127.0.0.1:8080:80 2222:22", ""),
    ] {
        let mut world = cluster();
        let spec = spec("admin", &format!("{ADMIN} {more}"));
        expect(&mut world, spec.clone(), Ok(part));
        expect(&mut world, spec, Ok(""));
    }
}

#[test]
fn each_change_of_who_answers_forward_auth_is_named() {
    let mut world = cluster();
    expect(&mut world, spec("web", ASKS), Ok("a.test would answer 503"));
    expect(&mut world, spec("sso", "skep.route=sso.test"), Ok("sso now decides who may enter a.test"));
    expect(&mut world, spec("sso", "skep.route=other.test"), Ok("a.test would answer 503"));
    let networks = vec![NetworkAttachmentSpec { target: world.add_network("net").to_string(), ..Default::default() }];
    world.add_service("blog", ONE, |spec| spec.task.networks.clone_from(&networks));
    let mut web = spec("web", ASKS);
    web.task.networks.clone_from(&networks);
    expect(&mut world, web, Ok("blog shares a network"));
    let mut later = spec("wiki", "");
    later.task.networks = networks;
    expect(&mut world, later, Ok("it shares a network with web"));
}

#[test]
fn a_new_site_is_told_once_that_it_begins_without_https() {
    let mut world = cluster();
    let web = spec("web", "skep.route=shop.example.com");
    assert!(write(&mut world, web.clone()).unwrap().notes.concat().contains("plain HTTP"));
    assert_eq!(write(&mut world, web).unwrap().notes, [""; 0]);
}

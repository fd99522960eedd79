//! Variables that an apply would lose.

use std::io;
use std::path::Path;

use skep_manifest::{Disk, Input, Options};

use crate::Request;
use crate::testing::{Cluster, STACK};

/// A checkout with this `.env`, or without one.
struct Checkout(Option<&'static str>);

impl Disk for Checkout {
    fn read(&self, _: &Path, _: usize) -> io::Result<Vec<u8>> {
        self.0.map(Vec::from).ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

fn request(cluster: &Cluster, (name, keys): (&str, &str), env: Option<&'static str>) -> Request {
    let text = format!("services: {{{name}: {{{keys}}}}}");
    let input = Input { name: format!("{name}.yml"), text, directory: "/".into() };
    let options = Options { stack: Some(STACK.into()), ..Options::default() };
    let stack = skep_manifest::read(&[input], &options, &Checkout(env)).unwrap();
    Request::of(&stack, "test".into(), cluster.history().last())
}

/// The losses that stop the apply.
fn apply(cluster: &mut Cluster, service: (&str, &str), env: Option<&'static str>) -> Vec<String> {
    let answer = cluster.run(request(cluster, service, env));
    assert_eq!(answer.accepted.is_some(), answer.plan.losses.is_empty(), "{:?}", answer.refusals);
    answer.plan.losses.into_iter().map(|loss| loss.name).collect()
}

const USES: [&str; 9] = [
    "image: x, environment: {A: '${V}', B: '${NEVER:-1}'}",
    "image: x, environment: ['A=db://${V:-1}@db']",
    "image: x, environment: [V]",
    "image: x, environment: {V: }",
    "image: x, env_file: [{path: .env, required: false}]",
    "image: x, command: 'serve ${V}'",
    "image: x, labels: {a: '${V}'}",
    "image: x, ports: ['${V:-8080}:80']",
    "image: 'x:${V:-1}'",
];

#[test]
fn a_clone_without_its_variables_needs_consent_once_also_after_an_earlier_release() {
    for (keys, is_recorded) in USES.into_iter().flat_map(|keys| [(keys, true), (keys, false)]) {
        let mut cluster = Cluster::new();
        let service = ("a", keys);
        let mut first = request(&cluster, service, Some("V=7000"));
        if !is_recorded {
            first.wanted.directives.variables = None;
        }
        cluster.run(first);
        assert!(apply(&mut cluster, service, Some("V=7000")).is_empty(), "{keys}");
        assert_eq!(cluster.history().last_number(), 1);
        assert_eq!(apply(&mut cluster, service, None), ["V"], "{keys} {is_recorded}");
        cluster.run(Request { accepted_losses: ["V".into()].into(), ..request(&cluster, service, None) });
        assert!(apply(&mut cluster, service, None).is_empty(), "{keys}");
        let revisions = cluster.history().revisions;
        let rollback = Request::of_rollback(&revisions[0], revisions.last().unwrap());
        // The variable may be a port, which opens again.
        assert!(cluster.run(Request { accepted_losses: ["7000".into()].into(), ..rollback }).accepted.is_some());
        assert_eq!(apply(&mut cluster, service, None), ["V"], "{keys} {is_recorded}");
    }
}

#[test]
fn an_empty_value_and_a_build_argument_count_and_a_change_of_the_file_does_not() {
    let mut cluster = Cluster::new();
    let built = ("a", "build: {context: ., args: [V]}, user: '${U:-1}'");
    apply(&mut cluster, built, Some("V=1"));
    assert_eq!(apply(&mut cluster, built, Some("V=")), ["V"]);
    assert!(apply(&mut cluster, ("a", "image: x, user: '${U:-2}'"), None).is_empty());
}

#[test]
fn another_file_of_the_stack_keeps_the_record() {
    let mut cluster = Cluster::new();
    apply(&mut cluster, ("a", USES[0]), Some("V=1"));
    apply(&mut cluster, ("b", "image: x"), None);
    assert_eq!(apply(&mut cluster, ("a", USES[0]), None), ["V"]);
}

//! Variables that an apply would lose.

use std::io;
use std::path::Path;

use skep_manifest::{Disk, Input, Options};

use crate::Request;
use crate::fake::{Fake, STACK};

/// A checkout with this `.env`, or without one.
struct Checkout(Option<&'static str>);

impl Disk for Checkout {
    fn read(&self, _: &Path, _: usize) -> io::Result<Vec<u8>> {
        self.0.map(Vec::from).ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

fn request(fake: &Fake, (name, keys): (&str, &str), env: Option<&'static str>) -> Request {
    let text = format!("services: {{{name}: {{{keys}}}}}");
    let input = Input { name: format!("{name}.yml"), text, directory: "/".into() };
    let options = Options { stack: Some(STACK.into()), ..Options::default() };
    let stack = skep_manifest::read(&[input], &options, &Checkout(env)).unwrap();
    Request::of(&stack, "test".into(), fake.history().last())
}

/// The losses that stop the apply.
fn apply(fake: &mut Fake, service: (&str, &str), env: Option<&'static str>) -> Vec<String> {
    let answer = fake.run(request(fake, service, env));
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
        let (mut fake, service) = (Fake::default(), ("a", keys));
        let mut first = request(&fake, service, Some("V=7000"));
        if !is_recorded {
            first.wanted.directives.variables = None;
        }
        fake.run(first);
        assert!(apply(&mut fake, service, Some("V=7000")).is_empty(), "{keys}");
        assert_eq!(fake.history().last_number(), 1);
        assert_eq!(apply(&mut fake, service, None), ["V"], "{keys} {is_recorded}");
        fake.run(Request { accepted_losses: ["V".into()].into(), ..request(&fake, service, None) });
        assert!(apply(&mut fake, service, None).is_empty(), "{keys}");
        assert!(fake.roll_back(Some(1)).accepted.is_some());
        assert_eq!(apply(&mut fake, service, None), ["V"], "{keys} {is_recorded}");
    }
}

#[test]
fn an_empty_value_and_a_build_argument_count_and_a_change_of_the_file_does_not() {
    let (mut fake, built) = (Fake::default(), ("a", "build: {context: ., args: [V]}, user: '${U:-1}'"));
    apply(&mut fake, built, Some("V=1"));
    assert_eq!(apply(&mut fake, built, Some("V=")), ["V"]);
    assert!(apply(&mut fake, ("a", "image: x, user: '${U:-2}'"), None).is_empty());
}

#[test]
fn another_file_of_the_stack_keeps_the_record() {
    let mut fake = Fake::default();
    apply(&mut fake, ("a", USES[0]), Some("V=1"));
    apply(&mut fake, ("b", "image: x"), None);
    assert_eq!(apply(&mut fake, ("a", USES[0]), None), ["V"]);
}

//! Random work in four environments of one project, on the real core.

use std::io;
use std::path::Path;

use proptest::prelude::*;
use skep_docker_json::as_json::AsJson;
use skep_manifest::{Disk, Input, Options};
use skep_proto::model::document::Stored;
use skep_proto::model::repository::Confidential;
use skep_proto::model::stack::Stack;
use skep_proto::model::stack::plan::{How, Prune};
use skep_proto::model::stack::previews::{Preview, Previews};
use skep_proto::model::stack::wanted::sources::Environment;

use crate::testing::Cluster;
use crate::{Request, Revision};

const STACKS: [&str; 4] = ["shop", "shop-staging", "shop-pr-1", "shop-pr-2"];

/// What a file may have that only one stack can own, or that holds a value.
const EXTRAS: [&str; 9] = [
    "x-route: shop.test",
    "ports: ['8080:80']",
    "container_name: web",
    "env_file: [.env, db.env]",
    "environment: {A: '${STORED:-}', B: '${IN_FILE}'}",
    "volumes: ['fixed:/fixed', 'own:/own']",
    "networks: [named]",
    "secrets: [of-file, of-variable]",
    "command: ['${STORED:-}']",
];
const DECLARATIONS: &str = "
volumes: {fixed: {name: shop-data}, own: {}}
networks: {named: {name: shop-net}}
secrets: {of-file: {file: key, name: shop-key}, of-variable: {environment: IN_FILE}}
";

#[derive(Debug, Clone)]
enum Work {
    Apply { extras: Vec<&'static str>, image: &'static str, prune: Prune },
    SetVariable(u8),
    RollBack,
    Remove,
}

/// The value in each file names the environment that the file is for.
struct Files;

impl Disk for Files {
    fn read(&self, path: &Path, _: usize) -> io::Result<Vec<u8>> {
        let suffix = path.extension().and_then(|suffix| suffix.to_str()).filter(|suffix| *suffix != "env");
        Ok(format!("IN_FILE=file-of-{}\n", suffix.unwrap_or("production")).into_bytes())
    }
}

fn work() -> impl Strategy<Value = Work> {
    let extras = proptest::sample::subsequence(EXTRAS.to_vec(), 0..=EXTRAS.len());
    let image = proptest::sample::select(vec!["web:1", "web:2", "crashes"]);
    let prune = proptest::sample::select(vec![Prune::Owned, Prune::Labelled]);
    prop_oneof![
        5 => (extras, image, prune).prop_map(|(extras, image, prune)| Work::Apply { extras, image, prune }),
        3 => any::<u8>().prop_map(Work::SetVariable),
        1 => Just(Work::RollBack),
        1 => Just(Work::Remove),
    ]
}

fn read(cluster: &Cluster, text: String) -> Request {
    let options = Options {
        stack: Some("shop".into()),
        directory: "/shop".into(),
        domain: "apps.test".into(),
        stored: crate::settings::values(&cluster.state(), cluster.stack).unwrap().variables,
        own_environment: cluster
            .stack
            .strip_prefix("shop-")
            .map(|name| Environment { name: name.into(), has_override: false }),
        ..Options::default()
    };
    let input = Input { name: "compose.yaml".into(), text, directory: "/shop".into() };
    let stack = skep_manifest::read(&[input], &options, &Files).unwrap_or_else(|problems| panic!("{problems}"));
    Request::of(&stack, "test".into(), cluster.history().last())
}

fn perform(cluster: &mut Cluster, work: &Work) {
    let stack = cluster.stack;
    let history = cluster.history().revisions;
    let request = match work {
        Work::Apply { extras, image, prune } => {
            let text = format!("services:\n  web:\n    image: {image}\n    {}{DECLARATIONS}", extras.join("\n    "));
            Some(Request { how: How { force: false, prune: *prune }, ..read(cluster, text) })
        }
        Work::SetVariable(number) => {
            let mut stored = Stack { name: stack.into(), ..cluster.state().stack(stack).unwrap() };
            stored.variables.insert("STORED".into(), Confidential(format!("stored-of-{stack}.{number}")));
            cluster.put(&Stack::path(stack), stored.content());
            crate::values::amendment::of(&cluster.state(), stack).unwrap().request
        }
        Work::RollBack => {
            Revision::previous(&history).zip(history.last()).map(|(to, last)| Request::of_rollback(to, last))
        }
        Work::Remove => {
            let own = cluster.services().into_iter().filter(|service| service.spec.annotations.is_of(stack));
            own.for_each(|service| cluster.remove_service(&service.spec.annotations.name));
            cluster.settle();
            None
        }
    };
    if let Some(mut request) = request {
        crate::previews::shape(&mut request, &cluster.state()).unwrap();
        // A lost host or variable is this stack's own matter. A name that another stack has would be refused too.
        request.accepted_losses =
            cluster.decide(&request).answer.open_losses().iter().map(|loss| loss.name.clone()).collect();
        assert_eq!(cluster.run(request).refusals, [], "{stack}");
    }
}

/// All that a stack has, as text. The secrets' contents are those of the known values that they have.
fn belongings(cluster: &Cluster, stack: &str) -> String {
    let state = cluster.state();
    let services = cluster.services().into_iter().filter(|one| one.spec.annotations.is_of(stack));
    let mut text: String = services.map(|one| format!("{} {}\n", one.spec_version, one.spec.to_json())).collect();
    for secret in state.secrets().iter().filter(|one| one.spec.annotations.is_of(stack)) {
        let values = ["production", "staging", "preview"].map(|owner| format!("file-of-{owner}"));
        let contents = values.iter().flat_map(|value| [value.clone(), format!("IN_FILE={value}\n")]);
        text.extend(contents.filter(|content| state.has_secret_content(secret.id, content.as_bytes())));
    }
    text.extend(state.networks().iter().filter(|one| one.spec.annotations.is_of(stack)).map(|one| one.id.to_string()));
    text + &serde_json::to_string(&state.stack(stack).unwrap()).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn nothing_done_in_one_environment_changes_another_or_reads_its_variables(
        week in proptest::collection::vec((0..STACKS.len(), work()), 1..14),
    ) {
        let mut cluster = Cluster::new();
        let prepared = STACKS[2..].iter().map(|stack| ((*stack).to_owned(), Preview { is_prepared: true, ..Preview::default() }));
        cluster.put(&Previews::path("shop"), Previews { stacks: prepared.collect(), ..Previews::default() }.content());
        for (position, work) in week {
            cluster.stack = STACKS[position];
            let before = STACKS.map(|stack| belongings(&cluster, stack));
            perform(&mut cluster, &work);
            let own = belongings(&cluster, cluster.stack);
            for (other, before) in STACKS.iter().zip(before).filter(|(other, _)| **other != cluster.stack) {
                prop_assert_eq!(belongings(&cluster, other), before);
                prop_assert!(!own.contains(&format!("stored-of-{other}.")), "{}", own);
            }
            let files = ["production", "staging", "preview"][position.min(2)];
            prop_assert_eq!(own.matches("file-of-").count(), own.matches(&format!("file-of-{files}")).count(), "{}", own);
            let is_shared = ["\"shop-data\"", "\"shop-net\"", "\"shop-key", "\"shop.test"].iter().any(|name| own.contains(name));
            prop_assert!(position == 0 || !is_shared, "{}", own);
        }
    }
}

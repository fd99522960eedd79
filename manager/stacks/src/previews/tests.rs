use std::time::Duration;

use skep_proto::model::document::Stored;
use skep_proto::model::follow::{Commit, Deployment, Source};
use skep_proto::model::stack::previews::Obstacle;
use skep_proto::model::{ServiceMode, Timestamp};

use super::places::{expire, looked};
use super::*;
use crate::testing::Cluster;

fn project(max: u64) -> Previews {
    Previews { settings: Settings { branches: vec!["*".into()], max, ..Settings::default() }, ..Previews::default() }
}

/// `heads` are like `login@1 search@4`. Returns the previews that are not ending. The stack `shop-pr-old` is no preview.
fn look(previews: &mut Previews, heads: &str) -> Vec<String> {
    let heads = heads.split_whitespace().map(|head| head.split_once('@').unwrap());
    let heads = heads.map(|(branch, commit)| (branch.to_owned(), commit.to_owned())).collect();
    looked(previews, "shop", &heads, |stack| stack == "shop-pr-old", Timestamp(0));
    previews
        .stacks
        .iter()
        .filter(|(_, one)| !one.is_ending)
        .map(|(stack, _)| stack["shop-".len()..].to_owned())
        .collect()
}

#[test]
fn a_branch_waits_for_a_place_and_ends_its_preview_when_it_is_deleted() {
    let mut previews = project(2);
    assert_eq!(look(&mut previews, "a@1 b@1"), ["pr-a", "pr-b"]);
    assert_eq!(look(&mut previews, "a@2 b@1 c@1"), ["pr-a", "pr-b"]);
    assert_eq!(previews.waiting, [("c".to_owned(), Obstacle::Full)].into());
    assert_eq!(look(&mut previews, "b@1 c@1"), ["pr-b", "pr-c"]);
    assert_eq!(look(&mut previews, "a@2 c@1"), ["pr-c"]);
    assert_eq!(previews.waiting, [("a".to_owned(), Obstacle::Ending)].into());
}

#[test]
fn the_stale_branches_of_an_old_repository_begin_with_their_next_push() {
    let mut previews = project(2);
    assert_eq!(look(&mut previews, "a@1 b@1 c@1"), [""; 0]);
    assert_eq!(look(&mut previews, "a@1 b@1 c@2 d@1"), ["pr-c", "pr-d"]);
}

#[test]
fn an_expired_preview_returns_only_with_a_push() {
    let mut previews = project(2);
    look(&mut previews, "a@1");
    let week = Timestamp(0).after(Duration::from_secs(7 * 86_400));
    expire(&mut previews, Timestamp(week.0 - 1));
    assert_eq!(look(&mut previews, "a@1"), ["pr-a"]);
    expire(&mut previews, week);
    previews.stacks.retain(|_, one| !one.is_ending);
    assert_eq!(look(&mut previews, "a@1"), [""; 0]);
    assert_eq!(look(&mut previews, "a@2"), ["pr-a"]);
}

#[test]
fn no_branch_takes_the_stack_of_another_or_of_a_client() {
    let mut previews = project(20);
    places::take(&mut previews, "shop-pr-12", false, Timestamp(0)).unwrap();
    assert_eq!(places::take(&mut previews, "shop-pr-old", true, Timestamp(0)), Err(Obstacle::NameTaken));
    let long = "x".repeat(200);
    let names = look(&mut previews, &format!("Fix/a@1 fix-a@1 12@1 old@1 日本@1 {long}1@1 {long}2@1 a#b@1"));
    assert_eq!((names.len(), &previews.waiting), (8, &[("a#b".to_owned(), Obstacle::BranchName)].into()));
    assert!(names.contains(&"pr-fix-a".to_owned()) && !names.contains(&"pr-old".to_owned()), "{names:?}");
    assert!(names.iter().all(|name| is_stack_name(name) && name.len() <= 27 && !name.contains("--")), "{names:?}");
    assert_eq!(look(&mut previews, ""), ["pr-12"]);
}

#[test]
fn other_patterns_end_previews_and_another_source_is_not_copied_unasked() {
    let mut previews = project(5);
    look(&mut previews, "feature/a@1 b@1");
    let data = PreviewsChange { copies_data: Some(true), ..PreviewsChange::default() };
    assert!(data.apply(&mut previews.clone()).unwrap_err().contains("--from"));
    PreviewsChange { from: Some("shop-staging".into()), ..data }.apply(&mut previews).unwrap();
    let branches = Some(vec!["feature/*".into()]);
    let from = Some("shop".into());
    PreviewsChange { branches, from, ..PreviewsChange::default() }.apply(&mut previews).unwrap();
    let ending: Vec<_> = previews.stacks.iter().filter(|(_, one)| one.is_ending).map(|(stack, _)| stack).collect();
    assert_eq!((ending, previews.settings.copies_data), (vec![&"shop-pr-b".to_owned()], false));
}

#[test]
fn a_preview_follows_its_branch_without_the_rights_of_its_project() {
    let source = Source { url: "git.test:shop".into(), is_admin: true, interval: 60, ..Source::default() };
    let parent = Follow { source, hook_secret: Confidential("of production".into()), ..Follow::default() };
    let branch = "login".to_owned();
    let commit = "1".to_owned();
    let mut own = branches::following(None, &parent, "shop-pr-login", &branch, &commit);
    assert_eq!(
        own.source,
        Source {
            url: "git.test:shop".into(),
            branch: branch.clone(),
            environment: "pr-login".into(),
            ..Source::default()
        }
    );
    assert!(own.requests == 1 && own.hook_secret != parent.hook_secret);
    own.last = Some(Deployment { commit: Commit { id: commit.clone(), ..Commit::default() }, ..Deployment::default() });
    assert_eq!(branches::following(Some(own.clone()), &parent, "shop-pr-login", &branch, &commit), own);
}

const FILE: &str = "
services:
  web:
    image: shop
    ports: ['30080:80']
    x-route: [shop.test, {host: admin.shop.test, response-headers: {X-Robots-Tag: all, X-Own: kept}}]
    deploy: {replicas: 5, x-canary: true, resources: {reservations: {memory: 4g}}}
  db: {image: db, mem_limit: 8g, volumes: ['data:/data']}
  cache: {image: cache, mem_limit: 100m}
  mails: {image: shop, deploy: {mode: replicated-job, x-schedule: '@hourly'}}
volumes: {data: {labels: {skep.standby: '1'}}}
x-protect: true
";

fn with_preview(preview: Preview) -> Cluster {
    let mut cluster = Cluster { stack: "shop-pr-1", ..Cluster::new() };
    let users = Confidential("preview:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=".into());
    let settings = Settings { memory: 1000 << 20, ..Settings::default() };
    let previews =
        Previews { settings, users, stacks: [(cluster.stack.into(), preview)].into(), ..Previews::default() };
    cluster.put(&Previews::path("shop"), previews.content());
    cluster
}

#[test]
fn every_release_of_a_preview_is_small_closed_and_unprotected() {
    let mut cluster = with_preview(Preview { is_prepared: true, ..Preview::default() });
    let mut request = cluster.request(FILE);
    shape(&mut request, &cluster.state()).unwrap();
    assert_eq!(cluster.run(request).refusals, []);
    let specs: Vec<_> = cluster.services().iter().map(|service| service.spec.clone()).collect();
    let limits = specs.iter().map(|spec| spec.task.resources.limits.as_ref().unwrap().memory >> 20);
    assert_eq!(limits.into_iter().collect::<Vec<_>>(), [100, 300, 300, 300]);
    let [_, db, mails, web] = &specs[..] else { panic!("four services") };
    assert_eq!((web.mode, web.ports().count()), (ServiceMode::Replicated { replicas: 1 }, 0));
    assert!(web.routes().len() == 2 && web.routes().iter().all(|route| route.basic_auth.contains("preview-users")));
    let headers: String = web.route_labels().into_values().collect();
    assert!(
        headers.matches("noindex").count() == 2 && headers.contains("kept") && !headers.contains(": all"),
        "{headers}"
    );
    assert_eq!(mails.annotations.labels[skep_proto::labels::SUSPENDED_LABEL], "true");
    assert!(db.mounts().all(|mount| !mount.volume.as_ref().unwrap().labels.contains_key("skep.standby")));
    assert_eq!(cluster.state().stack(cluster.stack).unwrap().protection, None);

    let last = cluster.history().revisions.pop().unwrap();
    let mut again = crate::Request::of_rollback(&last, &last);
    shape(&mut again, &cluster.state()).unwrap();
    let answer = cluster.run(again);
    assert_eq!((answer.refusals, answer.plan.changes.len()), (vec![], 0), "{}", answer.text);
}

#[test]
fn a_preview_is_not_deployed_before_its_data_is_there_or_while_it_ends() {
    for preview in [Preview::default(), Preview { is_prepared: true, is_ending: true, ..Preview::default() }] {
        let cluster = with_preview(preview);
        assert!(shape(&mut cluster.request(FILE), &cluster.state()).is_err());
    }
}

#[test]
fn an_ordinary_stack_with_the_name_of_a_preview_stays_as_it_is() {
    let cluster = Cluster { stack: "shop-pr-2", ..with_preview(Preview::default()) };
    let mut request = cluster.request(FILE);
    shape(&mut request, &cluster.state()).unwrap();
    assert_eq!(request.wanted, cluster.request(FILE).wanted);
    let limit = crate::StackLimit::of_token(["shop-pr-*".to_owned()]).with_previews(&cluster.state());
    assert_eq!(
        ["shop-pr-1", "shop-pr-2", "shop", "shop-staging"].map(|stack| limit.has(stack)),
        [true, false, false, false]
    );
    assert_eq!(["shop-pr-3", "shop", "shop2-pr-3"].map(|stack| limit.has_preview(stack)), [true, false, false]);
}

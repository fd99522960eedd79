use std::time::Duration;

use proptest::prelude::*;
use skep_proto::digest::Digest;
use skep_proto::model::Timestamp;
use skep_proto::model::follow::{ApplyFlags, Cause, Commit, Phase};

use super::deployment::{PATIENCE, ended, held, looked, pause, reported};
use super::hook::Verifier;
use super::source::{changed, source};
use super::*;
use crate::testing::Cluster;

fn read(url: &str) -> Result<Source, String> {
    source(FollowRequest { url: url.into(), ..FollowRequest::default() })
}

#[test]
fn no_password_stays_in_the_address() {
    for (url, expected) in [
        ("https://ci:p%40ss@git.example/a/b.git", ["https://git.example/a/b.git", "ci", "p@ss"]),
        ("https://ghp_token@git.example/a/b", ["https://git.example/a/b", "", "ghp_token"]),
        ("git@git.example:a/b.git", ["git.example:a/b.git", "git", ""]),
        ("ssh://deploy@git.example:2222/a/b.git", ["ssh://git.example:2222/a/b.git", "deploy", ""]),
    ] {
        let source = read(url).unwrap();
        assert_eq!([&source.url, &source.user, &source.password.0], expected);
    }
}

#[test]
fn addresses_and_files_of_the_manager_are_refused() {
    let refused =
        ["/srv/repo", "file:///srv/repo", "ext::sh -c id", "../a", "http://a:b@git.example/a", "ssh://-oX@a/b"];
    for url in refused.into_iter().chain(["https://git.example/a#main", "ssh://a%20-oX@git.example/a"]) {
        assert!(read(url).is_err(), "{url}");
    }
    let with = |file: &str, branch: &str| {
        let url = "https://git.example/a".into();
        let files = vec![file.into()];
        source(FollowRequest { url, files, branch: branch.into(), ..FollowRequest::default() }).is_ok()
    };
    assert_eq!([with("./deploy/a.yml", "release/1"), with("/etc/a", ""), with("a/../../b", "")], [true, false, false]);
    assert_eq!([with("a", "x&subdir=y"), with("a", "a..b"), with("-", "")], [false; 3]);
}

fn is_signed(secret: &str, body: &str, headers: &[(&str, &str)]) -> bool {
    let header = |asked: &str| headers.iter().find(|(name, _)| *name == asked).map(|(_, value)| *value);
    let mut verifier = Verifier::new(secret.into(), header);
    body.as_bytes().chunks(5).for_each(|part| verifier.update(part));
    verifier.accepts()
}

/// The test vector of the libraries of Standard Webhooks.
#[test]
fn a_hook_may_be_signed_with_the_signing_token() {
    let secret = "31f290f6bf06298aab4f08d43c3f082cf648a362da2da4b0";
    assert_eq!(hook::signing_token(secret).strip_prefix("whsec_"), Some("MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"));
    let headers = [
        ("webhook-id", "msg_p5jXN8AQM9LWM0D4loKWxJek"),
        ("webhook-timestamp", "1614265330"),
        ("webhook-signature", "v1,AAAA v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="),
    ];
    assert_eq!([r#"{"test": 2432232314}"#, "{}"].map(|body| is_signed(secret, body, &headers)), [true, false]);
}

/// The example of GitHub's "Validating webhook deliveries".
#[test]
fn a_hook_needs_the_signature_of_its_body_or_the_secret() {
    let signature = "757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17";
    let secret = "It's a Secret to Everybody";
    let accepts = |body: &str, name: &str, value: &str| is_signed(secret, body, &[(name, value)]);
    let form = [("content-type", "application/x-www-form-urlencoded"), ("x-gitea-signature", signature)];
    assert_eq!(
        ["payload=Hello%2C+World%21", "payload=Hello"].map(|body| is_signed(secret, body, &form)),
        [true, false]
    );
    assert!(accepts("Hello, World!", "x-hub-signature-256", &format!("sha256={signature}")));
    assert!(accepts("Hello, World!", "x-gitea-signature", signature));
    assert!(accepts("", "x-gitlab-token", "It's a Secret to Everybody"));
    for (body, name, value) in
        [("Hello", "x-gitea-signature", signature), ("", "x-gitlab-token", ""), ("", "x-hub-signature", "")]
    {
        assert!(!accepts(body, name, value), "{name}");
    }
}

/// The first test vector of RFC 8032, section 7.1.
#[test]
fn the_deploy_key_follows_from_its_seed() {
    let seed = "9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60";
    let follow = Follow { deploy_key: Confidential(seed.into()), ..Follow::default() };
    let key = "AAAAC3NzaC1lZDI1NTE5AAAAINdamAGCsQq31Uv+08lkBzoO4XLz2qYjJa8CGmj3B1Ea";
    assert_eq!(deploy_key::public(&follow, "shop").unwrap(), format!("ssh-ed25519 {key} skep-shop"));
}

#[test]
fn options_that_are_not_given_stay_but_credentials_only_for_their_host() {
    use FollowOption::*;
    let old = Source { branch: "live".into(), is_admin: true, ..read("https://ci:pw@git.example/a").unwrap() };
    let with = |url: &str| {
        let keep = [Branch, Admin, Password].into_iter().chain(url.is_empty().then_some(Url)).collect();
        changed(Some(&old), &FollowRequest { url: url.into(), interval: 9, keep, ..FollowRequest::default() }).unwrap()
    };
    for url in ["", "https://git.example/a", "https://ci@git.example/a"] {
        assert_eq!(with(url), Source { interval: 9, ..old.clone() }, "{url}");
    }
    for url in ["https://other.example/a", "http://git.example/a"] {
        assert_eq!(with(url), Source { branch: "live".into(), interval: 9, ..read(url).unwrap() });
    }
}

/// A stack's document under a leader.
struct Leader {
    follow: Follow,
    now: Timestamp,
}

impl Leader {
    fn new() -> Self {
        let follow = with_source(None, &read("git@git.example:a").unwrap(), &FollowRequest::default());
        Self { follow, now: Timestamp(1) }
    }

    /// Whether a deployment begins.
    fn look(&mut self, head: &str) -> bool {
        let before = self.follow.clone();
        let head = Head { commit: head.into(), known_hosts: "first key".into() };
        self.follow = looked(before.clone(), &before, Ok(head), self.now);
        self.follow.current != before.current
    }

    fn report(&mut self, report: Report) {
        self.follow = reported(self.follow.clone(), report);
    }

    fn accept(&mut self, result: &str) {
        self.report(Report::Result(Digest::of(result.as_bytes())));
        self.report(Report::Accepted { apply: Some(1), revision: 1 });
    }

    fn end(&mut self, cause: Option<Cause>) {
        self.follow = ended(self.follow.clone(), cause.map(|cause| Failure::new(cause, "planted")), self.now);
    }
}

#[test]
fn each_commit_is_deployed_once_and_again_on_request() {
    let mut leader = Leader::new();
    for (head, cause) in [("a", None), ("bad", Some(Cause::Release)), ("a", None)] {
        assert!(leader.look(head) && !leader.look(head));
        leader.end(cause);
        assert!(!leader.look(head) && pause(&leader.follow, leader.now).is_none());
    }
    let old = leader.follow.clone();
    let again = |url| with_source(Some(old.clone()), &read(url).unwrap(), &FollowRequest::default());
    leader.follow = again("git@git.example:a");
    let Follow { deploy_key, hook_secret, known_hosts, .. } = &leader.follow;
    assert_eq!((deploy_key, hook_secret, &**known_hosts), (&old.deploy_key, &old.hook_secret, "first key"));
    assert!(leader.look("a"));
    assert_eq!(again("git@other.example:a").known_hosts, "");
}

#[test]
fn an_unreadable_repository_is_tried_every_minute_and_a_push_during_a_look_is_not_lost() {
    let Leader { follow, now } = Leader::new();
    let next = |requests| pause(&looked(Follow { requests, ..follow.clone() }, &follow, Err("down".into()), now), now);
    assert_eq!([next(1), next(2)], [Some(Duration::from_secs(60)), Some(Duration::ZERO)]);
}

#[test]
fn a_revert_overtakes_a_release_and_is_not_taken_for_a_rolled_back_one() {
    let mut leader = Leader::new();
    leader.follow.source.interval = 60;
    leader.look("a");
    leader.accept("good");
    leader.end(None);
    leader.look("b");
    leader.accept("bad");
    assert_eq!(pause(&leader.follow, leader.now), Some(MIN_INTERVAL));
    assert!(leader.look("revert"));
    assert_eq!(held(&leader.follow, true), None);
}

#[test]
fn the_result_of_a_replaced_or_failed_release_is_held_until_a_retry() {
    for cause in [None, Some(Cause::Release)] {
        let mut leader = Leader::new();
        let result = Some(Digest::of(b"one"));
        leader.look("a");
        leader.accept("one");
        leader.end(cause.clone());
        for commit in ["b", "c"] {
            leader.look(commit);
            assert_eq!([held(&leader.follow, true), held(&leader.follow, false)], [result, cause.as_ref().and(result)]);
            leader.report(Report::Phase(Phase::Held));
            leader.end(None);
            assert_eq!(leader.follow.last.as_ref().unwrap().cause, cause);
        }
        leader.follow.retry = Some(Retry::default());
        assert!(leader.look("c") && held(&leader.follow, true).is_none());
    }
}

#[test]
fn a_missing_image_is_waited_for_but_not_forever() {
    let mut leader = Leader::new();
    let start = leader.now;
    while leader.look("a") {
        leader.end(Some(Cause::Images { services: Vec::new() }));
        assert!(!leader.look("a") && leader.now.since(start) < 2 * PATIENCE);
        leader.now = leader.now.after(pause(&leader.follow, leader.now).unwrap_or_default());
    }
    assert!(leader.now.since(start) >= PATIENCE);
}

#[test]
fn consent_holds_for_the_commit_that_the_user_saw() {
    let has_consent = |head: &str, fetched: &str| {
        let mut leader = Leader::new();
        let flags = ApplyFlags { force: true, ..ApplyFlags::default() };
        leader.follow.retry = Some(Retry { commit: "a".into(), flags });
        leader.look(head);
        leader.report(Report::Fetched(Commit { id: fetched.into(), ..Commit::default() }));
        let flags = leader.follow.current.clone().unwrap().flags;
        assert!(leader.look("next") && leader.follow.current.unwrap().flags.is_none());
        flags.unwrap().force
    };
    assert_eq!([has_consent("a", "a"), has_consent("b", "b"), has_consent("a", "b")], [true, false, false]);
}

#[test]
fn a_viewer_reads_the_cause_and_nothing_of_the_files() {
    let mut leader = Leader::new();
    leader.look("a");
    leader.report(Report::Plan("planted".into()));
    leader.report(Report::Warnings(vec!["planted".into()]));
    leader.end(Some(Cause::Rights { rights: ["label:a=planted".parse().unwrap()].into() }));
    let whole = serde_json::json!(shown(&Cluster::new().state(), "shop", &leader.follow));
    let visible = skep_docker_json::visible::show("Following", whole).to_string();
    assert!(!visible.contains("planted"), "{visible}");
    let last = serde_json::from_str::<Following>(&visible).unwrap().last.unwrap();
    assert!(last.failure.is_some() && matches!(last.cause, Some(Cause::Rights { .. })));
}

proptest! {
    #[test]
    fn any_address_is_refused_or_can_be_used(url in "(https://|ssh://|git@)[a-z@:/%.\\[\\]0-9 -]{0,24}") {
        if let Ok(source) = read(&url) {
            prop_assert!(address(&source).is_ok());
        }
    }
}

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use futures_util::FutureExt;
use proptest::prelude::*;
use skep_proto::model::follow::Commit;
use skep_proto::model::{Clock, Timestamp};
use tokio::sync::Semaphore;

use super::hook::Verifier;
use super::runner::{check, merged, pause};
use super::*;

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
        let (url, files) = ("https://git.example/a".into(), vec![file.into()]);
        source(FollowRequest { url, files, branch: branch.into(), ..FollowRequest::default() }).is_ok()
    };
    assert_eq!([with("./deploy/a.yml", "release/1"), with("/etc/a", ""), with("a/../../b", "")], [true, false, false]);
    assert_eq!([with("a", "x&subdir=y"), with("a", "a..b"), with("-", "")], [false; 3]);
}

/// The example of GitHub's "Validating webhook deliveries".
#[test]
fn a_hook_needs_the_signature_of_its_body_or_the_secret() {
    let signature = "757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17";
    let accepts = |body: &str, name: &str, value: &str| {
        let mut verifier = Verifier::new("It's a Secret to Everybody".into());
        body.as_bytes().chunks(5).for_each(|part| verifier.update(part));
        verifier.accepts(|asked| (asked == name).then_some(value))
    };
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

/// A branch whose commits fail if their id begins with `bad`.
#[derive(Default)]
struct Branch {
    head: Mutex<Option<&'static str>>,
    deployed: Mutex<Vec<String>>,
}

#[async_trait]
impl Deployer for Branch {
    async fn head(&self, _: &Follow) -> Result<Head, String> {
        let commit = self.head.lock().unwrap().ok_or("no route to host")?.to_owned();
        Ok(Head { commit, known_hosts: "first key".into() })
    }

    async fn deploy(&self, _: &str, _: &Follow, head: &str) -> Result<(Commit, Option<String>), String> {
        self.deployed.lock().unwrap().push(head.into());
        Ok((Commit { id: head.into(), ..Commit::default() }, head.starts_with("bad").then(|| "it crashes".into())))
    }
}

#[test]
fn each_commit_is_deployed_once_whatever_its_result() {
    let (branch, clock): (_, Clock) = (Branch::default(), Arc::new(|| Timestamp(1)));
    let source = read("git@git.example:a").unwrap();
    let mut follow = with_source(None, &source, "");
    let look = |follow: Follow, head| {
        *branch.head.lock().unwrap() = head;
        check(&branch, &Semaphore::new(1), "shop", follow, &clock).now_or_never().unwrap()
    };
    for head in [Some("a"), Some("a"), Some("bad"), None, Some("bad"), Some("a")] {
        follow = look(follow, head);
        // Without an interval only a repository that was out of reach is looked at again.
        assert_eq!((follow.unreachable.is_some(), pause(&follow).is_some()), (head.is_none(), head.is_none()));
    }
    assert_eq!(*branch.deployed.lock().unwrap(), ["a", "bad", "a"]);

    let again = with_source(Some(follow.clone()), &source, "");
    assert_eq!(
        (&again.deploy_key, &again.hook_secret, &*again.known_hosts),
        (&follow.deploy_key, &follow.hook_secret, "first key")
    );
    look(again, Some("a"));
    assert_eq!(branch.deployed.lock().unwrap().len(), 4, "following again deploys again");
    assert_eq!(with_source(Some(follow), &read("git@other.example:a").unwrap(), "").known_hosts, "");
}

#[test]
fn a_push_during_a_deployment_is_not_lost() {
    let looked = Follow { requests: 1, served: 1, ..Follow::default() };
    assert!(shown("shop", &merged(Follow { requests: 2, ..Follow::default() }, &looked)).is_pending);
}

proptest! {
    #[test]
    fn any_address_is_refused_or_can_be_used(url in "(https://|ssh://|git@)[a-z@:/%.\\[\\]0-9 -]{0,24}") {
        if let Ok(source) = read(&url) {
            prop_assert!(address(&source).is_ok());
        }
    }
}

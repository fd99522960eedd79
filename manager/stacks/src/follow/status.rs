//! The status that a commit gets in its repository, and the request that sets it. Pure.
//!
//! The requests follow "Commit statuses" of GitHub's REST API, "Set the pipeline status of a commit" of GitLab's Commits
//! API, and `repoCreateStatus` of Gitea's API, which Forgejo has too.

use serde_json::{Value, json};
use skep_core::view::View;
use skep_proto::git::GitScheme;
use skep_proto::model::follow::{CommitState, CommitStatus, Follow, Forge, Phase};
use skep_proto::model::route::Tls;
use skep_proto::percent;

use super::{AddressError, address};

/// GitHub refuses longer descriptions.
const MAX_DESCRIPTION: usize = 140;

/// A `POST` with the source's token.
#[derive(Debug, PartialEq, Eq)]
pub struct StatusRequest {
    pub url: String,
    pub body: Value,
}

/// The status that the repository does not have yet.
pub(super) fn unreported(follow: &Follow) -> Option<CommitStatus> {
    follow.source.forge?;
    let newest = follow.current.as_ref().or(follow.last.as_ref()).filter(|one| !one.commit.id.is_empty())?;
    let state = if follow.current.is_some() || newest.retry_at.is_some() {
        CommitState::Pending
    } else if newest.failure.is_some() || newest.phase == Phase::Held {
        CommitState::Failure
    } else {
        CommitState::Success
    };
    let status = CommitStatus { commit: newest.commit.id.clone(), state };
    (follow.reported.as_ref() != Some(&status)).then_some(status)
}

/// The shortest address at which the stack serves.
pub(crate) fn site(state: &View, stack: &str) -> Option<String> {
    let services = state.services();
    let own = services.iter().filter(|service| service.spec.annotations.is_of(stack));
    let routes = own.flat_map(|service| service.spec.forwarded_routes());
    let urls = routes.filter(|route| !route.host.is_empty() && !route.host.starts_with('*')).map(|route| {
        let scheme = if route.tls == Tls::None { "http" } else { "https" };
        format!("{scheme}://{}{}", route.host, route.path)
    });
    urls.min_by_key(String::len)
}

/// A repository may be public, so the description has only what a viewer may read.
pub(super) fn request(
    follow: &Follow,
    forge: Forge,
    stack: &str,
    status: &CommitStatus,
    site: Option<&str>,
) -> Result<StatusRequest, AddressError> {
    let address = address(&follow.source)?;
    let host = if address.host.contains(':') { format!("[{}]", address.host) } else { address.host.clone() };
    let server = match (address.scheme, address.port) {
        (GitScheme::Https, Some(port)) => format!("https://{host}:{port}"),
        _ => format!("https://{host}"),
    };
    let repository = address.path.trim_matches('/').trim_suffix(".git");
    let repositories = match forge {
        Forge::GitHub if host == "github.com" => format!("https://api.github.com/repos/{repository}"),
        Forge::GitHub => format!("{server}/api/v3/repos/{repository}"),
        Forge::GitLab => format!("{server}/api/v4/projects/{}", percent::encode(repository)),
        Forge::Gitea => {
            // The server may have a path of its own before `OWNER/NAME`.
            let start = repository.rmatch_indices('/').nth(1).map_or(0, |(at, _)| at + 1);
            format!("{server}/{}api/v1/repos/{}", &repository[..start], &repository[start..])
        }
    };
    let state = match (status.state, forge) {
        (CommitState::Pending, Forge::GitLab) => "running",
        (CommitState::Pending, Forge::GitHub | Forge::Gitea) => "pending",
        (CommitState::Success, _) => "success",
        (CommitState::Failure, Forge::GitLab) => "failed",
        (CommitState::Failure, Forge::GitHub | Forge::Gitea) => "failure",
    };
    let description = match (status.state, follow.last.as_ref().and_then(|last| last.cause.as_ref())) {
        (CommitState::Pending, _) => format!("Deploying to {stack}"),
        (CommitState::Success, _) => format!("Deployed to {stack}"),
        (CommitState::Failure, Some(cause)) => format!("Not deployed: {cause}"),
        (CommitState::Failure, None) => format!("Not deployed to {stack}"),
    };
    let description: String = description.chars().take(MAX_DESCRIPTION).collect();
    let mut body = json!({"state": state, "context": format!("skep/{stack}"), "description": description});
    if let (CommitState::Success, Some(site)) = (status.state, site) {
        body["target_url"] = site.into();
    }
    Ok(StatusRequest { url: format!("{repositories}/statuses/{}", status.commit), body })
}

#[cfg(test)]
mod tests {
    use skep_proto::model::follow::{Commit, Deployment, Source};

    use super::*;

    fn following(url: &str, forge: Forge) -> Follow {
        let source = Source { url: url.into(), forge: Some(forge), ..Source::default() };
        let deployment =
            Deployment { commit: Commit { id: "abc".into(), ..Commit::default() }, ..Deployment::default() };
        Follow { source, current: Some(deployment), ..Follow::default() }
    }

    #[test]
    fn each_forge_is_asked_at_its_own_address() {
        for (url, forge, expected) in [
            ("https://github.com/team/shop.git", Forge::GitHub, "https://api.github.com/repos/team/shop"),
            ("ssh://git.example:2222/team/shop", Forge::GitHub, "https://git.example/api/v3/repos/team/shop"),
            ("https://gitlab.com/a/b/shop.git", Forge::GitLab, "https://gitlab.com/api/v4/projects/a%2Fb%2Fshop"),
            ("https://git.example:3000/team/shop", Forge::Gitea, "https://git.example:3000/api/v1/repos/team/shop"),
            ("https://example.com/git/team/shop", Forge::Gitea, "https://example.com/git/api/v1/repos/team/shop"),
        ] {
            let follow = following(url, forge);
            let made = request(&follow, forge, "shop", &unreported(&follow).unwrap(), None).unwrap();
            assert_eq!(made.url, format!("{expected}/statuses/abc"));
        }
    }

    #[test]
    fn each_state_of_a_commit_is_reported_once() {
        let mut follow = following("https://github.com/team/shop", Forge::GitHub);
        follow.reported = unreported(&follow);
        assert_eq!(follow.reported.as_ref().unwrap().state, CommitState::Pending);
        assert_eq!(unreported(&follow), None);
        follow.last = follow.current.take();
        let done = unreported(&follow).unwrap();
        let made = request(&follow, Forge::GitHub, "shop", &done, Some("https://shop.test")).unwrap();
        assert_eq!((&made.body["state"], &made.body["target_url"]), (&json!("success"), &json!("https://shop.test")));
        follow.source.forge = None;
        assert_eq!(unreported(&follow), None);
    }
}

//! The previews of branches. Each is a stack that follows its branch, but looks at it only when the project's look has
//! found a push. So twenty previews cost the git server one request for each interval.

use skep_control::ControlPlane;
use skep_core::view::View;
use skep_operations::documents;
use skep_proto::model::document::Kind;
use skep_proto::model::follow::{Follow, NAME, Source};
use skep_proto::model::repository::Confidential;
use skep_proto::model::stack::previews::environment_of;
use skep_proto::text::clip;

use super::places::{self, Heads};
use crate::StackError;
use crate::follow::Deployer;

/// Their names and commits must fit into the project's document.
const MAX_BRANCHES: usize = 2000;

/// Follows a successful look at the project's own branch.
pub async fn look(
    control: &dyn ControlPlane,
    deployer: &dyn Deployer,
    project: &str,
    follow: &Follow,
) -> Result<(), StackError> {
    let settings = control.current_state().await?.previews(project)?.settings;
    if settings.branches.is_empty() {
        return Ok(());
    }
    let listed = deployer.other_branches(follow).await;
    let state = control.current_state().await?;
    let followed = followed_branches(&state, project, &follow.source);
    let heads = listed.map_err(|error| error.to_string()).and_then(|mut heads| {
        heads.retain(|branch, _| settings.matches(branch) && !followed.contains(branch));
        if heads.len() > MAX_BRANCHES {
            return Err(format!("more than {MAX_BRANCHES} branches match: narrow `skep preview set --branches`"));
        }
        Ok(heads)
    });
    let previews = super::change(control, project, |previews| {
        match &heads {
            // The change has asked for another look.
            _ if previews.settings != settings => {}
            Ok(heads) => places::looked(previews, project, heads, |stack| super::is_taken(&state, stack), state.now()),
            Err(why) => previews.problem = Some(clip(why).to_owned()),
        }
        Ok(())
    })
    .await?;
    let heads: Heads = heads.unwrap_or_default();
    for (stack, preview) in previews.stacks.iter().filter(|(_, preview)| !preview.is_ending) {
        if let Some((branch, commit)) = preview.branch.as_ref().and_then(|branch| heads.get_key_value(branch)) {
            documents::change(control, (stack, NAME), |stored| Ok(following(stored, follow, stack, branch, commit)))
                .await?;
        }
    }
    Ok(())
}

/// The branches of the repository that other environments follow, such as that of staging.
fn followed_branches(state: &View, project: &str, source: &Source) -> Vec<String> {
    let previews = super::stacks(state, project);
    let documents = state.documents(&Kind::Follow.prefix());
    let is_environment = |stack: &str| stack.starts_with(project) && !previews.contains(stack);
    // A document that cannot be read is a finding.
    let others =
        documents.iter().filter(|one| is_environment(one.namespace())).filter_map(|one| one.read::<Follow>().ok());
    others.filter(|other| other.source.url == source.url).map(|other| other.source.branch).collect()
}

/// A preview has the project's access to the repository, but none of its rights.
pub(super) fn following(stored: Option<Follow>, project: &Follow, stack: &str, branch: &str, commit: &str) -> Follow {
    let own = stored.unwrap_or_else(|| {
        let hook_secret = Confidential(hex::encode(rand::random::<[u8; 32]>()));
        Follow { hook_secret, ..Follow::default() }
    });
    let environment = environment_of(stack).unwrap_or_default().to_owned();
    let is_known = own.current.as_ref().or(own.last.as_ref()).is_some_and(|newest| newest.commit.id == commit);
    Follow {
        source: Source {
            branch: branch.to_owned(),
            interval: 0,
            is_admin: false,
            environment,
            ..project.source.clone()
        },
        deploy_key: project.deploy_key.clone(),
        known_hosts: project.known_hosts.clone(),
        requests: own.requests + u64::from(!is_known),
        ..own
    }
}

//! Asks nodes, registries and backup targets for the facts from which the core decides the storage of a Compose file
//! (`manager/core/src/apply/storage`).

pub mod backups;
mod node_paths;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use skep_control::ControlPlane;
use skep_core::apply::{Facts, History, Remarks, Resolved};
use skep_core::view::View;
use skep_io::thread::Workers;
use skep_operations::Surveys;
use skep_proto::model::stack::plan::{Loss, LossKind, Prune};
use skep_proto::model::stack::wanted::checkout::FileIdentity;
use skep_proto::model::survey::SurveyQuery;
use skep_proto::model::{NodeId, NodeState};
use skep_proto::path::overlap;

use crate::revisions::Unpacked;
use crate::stacks::internal;
use crate::{Request, StackError, StackLimit};

/// Images that are looked up at a time.
const PARALLEL: usize = 8;

/// Resolves the storage of requests on one version of the state.
pub struct Resolver<'a> {
    pub state: Arc<View>,
    /// `None` where there is no engine.
    pub surveys: Option<&'a dyn Surveys>,
    /// The node that has received the request.
    pub node: Option<NodeId>,
    pub limit: Option<&'a StackLimit>,
    pub workers: Workers,
}

impl Resolver<'_> {
    /// Rewrites the wanted services.
    pub async fn run(&self, mut request: Request, revisions: &Arc<Unpacked>) -> Result<(Request, Remarks), StackError> {
        self.find_checkout(&mut request).await;
        let request = Arc::new(request);
        let mut facts = Facts::default();
        let history = self.history(&request, revisions).await?;
        let mut result = self.resolve(&request, &history, &facts).await?;
        self.restrict(&request, &mut result)?;
        let mut asked = SurveyQuery::default();
        // The containers that the first survey finds may have further paths.
        while let Some(nodes) = self.surveys
            && result.query != asked
            && (asked == SurveyQuery::default() || !result.query.paths.is_subset(&asked.paths))
        {
            asked = SurveyQuery { paths: &asked.paths | &result.query.paths, ..result.query };
            let ready = self.state.nodes().into_iter().filter(|node| node.state == NodeState::Ready);
            facts.surveys = nodes.survey(ready.map(|node| node.id).collect(), &asked).await;
            result = self.resolve(&request, &history, &facts).await?;
            self.restrict(&request, &mut result)?;
        }
        if request.wanted.checkout.is_some() {
            let state = Arc::clone(&self.state);
            let planned = with_specs(&request, &result);
            let past = Arc::clone(&history);
            let images = self
                .workers
                .run(move || skep_core::apply::new_images(&planned.proposal(), &past, &state))
                .await
                .map_err(internal)?;
            facts.replaced = self.image_volumes(&request, images).await;
            if !facts.replaced.is_empty() {
                result = self.resolve(&request, &history, &facts).await?;
            }
            if !result.present_images.is_empty() {
                facts.present = self.image_volumes(&request, result.present_images).await;
                result = self.resolve(&request, &history, &facts).await?;
            }
        }
        let mut request = Arc::unwrap_or_clone(request);
        request.wanted.services.extend(result.services);
        let Resolved { notes, refusals, warnings, takeover, empty_starts, second_writers, node_paths, .. } = result;
        let mut remarks = Remarks { notes, refusals, warnings, takeover, ..Remarks::default() };
        if let Some(surveys) = self.surveys {
            remarks.losses = node_paths::compare(node_paths, &mut request.wanted, &history, surveys, &self.state).await;
        }
        for start in empty_starts {
            start.add_to(&mut remarks);
        }
        remarks.losses.extend(second_writers);
        if self.limit.is_some() {
            remarks.refusals.extend(remarks.takeover.refusals(&request.wanted.name));
        }
        let unread = facts.replaced.iter().filter(|(_, volumes)| volumes.is_none());
        let unread: Vec<_> = unread.map(|(service, _)| service.clone()).collect();
        if !remarks.takeover.0.is_empty() {
            let is_built =
                |name: &&String| request.wanted.services[*name].task.images().any(|image| request.is_unbuilt(image));
            for name in unread.iter().filter(|name| !is_built(name)) {
                let text = format!(
                    "the image of {name} cannot be found, so it may not start, or start without its data, once Compose's \
                     containers are stopped: build or pull it, or add --with-registry-auth"
                );
                remarks.losses.push(Loss::new(LossKind::Data, name, name, text));
            }
        }
        if self.surveys.is_some() && !unread.is_empty() && !request.dry_run {
            remarks.warnings.push(format!(
                "the image of {} cannot be found: check its name and tag, or add --with-registry-auth; if it runs \
                 anyway, a new VOLUME that the file does not name starts empty with each task",
                skep_proto::text::listed(&unread, "and")
            ));
        }
        Ok((request, remarks))
    }

    /// Checks the limit of a token. It learns nothing about paths that it may not mount, or about others' containers.
    fn restrict(&self, request: &Request, result: &mut Resolved) -> Result<(), StackError> {
        let Some(limit) = self.limit else { return Ok(()) };
        limit.check_request(&with_specs(request, result), &self.state)?;
        let mounts = result.services.values().flat_map(|spec| spec.mounts());
        let allowed: Vec<_> =
            mounts.filter_map(|mount| mount.host_path()).map(skep_proto::path::clean_absolute).collect();
        result.query.paths.retain(|path| allowed.iter().any(|own| overlap(own, path)));
        result.query.written.clear();
        Ok(())
    }

    /// Apart from [`Self::run`], which is repeated while files are sent: targets may be slow.
    pub async fn find_backups(&self, request: &Request, remarks: &mut Remarks, control: &dyn ControlPlane) {
        let mut new = backups::new_volumes(&request.wanted, &self.state);
        new.retain(|name, _| self.limit.is_none() || name.starts_with(&format!("{}_", request.wanted.name)));
        for start in backups::find(new, control).await {
            // `stack deploy` has Docker's flags, and so none with which to consent.
            if request.wanted.checkout.is_none() && request.how.prune != Prune::Owned {
                remarks.warnings.push(start.text());
            } else {
                start.add_to(remarks);
            }
        }
    }

    /// Without a checkout no storage is decided, and the history is not needed.
    async fn history(&self, request: &Request, revisions: &Arc<Unpacked>) -> Result<Arc<History>, StackError> {
        if request.wanted.checkout.is_none() {
            return Ok(Arc::default());
        }
        let state = Arc::clone(&self.state);
        let stack = request.wanted.name.clone();
        let revisions = Arc::clone(revisions);
        Ok(Arc::new(self.workers.run(move || revisions.history(&state, &stack)).await.map_err(internal)??))
    }

    async fn resolve(
        &self,
        request: &Arc<Request>,
        history: &Arc<History>,
        facts: &Facts,
    ) -> Result<Resolved, StackError> {
        let request = Arc::clone(request);
        let state = Arc::clone(&self.state);
        let facts = facts.clone();
        let history = Arc::clone(history);
        let work = move || skep_core::apply::resolve_storage(&request.proposal(), &history, &facts, &state);
        Ok(self.workers.run(work).await.map_err(internal)?)
    }

    /// Sets the checkout's node if this one sees the client's directory.
    async fn find_checkout(&self, request: &mut Request) {
        let (Some(nodes), Some(checkout), None) = (self.surveys, &mut request.wanted.checkout, self.limit) else {
            return;
        };
        let (Some(identity), Some(node)) = (&checkout.identity, self.node) else { return };
        let query = SurveyQuery { paths: [checkout.directory.clone()].into(), ..SurveyQuery::default() };
        let surveys = nodes.survey(vec![node], &query).await;
        let found = surveys.get(&node).and_then(|survey| survey.paths.get(&checkout.directory));
        let is_same = found.is_some_and(|found| FileIdentity { device: found.device, inode: found.inode } == *identity);
        checkout.node = is_same.then_some(node);
    }

    /// `images` are by service, and so is the result.
    async fn image_volumes(
        &self,
        request: &Request,
        images: BTreeMap<String, String>,
    ) -> BTreeMap<String, Option<Vec<String>>> {
        let mut found = BTreeMap::new();
        if let Some(nodes) = self.surveys {
            let search = |(image, service): (String, String)| {
                let auth = crate::credentials::for_image(request, &service, &image, &self.state);
                async move { nodes.image_volumes(&image, auth).await.map(|volumes| (image, volumes)) }
            };
            let mut distinct: BTreeMap<_, _> =
                images.clone().into_iter().map(|(service, image)| (image, service)).collect();
            distinct.retain(|image, _| !request.is_unbuilt(image));
            let answers: Vec<_> = stream::iter(distinct).map(search).buffer_unordered(PARALLEL).collect().await;
            found.extend(answers.into_iter().flatten());
        }
        images.into_iter().map(|(service, image)| (service, found.get(&image).cloned())).collect()
    }
}

fn with_specs(request: &Request, result: &Resolved) -> Request {
    let mut request = request.clone();
    request.wanted.services.extend(result.services.clone());
    request
}

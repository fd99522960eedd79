//! The first stage of an apply: what needs neither a node nor a plan. Pure.

use std::collections::BTreeMap;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;

use skep_core::view::View;
use skep_manifest::reader::is_stack_name;
use skep_proto::model::kube::namespace::dns_label;
use skep_proto::model::stack::plan::Refusal;
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::stack::wanted::checkout::Checkout;
use skep_proto::text::listed;

use crate::pins::OpenImages;
use crate::pulls::{self, Due};
use crate::revisions::Unpacked;
use crate::values::current::{self, ValueRemarks};
use crate::{Answer, Request, StackError, StackLimit, Stacks, previews, sealed};

/// Services in one apply: their names must fit into its release.
const MAX_SERVICES: usize = 10_000;

pub(super) struct Admitted {
    /// Well formed, with the shape of a preview if it is for one, with its secrets opened, and with today's values.
    pub request: Request,
    pub revisions: Arc<Unpacked>,
    /// The images that may be pinned to a digest.
    pub open_images: OpenImages,
    /// The images whose tags a registry is asked about.
    pub due_pulls: Vec<Due>,
    pub values: ValueRemarks,
}

impl Stacks {
    /// Breaks with the refusals of secrets that cannot be opened, or of a folder with production's data.
    pub(super) async fn admit(&self, request: Request) -> Result<ControlFlow<Answer, Admitted>, StackError> {
        let limit = self.limit.clone();
        self.compute(move |state| admit(request, limit.as_ref(), state)).await
    }
}

fn admit(
    mut request: Request,
    limit: Option<&StackLimit>,
    state: &View,
) -> Result<ControlFlow<Answer, Admitted>, StackError> {
    check(&request)?;
    if let Some(limit) = limit {
        limit.check_stack(&request.wanted.name)?;
    }
    if let Some(refusal) = keep_from_production(&mut request.wanted, limit, state)? {
        return Ok(Break(Answer { refusals: vec![refusal], ..Answer::default() }));
    }
    previews::shape(&mut request, state)?;
    if let Some(sources) = &mut request.wanted.sources {
        sources.is_limited |= limit.is_some();
    }
    let refusals = sealed::open(&mut request, state);
    if !refusals.is_empty() {
        return Ok(Break(Answer { refusals, ..Answer::default() }));
    }
    let revisions = Arc::new(Unpacked::of(state, &request.wanted.name));
    let mut values = ValueRemarks::default();
    if request.wanted.returns() && !request.is_copy {
        let history = revisions.history(state, &request.wanted.name)?;
        values = current::apply(&mut request, &history, state)?;
    }
    if limit.is_some_and(|limit| !limit.is_developer()) {
        check_unchanged_store(&request)?;
    }
    if limit.is_some() && request.earlier_values.is_none() && !request.dry_run {
        forget_unstored(&mut request.wanted, state)?;
    }
    let open_images = OpenImages::of(&request, &revisions, state);
    let due_pulls = pulls::due(&request, state);
    Ok(Continue(Admitted { request, revisions, open_images, due_pulls, values }))
}

/// A replaced value may have leaked, so a client that may not set variables must not bring it back.
fn check_unchanged_store(request: &Request) -> Result<(), StackError> {
    let names: Vec<_> = request.earlier_values.iter().flat_map(BTreeMap::keys).cloned().collect();
    if names.is_empty() {
        return Ok(());
    }
    Err(StackError::Forbidden(format!(
        "this rollback would only change the stored value of {}, and that needs an admin",
        listed(&names, "and")
    )))
}

/// An undo stores the variables of an earlier revision again. Only admins may choose their values, so the revision of a
/// limited client has none that the stack does not store.
fn forget_unstored(wanted: &mut Wanted, state: &View) -> Result<(), StackError> {
    let stored = crate::settings::values(state, &wanted.name)?.variables;
    if let Some(sources) = &mut wanted.sources {
        sources.stored.retain(|name, value| stored.get(name) == Some(value));
    }
    Ok(())
}

/// An environment never mounts the project's folders on a node, and is not sent what production has written there.
fn keep_from_production(
    wanted: &mut Wanted,
    limit: Option<&StackLimit>,
    state: &View,
) -> Result<Option<Refusal>, StackError> {
    let Some(Checkout { production: Some(production), .. }) = &wanted.checkout else { return Ok(None) };
    // The refusal names production's storage, so a limited client learns only about the production of its own stack.
    if let Some(limit) = limit
        && !wanted.name.starts_with(&format!("{production}-"))
    {
        limit.check_stack(production)?;
    }
    let refusal = skep_core::apply::production_data(wanted, state)?;
    if let Some(checkout) = &mut wanted.checkout {
        checkout.identity = None;
    }
    Ok(refusal)
}

/// Checks what the readers of files guarantee, since any program may send a request.
pub fn check(request: &Request) -> Result<(), StackError> {
    let Wanted { name, services, followers, .. } = &request.wanted;
    let invalid = |text| Err(StackError::Invalid(text));
    if !is_stack_name(name) {
        return invalid(format!("{name:?} is not a valid name of a stack"));
    }
    if let Some(policy) = &request.wanted.directives.protection {
        policy.check().map_err(|error| StackError::Invalid(error.to_string()))?;
    }
    if services.len() > MAX_SERVICES {
        let count = services.len();
        return invalid(format!("the files have {count} services, the limit is {MAX_SERVICES}: apply them in parts"));
    }
    let namespaces = request.wanted.namespaces.iter().flatten();
    if let Some((other, _)) = { namespaces }.find(|(other, pods)| pods.stack != *name || dns_label(other) != **other) {
        return invalid(format!("{other:?} is not a namespace of the stack {name}"));
    }
    let followers = followers.iter().flat_map(|(name, (before, now))| [(name, before), (name, now)]);
    let services = services.iter().chain(followers).map(|(name, spec)| (name, &spec.annotations.name));
    let networks = request.wanted.networks.iter().map(|(name, spec)| (name, &spec.annotations.name));
    if let Some((name, _)) = services.chain(networks).find(|(name, own)| own != name) {
        return invalid(format!("the spec of {name} must have {name} as its Name"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use skep_proto::model::document::Stored;
    use skep_proto::model::repository::Confidential;
    use skep_proto::model::stack::Stack;
    use skep_proto::model::stack::storage::{Origin, Storage, StorageKind};
    use skep_proto::model::stack::wanted::checkout::{FileIdentity, PathKind};

    use super::*;
    use crate::testing::{Cluster, STACK, SharedCluster};
    use crate::{Rollback, VariablesRequest};

    const IDENTITY: Option<FileIdentity> = Some(FileIdentity { device: 1, inode: 2 });

    /// Production has its data in `./db` of the directory from which staging is applied.
    fn admit_staging(mount: &str, identity: Option<FileIdentity>, found: PathKind) -> ControlFlow<Answer, Admitted> {
        let mut cluster = Cluster::new();
        let kind = StorageKind::NodePath { path: "/db".into(), node: None };
        let folder =
            Storage { name: "./db".into(), kind, origin: Origin::Containers, mounts: [].into(), is_replaced: false };
        let mut production = Stack::new("shop");
        production.storage.entries.push(folder);
        cluster.put(&Stack::path("shop"), production.content());
        cluster.stack = "shop-staging";
        let mut request = cluster.request(&format!("services: {{db: {{image: x, volumes: ['{mount}']}}}}"));
        let checkout = request.wanted.checkout.as_mut().unwrap();
        checkout.production = Some("shop".into());
        checkout.identity = identity;
        checkout.paths.values_mut().for_each(|path| path.kind = found);
        admit(request, None, &cluster.state()).unwrap()
    }

    #[test]
    fn an_environment_is_not_sent_the_data_of_production() {
        let Break(answer) = admit_staging("./db:/data", IDENTITY, PathKind::Directory) else {
            panic!("it is admitted")
        };
        assert!(answer.refusals[0].message.starts_with("production keeps its data in ./db"));
        assert!(admit_staging("./db:/data:ro", IDENTITY, PathKind::Directory).is_continue());
        assert!(admit_staging("./db:/data", None, PathKind::Directory).is_break(), "over the network");
        assert!(admit_staging("./db:/data", None, PathKind::Missing).is_continue(), "from another machine");
    }

    #[test]
    fn a_limited_client_cannot_claim_a_stored_value() {
        let cluster = Cluster::new();
        let state = cluster.state();
        let mut request = cluster.request("services: {web: {image: x}}");
        request.wanted.sources.as_mut().unwrap().stored.insert("ROOT".into(), "true".into());
        let limit = StackLimit::of_repository(cluster.stack, &state);
        let Continue(admitted) = admit(request, Some(&limit), &state).unwrap() else { panic!("it is refused") };
        assert!(admitted.request.wanted.sources.unwrap().stored.is_empty());
    }

    #[tokio::test]
    async fn a_limited_client_cannot_bring_back_a_replaced_value() {
        let mut cluster = Cluster::new();
        let mut first = cluster.request("services: {web: {image: x, environment: {A: '${A:-}'}}}");
        first.wanted.sources.as_mut().unwrap().is_limited = true;
        cluster.run(first);
        let shared = SharedCluster::of(cluster);
        let stacks = shared.stacks();
        let set = [("A".to_owned(), Confidential("new".into()))].into();
        stacks.change_variables(STACK, VariablesRequest { set, ..VariablesRequest::default() }).await.unwrap();
        shared.cluster.lock().pass(60);
        let request = stacks.rollback(STACK, Rollback { revision: Some(1), keep_secrets: false }).await.unwrap();
        let state = stacks.documents.state();
        assert!(admit(request.clone(), None, &state).is_ok());
        let refusal = admit(request, Some(&StackLimit::of_repository(STACK, &state)), &state).err().unwrap();
        assert!(refusal.to_string().contains("stored value of A, and that needs an admin"), "{refusal}");
    }

    #[test]
    fn an_environment_does_not_mount_the_directory_of_its_client() {
        let Continue(admitted) = admit_staging("./other:/data", IDENTITY, PathKind::Directory) else {
            panic!("it is refused")
        };
        assert_eq!(admitted.request.wanted.checkout.unwrap().identity, None);
    }
}

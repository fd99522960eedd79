//! Composes the request that returns a stack to one of its revisions. Pure.

use skep_core::view::View;
use skep_proto::model::ServiceSpec;
use skep_proto::model::stack::revision::keep_secrets;

use crate::{Request, Revision, StackError, revisions};

/// Where a rollback goes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Rollback {
    /// By default the [previous](Revision::previous) one.
    pub revision: Option<u64>,
    /// The services keep their secrets even if the release that is rolled back has changed nothing else.
    pub keep_secrets: bool,
}

/// A missing revision is [invalid](StackError::Invalid), so that a client can tell it from a manager without the route.
pub(crate) fn request(state: &View, stack: &str, rollback: Rollback) -> Result<Request, StackError> {
    let revisions = revisions::history(state, stack)?.revisions;
    let Some(last) = revisions.last() else {
        return Err(StackError::Invalid(if present_specs(state, stack).is_empty() {
            format!("nothing found in stack: {stack}")
        } else {
            format!("no revision of stack {stack}: only a complete `skep apply` stores one")
        }));
    };
    let target = find(&revisions, stack, rollback.revision).map_err(StackError::Invalid)?;
    if rollback.keep_secrets {
        let mut target = target.clone();
        keep_secrets(&mut target.wanted, &present_specs(state, stack));
        return Ok(Request::of_rollback(&target, last));
    }
    Ok(Request::of_rollback(target, last))
}

fn find<'a>(revisions: &'a [Revision], stack: &str, number: Option<u64>) -> Result<&'a Revision, String> {
    let Some(number) = number else {
        return Revision::previous(revisions)
            .ok_or_else(|| format!("stack {stack} has no earlier revision to return to"));
    };
    revisions.iter().find(|one| one.number == number).ok_or_else(|| {
        let known: Vec<String> = revisions.iter().map(|one| one.number.to_string()).collect();
        format!("stack {stack} has no revision {number}; it has: {}", known.join(", "))
    })
}

pub(crate) fn present_specs(state: &View, stack: &str) -> Vec<ServiceSpec> {
    let services = state.services();
    let own = services.iter().filter(|service| !service.pending_delete && service.spec.annotations.is_of(stack));
    own.map(|service| service.spec.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, STACK};

    fn source(cluster: &Cluster, revision: Option<u64>) -> String {
        match request(&cluster.state(), STACK, Rollback { revision, keep_secrets: false }) {
            Ok(request) => request.source,
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn a_rollback_finds_its_revision_or_says_which_ones_exist() {
        let mut cluster = Cluster::new();
        assert_eq!(source(&cluster, None), "nothing found in stack: demo");
        cluster.apply("services: {web: {image: 'x:1'}}");
        assert_eq!(source(&cluster, None), "stack demo has no earlier revision to return to");
        cluster.apply("services: {web: {image: 'x:2'}}");
        assert_eq!(source(&cluster, None), "revision 1");
        assert_eq!(source(&cluster, Some(2)), "revision 2");
        assert_eq!(source(&cluster, Some(9)), "stack demo has no revision 9; it has: 1, 2");
    }
}

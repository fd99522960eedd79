//! What a developer may do beyond deploying: set variables, open consoles and forward ports.
//!
//! Each of these gives the developer all that the service has. So none works on a service to which an admin has given
//! more than the developer's own file could.

use skep_core::release::with_network_names;
use skep_core::view::View;
use skep_proto::model::document::Kind;
use skep_proto::model::{ContainerId, Service};

use super::{STACK_LABEL, Scope, StackLimit};
use crate::StackError;

impl StackLimit {
    /// `patterns` are names of stacks, in which `*` stands for any text.
    pub fn of_developer(patterns: &[String], state: &View) -> Self {
        let limit = Self { stacks: patterns.into(), approved: None, is_developer: true };
        let mut stacks: Vec<String> =
            state.documents(&Kind::Stack.prefix()).iter().map(|one| one.namespace().into()).collect();
        stacks.extend(state.services().iter().filter_map(|one| one.spec.annotations.labels.get(STACK_LABEL).cloned()));
        stacks.retain(|stack| limit.has(stack));
        stacks.extend_from_slice(patterns);
        stacks.sort();
        stacks.dedup();
        Self { stacks: stacks.into(), ..limit }
    }

    pub fn is_developer(&self) -> bool {
        self.is_developer
    }

    /// Checks a console or a connection to the container whose id begins with `prefix`, which has at least 32 digits.
    ///
    /// # Errors
    /// When that is no container of these stacks, or its task has more than they may ask for.
    pub fn check_container(&self, prefix: &str, state: &View) -> Result<(), StackError> {
        let missing = || StackError::NotFound(format!("No such container: {prefix}"));
        if !self.is_developer || prefix.len() < 32 {
            return Err(missing());
        }
        for service in state.services().iter().filter(|one| self.covers(&one.spec.annotations.labels)) {
            for task in state.tasks_of(service.id) {
                if ContainerId::of_task(task.id, 0).to_string().starts_with(prefix) {
                    // The task may be older than the service's spec.
                    let mut running = Service::clone(service);
                    running.spec.task = skep_proto::model::TaskSpec::clone(&task.spec);
                    return self.check_service(&running, state);
                }
            }
        }
        Err(missing())
    }

    /// A variable can choose the image, the command or a mount of any service of its stack.
    pub(crate) fn check_variables(&self, stack: &str, state: &View) -> Result<(), StackError> {
        self.check_stack(stack)?;
        if !self.is_developer {
            return Err(super::forbidden("`skep env set`"));
        }
        let services = state.services();
        let mut own = services.iter().filter(|one| one.spec.annotations.is_of(stack));
        own.try_for_each(|service| self.check_service(service, state))
    }

    fn check_service(&self, service: &Service, state: &View) -> Result<(), StackError> {
        let spec = with_network_names(&service.spec, state);
        let stack = spec.annotations.labels.get(STACK_LABEL).map_or("", String::as_str);
        Scope::new(self, stack, state).task(&spec.task).map_err(|what| {
            let name = &spec.annotations.name;
            StackError::Forbidden(format!("this needs an admin, because an admin has given {name} {what}"))
        })
    }
}

//! `v1` Pod: a service with one task.

use std::rc::Rc;

use super::Workload;
use crate::kube::pod::Template;
use crate::yaml::Node;

/// The object is its own template.
pub fn read(_node: &Rc<Node>, spec: &Rc<Node>, mut workload: Workload) -> Workload {
    workload.template = Template { meta: workload.meta.clone(), spec: Some(Rc::clone(spec)) };
    workload
}

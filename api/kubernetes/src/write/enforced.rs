//! Marks the objects that have an effect, where earlier releases stored their kind without one. Clients do not see the
//! mark, so it is carried over from the stored object.

use serde_json::{Value, json};

use crate::kinds::{Kind, known};
use crate::rbac::{ENFORCED, is_binding, is_enforced};
use crate::view::gateway::{CONTROLLER, class_of, names_of_class};
use crate::view::{World, key, meta};

/// Returns a warning.
pub fn mark(world: &World, kind: &Kind, before: Option<&Value>, object: &mut Value) -> Option<String> {
    if object["metadata"]["annotations"].get(ENFORCED).is_some() {
        return None;
    }
    let is_earlier = before.is_some_and(|before| !is_enforced(before));
    let warning = match kind.kind {
        "IngressClass" if is_earlier => {
            return Some(format!(
                "an earlier release stored this class, which has no effect until it is annotated with {ENFORCED}=true"
            ));
        }
        "IngressClass" => taken_ingresses(world, object),
        "Ingress" if before.is_some_and(is_enforced) || !world.serves(object) => None,
        binding if is_binding(binding) => is_earlier.then(|| {
            "an earlier release stored this binding without an effect: from now on pods have its rights".to_owned()
        }),
        _ => return None,
    };
    object["metadata"]["annotations"][ENFORCED] = json!("true");
    warning
}

fn taken_ingresses(world: &World, class: &Value) -> Option<String> {
    let controller = &class["spec"]["controller"];
    let is_taken = |ingress: &Value| {
        controller != CONTROLLER && names_of_class(class).any(|name| name == class_of(ingress)) && world.serves(ingress)
    };
    let all = world.documents(known("Ingress"), None);
    let mut taken = all.iter().map(|document| meta::content(document)).filter(is_taken);
    let (namespace, name) = key(&taken.next()?);
    Some(format!(
        "the gateway leaves {} of its Ingresses to {controller}, such as {namespace}/{name}: give those that it should keep the class skep",
        1 + taken.count()
    ))
}

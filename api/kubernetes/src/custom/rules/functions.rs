//! The functions that Kubernetes adds to CEL, as far as the `cel` crate lacks them.

use std::cmp::Ordering;
use std::sync::Arc;

use cel::extractors::This;
use cel::{Context, ExecutionError, Value};
use skep_manifest::kube::quantity;

use crate::custom::pattern;

/// Functions and namespaces of Kubernetes that skep does not have. A rule that needs one is skipped with a warning.
pub const MISSING: [&str; 5] = ["format", "isSemver", "quantity", "semver", "url"];

type List = Arc<Vec<Value>>;
type Text = Arc<String>;

pub fn add(context: &mut Context<'_, '_>) {
    let added = [
        context.add_function("isSorted", |This(list): This<List>| list.is_sorted()),
        context.add_function("min", |This(list): This<List>| extreme("min", &list, Ordering::Less)),
        context.add_function("max", |This(list): This<List>| extreme("max", &list, Ordering::Greater)),
        context.add_function("sum", |This(list): This<List>| sum(&list)),
        context.add_function("find", |This(text): This<Text>, regex: Text| {
            found(&text, &regex).map(|all| all.into_iter().next().unwrap_or_else(|| "".into()))
        }),
        context.add_function("findAll", |This(text): This<Text>, regex: Text| {
            found(&text, &regex).map(|all| Value::List(all.into()))
        }),
        context.add_function("isURL", |text: Text| text.starts_with('/') || url::Url::parse(&text).is_ok()),
        context.add_function("isQuantity", |text: Text| quantity::amount(&text.as_str().into()).is_some()),
    ];
    added.into_iter().for_each(|result| result.expect("the libraries have none of these"));
}

fn extreme(name: &str, list: &[Value], wanted: Ordering) -> Result<Value, ExecutionError> {
    let best = list.iter().reduce(|best, next| if next.partial_cmp(best) == Some(wanted) { next } else { best });
    best.cloned().ok_or_else(|| ExecutionError::function_error(name, "the list is empty"))
}

fn sum(list: &[Value]) -> Result<Value, ExecutionError> {
    let Some((first, rest)) = list.split_first() else { return Ok(Value::Int(0)) };
    rest.iter().try_fold(first.clone(), |sum, next| sum + next.clone())
}

fn found(text: &str, regex: &str) -> Result<Vec<Value>, ExecutionError> {
    let regex = pattern::compile(regex).map_err(|error| ExecutionError::function_error("find", error))?;
    Ok(regex.find_iter(text).map(|found| found.as_str().into()).collect())
}

//! Keeps stored values out of plans, warnings and refusals, which end up in the logs of CI jobs. Pure.

use std::collections::BTreeSet;

use serde_json::Value;
use skep_proto::model::stack::plan::Loss;
use skep_proto::model::stack::variables::concealed;
use skep_proto::model::stack::wanted::Wanted;

use crate::Answer;

/// The plan indents the lines with the values of fields. Apart from its notes, other lines have only names.
const FIELD_INDENT: &str = "    ";

/// The stored variables that the files refer to, each with its value. The stack's name is no secret, and advice needs it.
pub(crate) fn interpolated(wanted: &Wanted) -> BTreeSet<(String, String)> {
    let (Some(sources), Some(used)) = (&wanted.sources, &wanted.directives.variables) else { return BTreeSet::new() };
    let mut all = BTreeSet::new();
    for (name, value) in sources.stored.iter().filter(|(name, _)| used.set.contains(*name)) {
        // A command has the words of a value as separate arguments, without their quoting.
        let unquoted = value.replace(['"', '\'', '\\'], "");
        let parts = unquoted.split_whitespace().chain([value.as_str()]).filter(|part| *part != wanted.name);
        all.extend(parts.map(|part| (name.clone(), part.to_owned())));
    }
    all
}

/// The text with `${NAME}` in place of each stored value that the files of `wanted` refer to.
pub fn without_stored_values(text: &str, wanted: &Wanted) -> String {
    concealed(text, interpolated(wanted).iter().map(|(name, value)| (name, value)))
}

/// Losses stay as they are, because the user must repeat their names, and they have no values.
pub(crate) fn conceal(answer: &mut Answer, variables: &BTreeSet<(String, String)>) {
    if variables.is_empty() {
        return;
    }
    let hide = |text: &mut String| *text = concealed(text, variables.iter().map(|(name, value)| (name, value)));
    let mut lines: Vec<_> = answer.text.split_inclusive('\n').map(str::to_owned).collect();
    lines.iter_mut().filter(|line| line.starts_with(FIELD_INDENT) || line.starts_with("note: ")).for_each(hide);
    answer.text = lines.concat();
    answer.warnings.iter_mut().chain(&mut answer.plan.notes).for_each(hide);
    let of_losses: Vec<_> = answer.plan.losses.iter().map(Loss::refusal).collect();
    for refusal in answer.refusals.iter_mut().filter(|refusal| !of_losses.contains(refusal)) {
        hide(&mut refusal.message);
    }
    let changed = answer.plan.changes.iter_mut().flat_map(|change| &mut change.fields);
    let fields = changed.chain(answer.plan.drift.iter_mut().flat_map(|drift| &mut drift.fields));
    // `skep service run` takes its image from the plan, and everybody who sees a service sees that.
    for field in fields.filter(|field| field.path.last().is_none_or(|key| key != "Image")) {
        field.old.iter_mut().chain(&mut field.new).for_each(|value| each_text(value, &hide));
    }
}

fn each_text(value: &mut Value, change: &impl Fn(&mut String)) {
    match value {
        Value::String(text) => change(text),
        Value::Array(items) => items.iter_mut().for_each(|item| each_text(item, change)),
        Value::Object(members) => members.values_mut().for_each(|member| each_text(member, change)),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

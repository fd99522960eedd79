//! The part of kubectl's JSONPath that columns use: `.a.b`, `['a']`, `[0]`, `[-1]`, `[*]` and `[?(@.type=="Ready")]`.

use serde_json::Value;

/// Whether a path consists of field names only.
pub fn is_plain(path: &str) -> bool {
    path.split('.').skip(1).all(|name| !name.is_empty() && !name.contains(['[', '*', '\\']))
}

/// The first value that the path selects; `None` also for other syntax.
pub fn first<'a>(object: &'a Value, path: &str) -> Option<&'a Value> {
    let mut found = vec![object];
    let mut rest = path.trim();
    while !rest.is_empty() && !found.is_empty() {
        if let Some(inner) = rest.strip_prefix("[?(") {
            let (condition, after) = inner.split_once(")]")?;
            found = found.into_iter().flat_map(children).filter(|item| holds(item, condition)).collect();
            rest = after;
        } else if let Some(inner) = rest.strip_prefix('[') {
            let (step, after) = inner.split_once(']')?;
            found = found.into_iter().flat_map(|value| select(value, step)).collect();
            rest = after;
        } else {
            let name = rest.strip_prefix('.')?;
            let is_end = |(at, c): &(usize, char)| matches!(c, '.' | '[') && !name[..*at].ends_with('\\');
            let (name, after) = name.split_at(name.char_indices().find(is_end).map_or(name.len(), |(at, _)| at));
            found = found.into_iter().flat_map(|value| select(value, name)).collect();
            rest = after;
        }
    }
    found.into_iter().next()
}

fn children(value: &Value) -> Vec<&Value> {
    value.as_array().into_iter().flatten().chain(value.as_object().into_iter().flat_map(|map| map.values())).collect()
}

fn select<'a>(value: &'a Value, step: &str) -> Vec<&'a Value> {
    match (value, step.trim_end_matches(':').parse::<isize>()) {
        _ if step == "*" => children(value),
        _ if step.is_empty() => vec![value],
        (Value::Array(items), Ok(at)) => {
            let at = usize::try_from(at).ok().or_else(|| items.len().checked_add_signed(at));
            at.and_then(|at| items.get(at)).into_iter().collect()
        }
        _ => value.get(step.trim_matches(['\'', '"']).replace('\\', "")).into_iter().collect(),
    }
}

/// The path in a condition is plain, so conditions do not nest.
fn holds(item: &Value, condition: &str) -> bool {
    let of = |path: &str| super::definition::at(item, path.trim());
    let is = |(path, wanted): (&str, &str)| {
        let wanted = wanted.trim().trim_matches(['\'', '"']);
        of(path)
            .as_str()
            .map_or_else(|| wanted.parse::<Value>().is_ok_and(|wanted| wanted == *of(path)), |text| text == wanted)
    };
    let other = || condition.split_once("!=").map(|sides| !is(sides));
    condition.split_once("==").map(is).or_else(other).unwrap_or_else(|| !of(condition).is_null())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn paths_of_published_definitions_select_their_values() {
        let object =
            json!({"labels": {"a.b/c": "x"}, "all": [{"type": "Ready", "status": "True"}, {"type": "Late", "n": 2}]});
        for (path, expected) in [
            (r#".all[?(@.type=="Ready")].status"#, json!("True")),
            (".all[?(@.type == 'Late')].n", json!(2)),
            (".all[?(@.n)].type", json!("Late")),
            (".all[-1:].type", json!("Late")),
            (".all[*].n", json!(2)),
            (r".labels.a\.b/c", json!("x")),
            (r".labels['a\.b/c']", json!("x")),
            (".all[2].type", Value::Null),
        ] {
            assert_eq!(first(&object, path).unwrap_or(&Value::Null), &expected, "{path}");
        }
    }
}

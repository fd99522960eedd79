//! The rules of Traefik's routers that a route can express: hosts, and paths or prefixes.

#[derive(Default)]
pub struct Rule<'a> {
    pub hosts: Vec<&'a str>,
    pub paths: Vec<&'a str>,
    pub is_exact: bool,
}

pub fn parse(text: &str) -> Option<Rule<'_>> {
    let mut rule = Rule::default();
    for part in text.split("&&").map(str::trim) {
        let grouped = part.strip_circumfix('(', ')');
        // `&&` binds more closely than `||`.
        if grouped.is_none() && part.contains("||") && text.contains("&&") {
            return None;
        }
        let matchers = grouped.unwrap_or(part).split("||").map(matcher).collect::<Option<Vec<_>>>()?;
        let kind =
            matchers.first().map(|(kind, _)| *kind).filter(|kind| matchers.iter().all(|(own, _)| own == kind))?;
        let values = matchers.into_iter().flat_map(|(_, values)| values).collect();
        match kind {
            "Host" if rule.hosts.is_empty() => rule.hosts = values,
            "Path" | "PathPrefix" if rule.paths.is_empty() => {
                rule.paths = values;
                rule.is_exact = kind == "Path";
            }
            _ => return None,
        }
    }
    Some(rule)
}

/// Reads ``Name(`value`, …)``.
fn matcher(text: &str) -> Option<(&str, Vec<&str>)> {
    let (name, arguments) = text.trim().strip_suffix(')')?.split_once('(')?;
    let values = arguments.split(',').map(|one| one.trim().strip_circumfix(['`', '"'], ['`', '"']));
    let is_plain = |value: &&str| !value.is_empty() && !value.contains(['`', '"', '{', '(', ')']);
    Some((name, values.map(|value| value.filter(is_plain)).collect::<Option<_>>()?))
}

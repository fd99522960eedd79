//! `x-route`, `deploy.x-autoscale` and `deploy.x-canary`. Each becomes labels of the service.

use std::rc::Rc;

use skep_proto::labels::{
    AUTOSCALE_KEY, AUTOSCALE_LABEL, CANARY_KEY, CANARY_LABEL, CANARY_STEPS_LABEL, ROUTE_FORWARD_AUTH_LABEL, ROUTE_KEY,
    ROUTE_LABEL,
};
use skep_proto::model::autoscale::Autoscale;
use skep_proto::model::canary::CanaryRules;
use skep_proto::model::route::filters::Syntax;
use skep_proto::model::route::filters::forward_auth::{ForwardAuth, Server};
use skep_proto::model::{Labels, route};
use skep_proto::settings::{self, Object, Setting, Type, mistakes};
use skep_proto::units::parse_flag;

use super::service_name;
use crate::compose::Names;
use crate::compose::files::Files;
use crate::decode::{boolean, entries, items, text, texts, unknown_key};
use crate::problem::Problems;
use crate::yaml::{Entry, Node, Value};

/// Reads a route or a list of them. Each is a text like the label's, or a mapping with options.
pub fn routes(node: &Rc<Node>, files: &mut Files<'_>, problems: &mut Problems) -> Labels {
    let all =
        if let Value::Sequence(_) = node.value { items(node, "x-route", problems) } else { std::slice::from_ref(node) };
    let mut labels = Labels::new();
    for (at, one) in all.iter().enumerate().filter(|(_, one)| !is_off(one)) {
        let label = if at == 0 { ROUTE_LABEL.to_owned() } else { format!("{ROUTE_LABEL}.{}", at + 1) };
        let own = match one.value {
            Value::Mapping(_) => long_form(one, &label, files, problems),
            Value::Scalar { .. } | Value::Sequence(_) => [(label, text(one, "a route", problems))].into(),
        };
        labels.extend(checked(own, route::read, one, problems));
    }
    labels
}

/// Gives an authentication service of the same file its name in the cluster.
pub fn name_authenticators(labels: &mut Labels, names: &Names<'_>) {
    let is_auth = |key: &str| settings::find(key).is_some_and(|setting| setting.key == ROUTE_FORWARD_AUTH_LABEL);
    for (_, url) in labels.iter_mut().filter(|(key, _)| is_auth(key)) {
        if let Some(ForwardAuth { server: Server::Service(key, _), .. }) = ForwardAuth::parse(url)
            && names.services.contains(key.as_str())
        {
            *url = url.replacen(&format!("://{key}"), &format!("://{}", service_name(names.scope.stack, &key)), 1);
        }
    }
}

/// Reads `MIN-MAX`, or a mapping.
pub fn autoscale(node: &Node, problems: &mut Problems) -> Labels {
    let labels = if let Value::Mapping(_) = node.value {
        options(node, AUTOSCALE_KEY, AUTOSCALE_LABEL, problems)
    } else if is_off(node) {
        Labels::new()
    } else {
        let bounds = text(node, "x-autoscale", problems);
        let (min, max) = bounds.split_once('-').unwrap_or(("1", &bounds));
        [("min", min), ("max", max)]
            .map(|(key, count)| (format!("{AUTOSCALE_LABEL}.{key}"), count.trim().to_owned()))
            .into()
    };
    checked(labels, Autoscale::read, node, problems)
}

/// Reads `true`, or a mapping.
pub fn canary(node: &Node, problems: &mut Problems) -> Labels {
    let mut labels = match node.value {
        Value::Mapping(_) => options(node, CANARY_KEY, CANARY_LABEL, problems),
        _ if boolean(node, "x-canary", problems) => Labels::new(),
        _ => return Labels::new(),
    };
    let steps = settings::find(CANARY_STEPS_LABEL).map_or("", |setting| setting.default);
    labels.entry(CANARY_STEPS_LABEL.to_owned()).or_insert_with(|| steps.to_owned());
    checked(labels, CanaryRules::read, node, problems)
}

/// `none` is the word of the flags `--route` and `--autoscale`.
fn is_off(node: &Node) -> bool {
    node.as_text().is_some_and(|text| text == "none" || parse_flag(text) == Some(false))
}

fn long_form(node: &Node, label: &str, files: &mut Files<'_>, problems: &mut Problems) -> Labels {
    let mut labels = options(node, ROUTE_KEY, label, problems);
    let [hosts, paths] = ["host", "path"].map(|key| labels.remove(&format!("{label}.{key}")).unwrap_or_default());
    for (key, value) in labels.iter_mut().filter(|(key, value)| route::secret_in(key, value).is_some()) {
        let Some(name) = key.rsplit('.').next().and_then(|option| node.get(option)) else { continue };
        let used = files.secrets(&Node::new(name.location, Value::Sequence(vec![Rc::clone(name)]), None), problems);
        used.into_iter().for_each(|secret| *value = secret.name);
    }
    let pairs = hosts.split(',').flat_map(|host| paths.split(',').map(move |path| (host, path.trim())));
    // One more than the limit, which is then reported.
    let pairs = pairs.take(route::MAX_ROUTES + 1);
    let pairs = pairs.take_while(|(host, path)| problems.spend(host.len() + path.len(), node.location));
    let routes = pairs.map(|(host, path)| match path {
        "" => host.to_owned(),
        _ => format!("{}/{}", host.trim_end(), path.trim_prefix('/')),
    });
    labels.insert(label.to_owned(), routes.into_iter().collect::<Vec<_>>().join(","));
    labels
}

/// Reads the mapping of an `x-` key into labels `FAMILY.FIELD`.
fn options(node: &Node, key: &str, family: &str, problems: &mut Problems) -> Labels {
    let fields = settings::find(key).map(Setting::fields).unwrap_or_default();
    let known: Vec<_> = fields.iter().map(|(name, _)| *name).collect();
    let mut labels = Labels::new();
    for field in entries(node, family, problems) {
        let label = format!("{family}.{}", field.key);
        if let Some((_, setting)) = fields.iter().find(|(name, _)| *name == field.key) {
            let value = match setting.kind {
                Type::Filter(Syntax::Headers) => headers(&field.value, &field.key, problems),
                _ => texts(&field.value, &field.key, problems).join(","),
            };
            labels.insert(label, value);
            continue;
        }
        let guard = mistakes::of_key(&label, &[]).filter(|mistake| mistake.is_about_guard());
        match fields.iter().find(|(_, setting)| guard.is_some_and(|guard| guard.meant == Some(*setting))) {
            Some((name, _)) => {
                problems.add(field.location, format!("{key} has no key {:?}; did you mean {name}?", field.key))
            }
            None => unknown_key(field, key, &known, problems),
        }
    }
    labels
}

/// Reads a mapping of headers, or lines of `NAME: VALUE`.
fn headers(node: &Node, what: &str, problems: &mut Problems) -> String {
    let Value::Mapping(fields) = &node.value else { return texts(node, what, problems).join("\n") };
    let line = |field: &Entry| {
        let value = text(&field.value, &field.key, problems);
        let line = format!("{}: {}", field.key, value.trim_end());
        if field.key.contains(':') || line.contains('\n') {
            problems.add(field.location, "a header has one line, and no colon in its name: fold a long value with >-");
        }
        line
    };
    fields.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// None of the labels if they are wrong, so that the mistake is reported once, with its line.
fn checked<T, E: ToString>(
    mut labels: Labels,
    check: fn(&Labels) -> Result<T, E>,
    node: &Node,
    problems: &mut Problems,
) -> Labels {
    settings::normalise(&mut labels, Object::Service);
    check(&labels).map(|_| labels).map_err(|why| problems.add(node.location, why)).unwrap_or_default()
}

//! Volumes of files that the node writes and keeps up to date: ConfigMaps, Secrets, fields of the pod, tokens.

use skep_proto::model::FileKind;
use skep_proto::model::kube::details::{ACCOUNT_FOLDER, DataRef, Folder, PodField, Projection, ProjectionKind};

use super::files::{self, KeyToPath, MODE, key_to_path, mode, relative};
use super::{Context, env};
use crate::decode::{boolean, entries, items, parsed, text, unknown_key};
use crate::problem::Problems;
use crate::yaml::{Entry, Node};

/// The ConfigMap that Kubernetes keeps in each namespace, with the roots under the key `ca.crt`.
pub const ROOTS: &str = "kube-root-ca.crt";
/// Seconds. The default token lives as long as in Kubernetes, for clients that never read it again.
const YEAR: u32 = 365 * 86_400;
const DEFAULT_LIFETIME: u32 = 3600;
const MIN_LIFETIME: u32 = 600;

/// The folder that clients of the Kubernetes API read.
pub fn of_account(namespace: &str, gid: Option<u32>) -> Folder {
    let file = |kind, path: &str| Projection { kind, path: path.to_owned(), mode: MODE, ..Projection::default() };
    let files = vec![
        Projection { seconds: YEAR, ..file(ProjectionKind::Token, "token") },
        file(ProjectionKind::Roots, "ca.crt"),
        Projection { value: namespace.to_owned(), ..file(ProjectionKind::Text, "namespace") },
    ];
    Folder { target: ACCOUNT_FOLDER.to_owned(), sub_path: String::new(), gid: gid.unwrap_or(0), files }
}

/// Whether a field of a volume is read by [`read`]. A stored ConfigMap or Secret that stands for configs or secrets of the
/// cluster is mounted as those.
pub fn is_folder(field: &Entry, context: &Context<'_>) -> bool {
    let name = ["name", "secretName"].into_iter().find_map(|key| field.value.get(key)?.as_text()).unwrap_or_default();
    let has_own = |kind| {
        context.attaches_data()
            || context.objects.data(kind, &context.owner.namespace, name).is_none_or(|data| data.names.is_empty())
    };
    context.has_details()
        && match field.key.as_str() {
            "configMap" => has_own(FileKind::Config),
            "secret" => has_own(FileKind::Secret),
            key => key == "downwardAPI" || key == "projected",
        }
}

/// Reads a volume, or a source of a projected one. `default` is the mode of its files.
pub fn read(field: &Entry, default: u32, context: &Context<'_>, problems: &mut Problems) -> Vec<Projection> {
    let node = &field.value;
    let default = node.get("defaultMode").map_or(default, |node| mode(node, problems));
    match field.key.as_str() {
        "configMap" | "secret" => of_data(node, field.key == "secret", default, context, problems),
        "downwardAPI" => {
            let text = |file: files::File| {
                let value = String::from_utf8_lossy(&file.content?.0).into_owned();
                let may_change =
                    ["metadata.labels", "metadata.annotations"].iter().any(|path| file.field.starts_with(path));
                let is_followed = may_change && context.follows_metadata();
                let field = is_followed.then(|| PodField { pod: context.owner.name.clone(), path: file.field });
                Some(Projection { path: file.path, mode: file.mode, value, field, ..Projection::default() })
            };
            files::downward(node, default, context, problems).into_iter().filter_map(text).collect()
        }
        "serviceAccountToken" => vec![token(node, default, problems)],
        "projected" => {
            let mut all = Vec::new();
            for source in node.get("sources").map(|list| items(list, "sources", problems)).unwrap_or_default() {
                for part in entries(source, "a source", problems).iter().filter(|part| part.key != "projected") {
                    all.extend(read(part, default, context, problems));
                }
            }
            all
        }
        _ => {
            unknown_key(field, "a source", &["configMap", "secret", "downwardAPI", "serviceAccountToken"], problems);
            Vec::new()
        }
    }
}

fn of_data(node: &Node, is_secret: bool, mode: u32, context: &Context<'_>, problems: &mut Problems) -> Vec<Projection> {
    let mut from = DataRef { is_secret, ..DataRef::default() };
    let mut chosen = Vec::new();
    for field in entries(node, "a volume of data", problems) {
        let value = &field.value;
        match field.key.as_str() {
            "name" | "secretName" => from.name = text(value, "name", problems),
            "optional" => from.optional = boolean(value, "optional", problems),
            "items" => {
                chosen = items(value, "items", problems).iter().map(|item| key_to_path(item, mode, problems)).collect()
            }
            "defaultMode" => {}
            _ => unknown_key(
                field,
                "a volume of data",
                &["name", "secretName", "items", "defaultMode", "optional"],
                problems,
            ),
        }
    }
    let kind = if is_secret { FileKind::Secret } else { FileKind::Config };
    let data = context.objects.data(kind, &context.owner.namespace, &from.name);
    if data.is_none() && !is_secret && from.name == ROOTS {
        let default = KeyToPath { key: String::new(), path: "ca.crt".to_owned(), mode };
        let KeyToPath { path, mode, .. } = chosen.pop().unwrap_or(default);
        return vec![Projection { kind: ProjectionKind::Roots, path, mode, ..Projection::default() }];
    }
    let lacks = |KeyToPath { key, .. }: &&KeyToPath| {
        data.is_some_and(|data| !data.values.contains_key(key) && !data.names.contains_key(key))
    };
    match (data, chosen.iter().find(lacks)) {
        _ if from.optional => {}
        (None, _) => context.lacks_data(node.location, env::missing(kind, &from.name, context), problems),
        (_, Some(KeyToPath { key, .. })) => {
            context.lacks_data(node.location, format!("{} has no key {key:?}", from.name), problems)
        }
        (Some(_), None) => {}
    }
    if chosen.is_empty() {
        chosen.push(KeyToPath { key: String::new(), path: String::new(), mode });
    }
    let file = |KeyToPath { key: value, path, mode }| Projection {
        kind: ProjectionKind::Data,
        path,
        mode,
        value,
        from: Some(from.clone()),
        seconds: 0,
        field: None,
    };
    chosen.into_iter().map(file).collect()
}

fn token(node: &Node, mode: u32, problems: &mut Problems) -> Projection {
    let mut file = Projection { kind: ProjectionKind::Token, mode, seconds: DEFAULT_LIFETIME, ..Projection::default() };
    for field in entries(node, "a token", problems) {
        let value = &field.value;
        match field.key.as_str() {
            "path" => file.path = relative(value, problems),
            "audience" => file.value = text(value, "audience", problems),
            "expirationSeconds" => {
                file.seconds = parsed(value, &field.key, "a number of seconds", problems).unwrap_or(0)
            }
            _ => unknown_key(field, "a token", &["path", "audience", "expirationSeconds"], problems),
        }
    }
    if file.path.is_empty() || file.seconds < MIN_LIFETIME {
        problems.add(node.location, format!("a token needs a path, and lives for at least {MIN_LIFETIME} seconds"));
    }
    file
}

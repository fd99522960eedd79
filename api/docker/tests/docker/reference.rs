//! `docs/reference/api.md`: all routes and the fields of their requests, read from the source.
//!
//! A handler's comment names its route in the words of the Engine API; its arguments name the types of query and body.
//! One whose query has no type of its own lists the parameters in a paragraph that begins with `Query:`.
//! skep's own routes are looked for in every crate that adds to the daemon's socket.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write;
use std::path::Path;
use std::sync::LazyLock;

use regex::Regex;
use skep_docker_json::types::missing;
use syn::{Attribute, Expr, FnArg, GenericArgument, Item, ItemFn, ItemStruct, Lit, Meta, PathArguments, Type};

const HERE: &str = env!("CARGO_MANIFEST_DIR");
const HEAD: &str = "# The Docker API

What skep answers, as its source has it: this page is written by a test
(`SKEP_RECORD=1 cargo test -p skep-docker --test docker reference`). Versions 1.24 to 1.52; a request without a version
is one of 1.51, which still has the fields that 1.52 removes. What Docker has and skep has not answers 501 with its
name; keys that Docker does not have are ignored, as Docker does.
";
const OWN_HEAD: &str = "
## Routes that Docker does not have

The daemon serves these on the same socket. Bodies are JSON, and errors have Docker's form, `{\"message\": …}`. Routes
marked \"between nodes\" are called by managers over the cluster's mutual TLS, like those of containers and exec
sessions on other nodes.

| route | does | query | body |
|---|---|---|---|
";

struct Route {
    /// Such as `POST /containers/create`.
    name: String,
    /// The resource, as Docker's reference groups them.
    group: String,
    title: String,
    note: String,
    query: Vec<String>,
    body: Option<String>,
}

struct Field {
    name: String,
    /// In words of JSON.
    kind: String,
    note: String,
    /// The type of objects in it.
    object: Option<String>,
}

type Structs = BTreeMap<String, ItemStruct>;

#[test]
fn the_manual_lists_the_routes_and_fields_that_exist() {
    let mut sources = read(&Path::new(HERE).join("src/routes"));
    sources.extend(read(&Path::new(HERE).join("../skep/src")));
    let others = other_crates();
    sources.extend(others.iter().filter(|(text, _)| !own_paths(text).is_empty()).cloned());
    let types = structs(&read(&Path::new(HERE).join("../docker-json/src/types")));
    let extractors = syn::parse_file(include_str!("../../src/extract.rs")).unwrap();
    let mut shared = structs(&sources);
    shared.extend(declared(&extractors));
    let routes: Vec<Route> = sources.iter().flat_map(|(_, file)| routes(file, &shared)).collect();
    let named: BTreeSet<String> = routes.iter().map(|route| nameless(&route.name)).collect();
    let registered: BTreeSet<String> = sources.iter().flat_map(|(text, _)| registered(text)).collect();
    let unnamed: Vec<_> = registered.difference(&named).collect();
    assert!(unnamed.is_empty(), "their handlers have no comment that begins with `METHOD /path`: {unnamed:?}");
    for path in sources.iter().flat_map(|(text, _)| own_paths(text)) {
        let is_described = |route: &Route| route.name.ends_with(&format!(" {path}")) && !route.note.is_empty();
        assert!(routes.iter().any(is_described), "no handler has a comment like `METHOD {path}`: what it does");
    }
    let model = read(&Path::new(HERE).join("../../proto/src/model"));
    let all = [sources, model, others].concat();
    let ambiguous = ambiguous_names(&all);
    for body in routes.iter().filter(|route| route.title.is_empty()).filter_map(|route| route.body.as_ref()) {
        assert!(
            !ambiguous.contains(body),
            "several types are named {body}: give that of the request a name of its own"
        );
    }
    let page = page(&routes, &types, &structs(&all));
    let path = Path::new(HERE).join("../../docs/reference/api.md");
    if std::env::var_os("SKEP_RECORD").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    let is_current = std::fs::read_to_string(&path).is_ok_and(|kept| kept == page);
    assert!(
        is_current,
        "docs/reference/api.md is not current: run SKEP_RECORD=1 cargo test -p skep-docker --test docker reference"
    );
}

/// The sources of the daemon and of the APIs other than `api/docker` and `api/skep`.
fn other_crates() -> Vec<(String, syn::File)> {
    let apis = std::fs::read_dir(Path::new(HERE).join("..")).unwrap().map(|entry| entry.unwrap().path());
    let mut crates: Vec<_> = apis.filter(|path| !path.ends_with("docker") && !path.ends_with("skep")).collect();
    crates.sort();
    crates.extend(
        ["../../manager/observe", "../../manager/stacks", "../../daemon"].map(|path| Path::new(HERE).join(path)),
    );
    crates.iter().map(|path| path.join("src")).filter(|path| path.is_dir()).flat_map(|path| read(&path)).collect()
}

/// The paths below `/skep/` that a file registers, in whatever way.
fn own_paths(text: &str) -> Vec<String> {
    static PATH: LazyLock<Regex> = LazyLock::new(|| Regex::new(r#"\.(?:route|nest)\w*\(\s*"(/skep\b[^"]*)""#).unwrap());
    PATH.captures_iter(text).map(|found| found[1].to_owned()).collect()
}

fn read(dir: &Path) -> Vec<(String, syn::File)> {
    let mut paths: Vec<_> = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    let (dirs, files): (Vec<_>, Vec<_>) = paths.into_iter().partition(|path| path.is_dir());
    let files = files.iter().filter(|path| path.extension().is_some_and(|end| end == "rs"));
    let text = files.map(|path| std::fs::read_to_string(path).unwrap());
    let here = text.map(|text| (text.clone(), syn::parse_file(&text).unwrap()));
    here.chain(dirs.iter().flat_map(|dir| read(dir))).collect()
}

/// Routes as the router has them, without names of parameters: `GET /containers/{}/json`.
fn registered(text: &str) -> Vec<String> {
    let route = Regex::new(r#"\.route\(\s*"([^"]+)",\s*((?:\.?(?:get|post|put|delete|head)\([\w:]+\))+)"#).unwrap();
    let method = Regex::new(r"(get|post|put|delete|head)\(").unwrap();
    let one = |found: regex::Captures<'_>| {
        let path = found[1].trim_end_matches('/').to_owned();
        let all = method.captures_iter(&found[2]).map(|name| nameless(&format!("{} {path}", name[1].to_uppercase())));
        all.collect::<Vec<_>>()
    };
    route
        .captures_iter(text)
        .flat_map(one)
        .filter(|name| !name.contains("{*") && !name.contains(" /{}/skep/"))
        .collect()
}

fn nameless(route: &str) -> String {
    Regex::new(r"\{\w+\}").unwrap().replace_all(route, "{}").into_owned()
}

fn declared(file: &syn::File) -> Structs {
    let found = file.items.iter().filter_map(|item| match item {
        Item::Struct(found) => Some((found.ident.to_string(), found.clone())),
        _ => None,
    });
    found.collect()
}

/// `shared` has the queries that a file may take from others.
fn routes(file: &syn::File, shared: &Structs) -> Vec<Route> {
    let own = declared(file);
    let functions = file.items.iter().filter_map(|item| match item {
        Item::Fn(function) => route(function, &own, shared),
        _ => None,
    });
    functions.collect()
}

fn route(function: &ItemFn, own: &Structs, shared: &Structs) -> Option<Route> {
    let text = comment(&function.attrs);
    let form = Regex::new(r#"^`([A-Z]+ /[^`]*)`(?: \(Engine API, ([^,)]+), "([^"]+)"\))?(.*)$"#).unwrap();
    let found = form.captures(&text)?;
    let part = |number| found.get(number).map_or("", |part: regex::Match<'_>| part.as_str());
    let mut route = Route {
        name: found[1].to_owned(),
        group: part(2).to_owned(),
        title: part(3).to_owned(),
        note: part(4).trim_start_matches(['.', ':', ';', ',', ' ']).to_owned(),
        query: listed_query(&function.attrs),
        body: None,
    };
    for argument in &function.sig.inputs {
        let FnArg::Typed(argument) = argument else { continue };
        match wrapped(&argument.ty) {
            (outer, Some(inner)) if outer == "Query" && route.query.is_empty() => {
                let (name, _) = wrapped(inner);
                let query = own.get(&name).or_else(|| shared.get(&name));
                let query =
                    query.unwrap_or_else(|| panic!("the comment of {} needs a paragraph `Query: …`", route.name));
                route.query = names(query, &Structs::new());
            }
            (outer, Some(inner)) if outer == "Json" || outer == "AnyJson" => route.body = Some(wrapped(inner).0),
            _ => {}
        }
    }
    Some(route)
}

/// The names in the paragraph `Query:` of a comment.
fn listed_query(attributes: &[Attribute]) -> Vec<String> {
    let lines = doc_lines(attributes).skip_while(|line| !line.starts_with("Query:"));
    let text: String = lines.take_while(|line| !line.is_empty()).collect();
    text.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

fn names(of: &ItemStruct, types: &Structs) -> Vec<String> {
    fields(of, types).into_iter().map(|field| field.name).collect()
}

fn quoted(names: &[String]) -> String {
    names.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}

/// Types of requests. Of two with the same name, it has the first one.
fn structs(files: &[(String, syn::File)]) -> Structs {
    let mut all = Structs::new();
    for item in files.iter().flat_map(|(_, file)| &file.items) {
        if let Item::Struct(found) = item
            && attribute(&found.attrs, "derive").contains("Deserialize")
        {
            all.entry(found.ident.to_string()).or_insert_with(|| found.clone());
        }
    }
    all
}

/// The names that several types of requests have. A file may be listed twice.
fn ambiguous_names(files: &[(String, syn::File)]) -> BTreeSet<String> {
    let distinct: BTreeMap<_, _> = files.iter().map(|file| (&file.0, file)).collect();
    let mut seen = BTreeSet::new();
    let names = distinct.into_values().flat_map(|file| structs(std::slice::from_ref(file)).into_keys());
    names.filter(|name| !seen.insert(name.clone())).collect()
}

/// The last word of a type's path, and its last argument.
fn wrapped(of: &Type) -> (String, Option<&Type>) {
    let of = if let Type::Reference(reference) = of { &reference.elem } else { of };
    let Type::Path(path) = of else { return (String::new(), None) };
    let last = path.path.segments.last().unwrap();
    let PathArguments::AngleBracketed(arguments) = &last.arguments else { return (last.ident.to_string(), None) };
    let inner = arguments.args.iter().rev().find_map(|argument| match argument {
        GenericArgument::Type(inner) => Some(inner),
        _ => None,
    });
    (last.ident.to_string(), inner)
}

fn fields(of: &ItemStruct, types: &Structs) -> Vec<Field> {
    let rule = attribute(&of.attrs, "serde");
    let name = |field: &syn::Field| {
        let given = attribute(&field.attrs, "serde");
        let renamed = Regex::new(r#"rename = "([^"]+)""#).unwrap().captures(&given).map(|found| found[1].to_owned());
        let word = field.ident.as_ref().unwrap().to_string();
        renamed.unwrap_or_else(|| match rule.as_str() {
            rule if rule.contains("PascalCase") => word.split('_').map(capitalized).collect(),
            rule if rule.contains("camelCase") => {
                let (first, rest) = word.split_once('_').unwrap_or((&word, ""));
                first.to_owned() + &rest.split('_').map(capitalized).collect::<String>()
            }
            _ => word,
        })
    };
    let is_read = |field: &&syn::Field| field.ident.is_some() && attribute(&field.attrs, "serde").trim() != "skip";
    let shown = of.fields.iter().filter(is_read).map(|field| {
        let (kind, object) = kind(&field.ty, types);
        Field { name: name(field), kind, note: comment(&field.attrs), object }
    });
    shown.collect()
}

fn capitalized(word: &str) -> String {
    word.chars().take(1).flat_map(char::to_uppercase).chain(word.chars().skip(1)).collect()
}

/// A type in words of JSON, and the type of the objects in it.
fn kind(of: &Type, types: &Structs) -> (String, Option<String>) {
    if let Type::Array(list) = of {
        return (format!("list of {}", kind(&list.elem, types).0), None);
    }
    let inside = |inner: Option<&Type>| inner.map_or((String::new(), None), |inner| kind(inner, types));
    let (name, inner) = wrapped(of);
    match name.as_str() {
        "Option" | "Box" => inside(inner),
        "Vec" => match inside(inner) {
            (kind, object) if kind.is_empty() => ("list".to_owned(), object),
            (kind, object) => (format!("list of {kind}"), object),
        },
        "BTreeMap" => match inside(inner) {
            (kind, object) if kind.is_empty() => ("map".to_owned(), object),
            (kind, object) => (format!("map to {kind}"), object),
        },
        "String" => ("string".to_owned(), None),
        "bool" | "Flag" => ("boolean".to_owned(), None),
        "Filters" => ("filters".to_owned(), None),
        "Words" => ("list of string".to_owned(), None),
        "Empty" => ("`{}`".to_owned(), None),
        name if name.starts_with(['i', 'u', 'f']) && name[1..].parse::<u8>().is_ok() => ("number".to_owned(), None),
        name if types.contains_key(name) => (format!("[{name}](#{})", name.to_lowercase()), Some(name.to_owned())),
        _ => (String::new(), None),
    }
}

fn doc_lines(attributes: &[Attribute]) -> impl Iterator<Item = String> {
    attributes.iter().filter_map(|attribute| match &attribute.meta {
        Meta::NameValue(pair) if pair.path.is_ident("doc") => match &pair.value {
            Expr::Lit(text) => match &text.lit {
                Lit::Str(text) => Some(text.value().trim().to_owned()),
                _ => None,
            },
            _ => None,
        },
        _ => None,
    })
}

/// The first paragraph of the documentation, in one line.
fn comment(attributes: &[Attribute]) -> String {
    let text = doc_lines(attributes).take_while(|line| !line.is_empty()).collect::<Vec<_>>().join(" ");
    // Links of the source lead nowhere here.
    Regex::new(r"\[(`[^`]+`)\]").unwrap().replace_all(&text, "$1").replace('|', "\\|")
}

/// What is between the brackets of an attribute, as text.
fn attribute(attributes: &[Attribute], name: &str) -> String {
    let found = attributes.iter().filter_map(|attribute| match &attribute.meta {
        Meta::List(list) if list.path.is_ident(name) => Some(list.tokens.to_string()),
        _ => None,
    });
    found.collect::<Vec<_>>().join(", ")
}

/// `own_types` has the bodies of skep's own routes.
fn page(routes: &[Route], types: &Structs, own_types: &Structs) -> String {
    let mut page = HEAD.to_owned();
    let mut groups: BTreeMap<&str, Vec<&Route>> = BTreeMap::new();
    // Routes without a title are skep's own.
    for route in routes.iter().filter(|route| !route.title.is_empty()) {
        groups.entry(&route.group).or_default().push(route);
    }
    let mut bodies: VecDeque<String> = VecDeque::new();
    for (group, mut routes) in groups {
        routes.sort_by_key(|route| {
            let (method, path) = route.name.split_once(' ').unwrap();
            (path.to_owned(), method.to_owned())
        });
        write!(page, "\n## {group}\n\n| route | in Docker's reference | query | body |\n|---|---|---|---|\n").unwrap();
        for route in routes {
            let body = route.body.as_ref().filter(|body| types.contains_key(*body));
            bodies.extend(body.cloned());
            let body = body.map(|body| format!("[{body}](#{})", body.to_lowercase())).unwrap_or_default();
            let does =
                if route.note.is_empty() { route.title.clone() } else { format!("{}: {}", route.title, route.note) };
            writeln!(page, "| `{}` | {does} | {} | {body} |", route.name, quoted(&route.query)).unwrap();
        }
    }
    page += OWN_HEAD;
    page.extend(own_rows(routes, own_types));
    page += "\n## Bodies\n\nA field without a note does what Docker's reference says.\n";
    let mut shown = BTreeSet::new();
    while let Some(name) = bodies.pop_front() {
        if !shown.insert(name.clone()) {
            continue;
        }
        write!(page, "\n### {name}\n\n| field | value | note |\n|---|---|---|\n").unwrap();
        let refused = missing::of(&name);
        let known = fields(&types[&name], types);
        for field in known.iter().filter(|field| !refused.iter().any(|key| key.key == field.name)) {
            bodies.extend(field.object.clone());
            writeln!(page, "| `{}` | {} | {} |", field.name, field.kind, field.note).unwrap();
        }
        for key in refused {
            let flag = if key.flag.is_empty() { String::new() } else { format!(" (`{}`)", key.flag) };
            writeln!(page, "| `{}` | | refused{flag} |", key.key).unwrap();
        }
    }
    page
}

fn own_rows(routes: &[Route], types: &Structs) -> Vec<String> {
    let is_dockers = |name: &str| routes.iter().any(|route| route.name == name && !route.title.is_empty());
    let mut own: Vec<_> = routes.iter().filter(|route| !is_dockers(&route.name)).collect();
    own.sort_by_key(|route| route.name.split_once(' ').map(|(method, path)| (path, method)));
    let row = |route: &&Route| {
        let body = route.body.as_ref().and_then(|body| types.get(body)).map(|body| quoted(&names(body, types)));
        format!("| `{}` | {} | {} | {} |\n", route.name, route.note, quoted(&route.query), body.unwrap_or_default())
    };
    own.iter().map(row).collect()
}

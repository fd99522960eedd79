//! Prints the `x-route` that says the same as a service's labels for Traefik 2 and 3. The labels themselves stay for a
//! Traefik that the user runs.

mod middlewares;
mod rule;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use skep_proto::model::Labels;
use skep_proto::reference::Reference;
use skep_proto::settings::foreign_guards;
use skep_proto::text::printable;

use crate::problem::Problems;
use crate::stack::StackService;
use crate::yaml;

/// Routers of one service that are translated.
const MAX_ROUTERS: usize = 20;
/// In place of a guard that cannot be translated. It is no address, so the route is refused until the user has decided.
const UNDECIDED: &str = "WHO-MAY-ENTER";
/// In seconds.
const YEAR: u64 = 365 * 24 * 3600;

/// The options of one router, middleware or service of Traefik. Traefik ignores the case of keys, so they are in lower
/// case.
type Section<'a> = BTreeMap<String, &'a str>;
/// By name.
type Sections<'a> = BTreeMap<String, Section<'a>>;

/// One entry of `x-route`.
#[derive(Default)]
struct Entry {
    options: Vec<(&'static str, Value)>,
    /// What the router does that the entry does not.
    lacks: BTreeSet<String>,
    /// It only sends plain requests to HTTPS, which any route does.
    is_upgrade: bool,
    /// One of `lacks` may keep clients out.
    lacks_guard: bool,
}

/// Warns about each service that has routers and no route. A router may use the middlewares of any service.
/// `sources` are the services as the file has them, in the same order.
pub fn suggest_routes(sources: &[yaml::Entry], services: &[StackService], problems: &mut Problems) {
    if services.iter().flat_map(|service| service.spec.task.images()).any(is_traefik) {
        return;
    }
    let middlewares = sections(services.iter().flat_map(labels), "middlewares");
    for (service, source) in services.iter().zip(sources).filter(|(service, _)| !service.spec.has_routes()) {
        if labels(service).any(|labels| labels.get("traefik.enable").is_some_and(|flag| !is_true(flag))) {
            continue;
        }
        let routers = sections(labels(service), "routers");
        let backends = sections(labels(service), "services");
        let mut entries = Vec::new();
        let mut lacks = BTreeSet::<String>::new();
        // The requests of a router that is left out may fall to any entry.
        let mut loses_guarded_router = routers.len() > MAX_ROUTERS;
        for (at, (name, router)) in routers.iter().take(MAX_ROUTERS + 1).enumerate() {
            match Entry::of(router, &backends, &middlewares, exposed_port(source)) {
                _ if at == MAX_ROUTERS => drop(lacks.insert("further routers".into())),
                Some(entry) if entry.is_upgrade => {}
                Some(mut entry) => {
                    lacks.append(&mut entry.lacks);
                    entries.push(entry);
                }
                None => {
                    let mut used = router.get("middlewares").into_iter().flat_map(|names| list(names));
                    loses_guarded_router |= used.any(foreign_guards::may_be_guard);
                    lacks.insert(format!("the router {name}"));
                }
            }
        }
        for entry in entries.iter_mut().filter(|entry| entry.lacks_guard || loses_guarded_router) {
            match entry.options.iter_mut().find(|(option, _)| *option == "allow") {
                Some((_, known)) => *known = json!([known.take(), UNDECIDED]),
                None => entry.set("allow", UNDECIDED),
            }
            lacks.insert(format!("what may be a guard (replace or remove {UNDECIDED})"));
        }
        let entries: Vec<_> = entries.iter().map(Entry::to_string).collect();
        let routes = match &entries[..] {
            [] => continue,
            [only] => only.clone(),
            all => format!("[{}]", all.join(", ")),
        };
        let but = if lacks.is_empty() {
            String::new()
        } else {
            format!(", but WITHOUT {}", lacks.into_iter().collect::<Vec<_>>().join(", "))
        };
        // Compose reads `$` as a variable.
        let routes = routes.replace('$', "$$");
        let text = format!(
            "skep's gateway does not read Traefik's labels; unless you run Traefik, replace them by this route, which \
             says the same{but}: x-route: {routes}"
        );
        if problems.spend(text.len(), service.location) {
            problems.warn(service.location, printable(&text));
        }
    }
}

fn is_traefik(image: &str) -> bool {
    image.parse::<Reference>().is_ok_and(|image| image.familiar_name().rsplit('/').next() == Some("traefik"))
}

/// Traefik takes a container's only port if no label names one.
fn exposed_port(service: &yaml::Entry) -> Option<u16> {
    let yaml::Value::Sequence(ports) = &service.value.get("expose")?.value else { return None };
    let [only] = &ports[..] else { return None };
    only.as_text()?.trim_end_matches("/tcp").parse().ok()
}

fn labels(service: &StackService) -> impl Iterator<Item = &Labels> {
    service.spec.task.containers.iter().map(|container| &container.labels).chain([&*service.spec.annotations.labels])
}

/// Reads `traefik.http.KIND.NAME.OPTION`.
fn sections<'a>(all: impl Iterator<Item = &'a Labels>, kind: &str) -> Sections<'a> {
    let prefix = format!("traefik.http.{kind}.");
    let mut sections = Sections::new();
    for (key, value) in all.flatten().filter(|(key, _)| key.starts_with("traefik.")) {
        if let Some((name, option)) =
            key.to_ascii_lowercase().strip_prefix(&prefix).and_then(|rest| rest.split_once('.'))
        {
            sections.entry(name.to_owned()).or_default().insert(option.to_owned(), value);
        }
    }
    sections
}

fn is_true(text: &str) -> bool {
    text.eq_ignore_ascii_case("true")
}

fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

impl Entry {
    /// `None` if no route matches the same requests, or it leads to Traefik itself.
    fn of(
        router: &Section<'_>,
        backends: &Sections<'_>,
        middlewares: &Sections<'_>,
        exposed: Option<u16>,
    ) -> Option<Self> {
        let rule = rule::parse(router.get("rule")?)?;
        let mut entry = Self::default();
        let one_or_all = |all: &[&str]| if let [only] = all { json!(only) } else { json!(all) };
        entry.set("host", if rule.hosts.is_empty() { json!("*") } else { one_or_all(&rule.hosts) });
        if !rule.paths.is_empty() {
            entry.set("path", one_or_all(&rule.paths));
        }
        if rule.is_exact {
            entry.set("exact", true);
        }
        let backend = match router.get("service") {
            Some(name) => Some(backends.get(&name.to_ascii_lowercase())?),
            None if backends.len() == 1 => backends.values().next(),
            None => None,
        };
        for (option, value) in backend.into_iter().flatten() {
            match option.trim_prefix("loadbalancer.") {
                "server.port" => entry.set("port", value.parse::<u16>().ok()?),
                "server.scheme" => entry.set("protocol", *value),
                "passhostheader" if is_true(value) => {}
                "sticky" | "sticky.cookie" if !is_true(value) => {}
                sticky if sticky.starts_with("sticky") => entry.set("sticky", true),
                other => entry.lack(format!("the load balancer's {other}")),
            }
        }
        if !entry.has("port") {
            match exposed {
                Some(port) => entry.set("port", port),
                None => entry.lack("the port (add `port`, unless it is 80)".into()),
            }
        }
        let points: Vec<_> = router.get("entrypoints").into_iter().flat_map(|names| list(names)).collect();
        for point in points.iter().filter(|point| !["web", "http", "websecure", "https"].contains(point)) {
            entry.lack_guard(format!("the entry point {point} (routes are on the public ports)"));
        }
        if let Some(options) = router.get("tls.options") {
            entry.lack_guard(format!("the TLS options {options}"));
        }
        let has_tls = router.iter().any(|(key, value)| key.starts_with("tls.") || (key == "tls" && is_true(value)));
        if !has_tls && !points.is_empty() && points.iter().all(|point| ["web", "http"].contains(point)) {
            entry.set("tls", "none");
        }
        middlewares::add(&mut entry, &rule, router.get("middlewares").unwrap_or(&""), middlewares);
        entry.drop_ineffective_hsts();
        entry.is_upgrade &= !has_tls && entry.has("tls");
        Some(entry)
    }

    /// Traefik takes flags that browsers ignore, and a route refuses them.
    fn drop_ineffective_hsts(&mut self) {
        let time = self.options.iter().find(|(option, _)| *option == "hsts").and_then(|(_, time)| time.as_str());
        let seconds: u64 = time.and_then(|time| time.strip_suffix('s')?.parse().ok()).unwrap_or_default();
        if seconds == 0 {
            self.options.retain(|(option, _)| !option.starts_with("hsts"));
        } else if self.has("hsts-preload") && (seconds < YEAR || !self.has("hsts-subdomains")) {
            self.options.retain(|(option, _)| *option != "hsts-preload");
            self.lack("stsPreload, which has no effect without subdomains and a year".into());
        }
    }

    fn has(&self, option: &str) -> bool {
        self.options.iter().any(|(known, _)| *known == option)
    }

    /// Mappings are merged. Any other option has one value, so a different second one is reported.
    fn set(&mut self, option: &'static str, value: impl Into<Value>) {
        match (self.options.iter_mut().find(|(known, _)| *known == option), value.into()) {
            (Some((_, Value::Object(known))), Value::Object(more)) => known.extend(more),
            (Some((_, known)), value) if *known == value => {}
            (Some(_), _) if ["allow", "forward-auth"].contains(&option) => {
                self.lack_guard(format!("a second {option}"))
            }
            (Some(_), _) => self.lack(format!("a second {option}")),
            (None, value) => self.options.push((option, value)),
        }
    }

    fn lack_guard(&mut self, what: String) {
        self.lacks_guard = true;
        self.lack(what);
    }

    fn lack(&mut self, what: String) {
        self.lacks.insert(what);
    }
}

/// JSON is YAML, so the values need no other quoting.
impl std::fmt::Display for Entry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{{{}}}",
            self.options.iter().map(|(key, value)| format!("{key}: {value}")).collect::<Vec<_>>().join(", ")
        )
    }
}

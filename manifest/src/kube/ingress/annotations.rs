//! The annotations of ingress-nginx and Traefik. One that is not understood is refused: ignoring it may open a site.

use skep_proto::labels::{ROUTE_LABEL, family};
use skep_proto::model::{Labels, route};
use skep_proto::settings::{self, Object, foreign_guards};

use super::filters::{self, Outcome};
use crate::kube::meta::Meta;
use crate::problem::Problems;

const NGINX: &str = "nginx.ingress.kubernetes.io/";
const TRAEFIK: &str = "traefik.ingress.kubernetes.io/";
/// The usual names of Traefik's public entry points, and whether each has TLS. Any other may be a private one.
const ENTRY_POINTS: [(&str, bool); 4] = [("web", false), ("http", false), ("websecure", true), ("https", true)];
/// They tune nginx, or name what skep names itself.
const IGNORED: [&str; 18] = [
    "auth-cache-duration",
    "auth-cache-key",
    "auth-keepalive",
    "auth-keepalive-requests",
    "auth-keepalive-timeout",
    "auth-realm",
    "affinity-mode",
    "client-body-buffer-size",
    "proxy-buffer-size",
    "proxy-buffering",
    "proxy-buffers-number",
    "proxy-connect-timeout",
    "proxy-http-version",
    "proxy-request-buffering",
    "proxy-send-timeout",
    "session-cookie-expires",
    "session-cookie-max-age",
    "session-cookie-name",
];

#[derive(Debug, Default)]
pub struct Options {
    /// Options of routes, by name.
    pub route: Labels,
    /// The Secret whose key `auth` has the users.
    pub users: Option<String>,
    /// The ConfigMap with headers for responses.
    pub headers: Option<String>,
    pub redirects_www: bool,
    pub rewrite: Option<String>,
    pub is_regex: bool,
    /// All its hosts have TLS.
    pub has_tls: bool,
    /// Plain requests are redirected even for hosts without TLS.
    pub forces_https: bool,
    /// Why a guard has no effect. A stored Ingress may have such a guard.
    pub ignored_guard: String,
}

pub fn read(meta: &Meta, problems: &mut Problems) -> Options {
    let mut options = Options::default();
    let nginx = |name: &str| meta.annotations.get(&format!("{NGINX}{name}")).map_or("", String::as_str);
    for (key, value) in &meta.annotations {
        let refuse = |problems: &mut Problems, why| problems.add(meta.location, format!("the annotation {key} {why}"));
        let Some(name) = key.strip_prefix(NGINX) else {
            options.read_foreign(key, value, meta, problems);
            continue;
        };
        if let Some(outcome) = filters::read(name, nginx, &mut options.route) {
            match outcome {
                Outcome::Followed => {}
                Outcome::NoEffect => problems.warn(meta.location, format!("the annotation {key} has no effect")),
                Outcome::Refused(why) => {
                    problems.add(meta.location, format!("the annotation {key} is not supported with this value: {why}"))
                }
            }
            continue;
        }
        let mut set = |option: &str, value: &str| drop(options.route.insert(option.to_owned(), value.to_owned()));
        match (name, value.to_ascii_lowercase().as_str()) {
            ("backend-protocol", protocol @ ("http" | "https" | "grpc")) => set("protocol", protocol),
            ("ssl-redirect", "false") if nginx("force-ssl-redirect") != "true" => set("redirect-http", "false"),
            ("force-ssl-redirect", "true") => options.forces_https = true,
            ("proxy-body-size", size) => set("max-body", size),
            ("proxy-read-timeout", seconds) => set("timeout", &format!("{}s", seconds.trim_end_matches('s'))),
            ("whitelist-source-range" | "allowlist-source-range", networks) => set("allow", networks),
            ("affinity", "cookie") => set("sticky", "true"),
            ("canary", "true") => set("weight", Some(nginx("canary-weight")).filter(|n| !n.is_empty()).unwrap_or("0")),
            ("auth-type", "basic") if nginx("auth-secret").is_empty() => refuse(problems, "needs auth-secret"),
            ("auth-secret", _) => options.users = Some(value.clone()),
            ("custom-headers", _) => options.headers = Some(value.clone()),
            ("from-to-www-redirect", flag) => options.redirects_www = flag == "true",
            ("rewrite-target", _) => options.rewrite = Some(value.clone()),
            ("use-regex", flag) => options.is_regex = flag == "true",
            ("ssl-redirect" | "force-ssl-redirect" | "canary" | "canary-weight", _)
            | ("auth-type", "basic")
            | ("auth-secret-type", "auth-file") => {}
            _ if IGNORED.contains(&name) => problems.warn(meta.location, format!("the annotation {key} has no effect")),
            _ => refuse(problems, "is not supported by skep, or not with this value"),
        }
    }
    let of_ingress = settings::options(ROUTE_LABEL).filter(|(_, setting)| setting.objects.contains(&Object::Ingress));
    for (option, value) in family(&meta.annotations, ROUTE_LABEL) {
        if route::secret_in(&format!("{ROUTE_LABEL}.{option}"), value).is_some()
            || settings::option(ROUTE_LABEL, option).is_none()
        {
            let key = format!("{ROUTE_LABEL}.{option}");
            let names = of_ingress.clone().map(|(name, _)| name).collect::<Vec<_>>().join(", ");
            problems.add(
                meta.location,
                format!("an Ingress cannot have the annotation {key}={value}; it may have {names}"),
            );
        }
        options.route.insert(option.to_owned(), value.to_owned());
    }
    options
}

impl Options {
    /// For an annotation that is not of ingress-nginx.
    fn read_foreign(&mut self, key: &str, value: &str, meta: &Meta, problems: &mut Problems) {
        let why = match key.strip_prefix(TRAEFIK) {
            Some("router.tls") => return self.has_tls |= value.eq_ignore_ascii_case("true"),
            Some("router.entrypoints") => {
                let has_tls =
                    |name: &str| ENTRY_POINTS.iter().find(|(known, _)| *known == name.trim()).map(|one| one.1);
                if let Some(all) = value.split(',').map(has_tls).collect::<Option<Vec<_>>>() {
                    return self.has_tls |= !all.contains(&false);
                }
                "names an entry point that skep lacks; all routes are on the public ports"
            }
            Some(_) => return problems.add(meta.location, format!("the annotation {key} is not supported by skep")),
            None if foreign_guards::is_annotation(key) => "is for another controller, and guards nothing here",
            None => return,
        };
        self.ignored_guard = format!("the annotation {key} {why}");
        let advice = format!("use {NGINX}allowlist-source-range, auth-secret or auth-url instead");
        problems.refuse_if_new(meta.location, format!("{}: {advice}", self.ignored_guard));
    }

    pub fn has_guard(&self) -> bool {
        self.users.is_some() || ["allow", "forward-auth"].iter().any(|option| self.route.contains_key(*option))
    }

    /// Whether nginx would apply a guard to more than the segments below the path.
    pub fn is_guarded_pattern(&self, path: &str) -> bool {
        let rest = self.prefix(path).filter(|(prefix, _)| !(prefix.is_empty() || prefix.ends_with('/')));
        let is_open_ended = rest.is_some_and(|(prefix, _)| ["", "/?(.*)"].contains(&&path[prefix.len()..]));
        self.has_guard() && (self.is_regex || self.rewrite.is_some()) && is_open_ended
    }

    /// The prefix that a path means, and whether it is stripped. `None` for any other regular expression or rewriting.
    pub fn prefix<'a>(&self, path: &'a str) -> Option<(&'a str, bool)> {
        let endings: &[&str] = match self.rewrite.as_deref() {
            None if self.is_regex => &["(/|$)(.*)", "/?(.*)", "/(.*)", "/.*", ""],
            None => return Some((path.trim_suffix("/*"), false)),
            Some("/$2") => &["(/|$)(.*)"],
            Some("/$1") => &["/?(.*)", "/(.*)"],
            // Charts still have this from before ingress-nginx 0.22, where it changed nothing.
            Some("/") if path == "/" => return Some((path, false)),
            Some(_) => &[],
        };
        let prefix = endings.iter().find_map(|ending| path.strip_suffix(ending))?;
        (!prefix.contains(|c| "()[]{}|^$*+?\\".contains(c))).then_some((prefix, self.rewrite.is_some()))
    }
}

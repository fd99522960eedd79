//! Labels and annotations by which other proxies keep clients out. skep reads none of them, so a route beside them would
//! be open.

use std::collections::HashSet;

use crate::model::Labels;
use crate::model::route::Route;

/// Parts of the domains of ingress controllers' annotations.
const CONTROLLERS: [&str; 11] =
    ["ingress", "nginx", "haproxy", "traefik", "kong", "contour", "apisix", "caddy", "envoy", "istio", "zalando"];
/// In a key without its separators.
const GUARDS: [&str; 16] = [
    "auth",
    "allowlist",
    "whitelist",
    "denylist",
    "blacklist",
    "blocklist",
    "sourcerange",
    "inboundcidrs",
    "remoteip",
    "clientip",
    "jwt",
    "oidc",
    "snippet",
    "middlewares",
    "plugin",
    "skipperfilter",
];
/// Parts of the usual names of Traefik's middlewares that keep nobody out.
const HARMLESS: [&str; 11] =
    ["redirect", "https", "compress", "gzip", "header", "hsts", "cors", "strip", "ratelimit", "retry", "buffer"];

/// For an annotation of an Ingress.
pub fn is_annotation(key: &str) -> bool {
    key.split_once('/')
        .is_some_and(|(domain, name)| CONTROLLERS.iter().any(|word| domain.contains(word)) && has_any(name, &GUARDS))
}

/// The keys of Traefik's, caddy-docker-proxy's and ingress-nginx's guards among the labels of a service or a container.
pub(super) fn labels(all: &Labels) -> impl Iterator<Item = &str> {
    // One that is defined elsewhere may be anything.
    let may_guard = |reference: &str| {
        let name = reference.trim().split('@').next().unwrap_or_default();
        let prefix = format!("traefik.http.middlewares.{name}.");
        let is_defined = all.range(prefix.clone()..).next().is_some_and(|(key, _)| key.starts_with(&prefix));
        !is_defined && !name.is_empty() && may_be_guard(name)
    };
    // As on Authelia itself, whose labels define the middleware for other services.
    let has_router = all.keys().any(|key| key.starts_with("traefik.http.routers."));
    let lists =
        all.iter().filter(|(key, _)| key.starts_with("traefik.") && key.to_ascii_lowercase().ends_with(".middlewares"));
    let references =
        lists.flat_map(|(_, list)| list.split(',')).filter_map(|reference| reference.trim().split('@').next());
    let used: HashSet<String> = references.map(str::to_ascii_lowercase).collect();
    let is_for_others = move |name: &str| has_router && !used.contains(&name.to_ascii_lowercase());
    let is_guard = move |key: &str, value: &str| match key.split('.').collect::<Vec<_>>()[..] {
        ["traefik", "http", "middlewares", _, "chain", ..] | ["traefik", "http", "routers", _, "middlewares"] => {
            value.split(',').any(may_guard)
        }
        ["traefik", "http", "middlewares", name, kind, ..] => has_any(kind, &GUARDS) && !is_for_others(name),
        ["traefik", "frontend", kind, ..] => has_any(kind, &GUARDS),
        [proxy, ref directives @ ..] if proxy == "caddy" || proxy.starts_with("caddy_") => {
            directives.iter().any(|directive| has_any(directive, &GUARDS) && !directive.starts_with('@'))
        }
        ["nginx", "ingress", ..] => is_annotation(key),
        _ => false,
    };
    let of_proxies = all.iter().filter(|(key, _)| ["traefik.", "caddy", "nginx."].iter().any(|p| key.starts_with(p)));
    of_proxies.filter(move |(key, value)| is_guard(key, value)).map(|(key, _)| key.as_str())
}

/// For a middleware of which only the name is known.
pub fn may_be_guard(name: &str) -> bool {
    names_guard(name) || !has_any(name, &HARMLESS)
}

/// For an option of a middleware.
pub fn names_guard(text: &str) -> bool {
    has_any(text, &GUARDS)
}

/// Whether the route has a guard of the kind that the key names: a list of addresses, or a login.
pub(super) fn is_matched_by(key: &str, route: &Route) -> bool {
    // Users choose the name in `traefik.http.KIND.NAME.OPTION`.
    let option = key.strip_prefix("traefik.http.").and_then(|rest| rest.splitn(3, '.').nth(2)).unwrap_or(key);
    if has_any(option, &["list", "sourcerange", "remoteip", "clientip"]) {
        !route.allow.is_empty()
    } else if has_any(option, &["auth", "jwt", "oidc"]) {
        !route.basic_auth.is_empty() || route.forward_auth().is_some()
    } else {
        route.has_guard()
    }
}

fn has_any(name: &str, words: &[&str]) -> bool {
    let plain = name.to_ascii_lowercase().replace(['-', '_', '.'], "");
    words.iter().any(|word| plain.contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The keys are from the manuals of Traefik 1 and 3, and of caddy-docker-proxy.
    #[test]
    fn guards_are_told_from_other_labels() {
        let count = |text: &str| {
            let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
            labels(&pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()).count()
        };
        for guarded in [
            "traefik.http.middlewares.a.basicauth.users=x traefik.http.routers.r.middlewares=a",
            "traefik.http.middlewares.a.forwardAuth.address=x",
            "traefik.http.middlewares.a.ipallowlist.sourcerange=x",
            "traefik.http.routers.r.middlewares=gzip,authelia@docker",
            "traefik.http.routers.r.middlewares=secured@file",
            "traefik.frontend.auth.basic.users=x",
            "caddy.basicauth.bob=x",
            "nginx.ingress.kubernetes.io/whitelist-source-range=x",
            "caddy_1.forward_auth=x",
            "caddy.@internal.remote_ip=x",
        ] {
            assert_eq!(count(guarded), 1, "{guarded}");
        }
        for open in [
            "traefik.enable=true traefik.http.routers.auth.rule=x",
            "traefik.http.middlewares.a.forwardAuth.address=x traefik.http.routers.auth.rule=x",
            "traefik.http.middlewares.auth.compress=true traefik.http.routers.r.middlewares=auth",
            "traefik.http.routers.r.middlewares=redirect-to-https@file",
            "caddy=auth.example.com caddy.reverse_proxy=x",
        ] {
            assert_eq!(count(open), 0, "{open}");
        }
    }

    #[test]
    fn only_annotations_of_controllers_are_guards() {
        let guards = "ingress.kubernetes.io/auth-type nginx.org/basic-auth-secret haproxy.org/allow-list \
                      alb.ingress.kubernetes.io/inbound-cidrs konghq.com/plugins";
        guards.split(' ').for_each(|key| assert!(is_annotation(key), "{key}"));
        let others = "checksum/auth cert-manager.io/cluster-issuer kubernetes.io/ingress.class nginx.org/proxy-buffers";
        others.split(' ').for_each(|key| assert!(!is_annotation(key), "{key}"));
    }
}

//! Traefik's middlewares as options of a route.

use serde_json::{Value, json};
use skep_proto::settings::foreign_guards;
use skep_proto::units::parse_duration;

use super::rule::Rule;
use super::{Entry, Section, Sections, is_true, list};

/// Middlewares of one router that are read; chains may form a circle.
const MAX_MIDDLEWARES: usize = 50;
/// Options whose value is that of a route's option.
const RENAMED: [(&str, &str); 10] = [
    ("ipallowlist.sourcerange", "allow"),
    ("ipwhitelist.sourcerange", "allow"),
    ("buffering.maxrequestbodybytes", "max-body"),
    ("forwardauth.authresponseheaders", "forward-auth-headers"),
    ("headers.accesscontrolalloworiginlist", "cors-origins"),
    ("headers.accesscontrolallowmethods", "cors-methods"),
    ("headers.accesscontrolallowheaders", "cors-headers"),
    ("headers.accesscontrolexposeheaders", "cors-expose"),
    ("headers.accesscontrolmaxage", "cors-max-age"),
    ("headers.stsseconds", "hsts"),
];
const FLAGS: [(&str, &str); 4] = [
    ("compress", "compress"),
    ("headers.accesscontrolallowcredentials", "cors-credentials"),
    ("headers.stsincludesubdomains", "hsts-subdomains"),
    ("headers.stspreload", "hsts-preload"),
];

/// An option that sets a header of responses.
struct HeaderOption {
    option: &'static str,
    name: &'static str,
    /// The value that a flag sets. Other options set their own value.
    fixed: Option<&'static str>,
}

const HEADERS: [HeaderOption; 7] = [
    HeaderOption { option: "headers.framedeny", name: "x-frame-options", fixed: Some("DENY") },
    HeaderOption { option: "headers.contenttypenosniff", name: "x-content-type-options", fixed: Some("nosniff") },
    HeaderOption { option: "headers.browserxssfilter", name: "x-xss-protection", fixed: Some("1; mode=block") },
    HeaderOption { option: "headers.customframeoptionsvalue", name: "x-frame-options", fixed: None },
    HeaderOption { option: "headers.contentsecuritypolicy", name: "content-security-policy", fixed: None },
    HeaderOption { option: "headers.referrerpolicy", name: "referrer-policy", fixed: None },
    HeaderOption { option: "headers.permissionspolicy", name: "permissions-policy", fixed: None },
];
/// Parts of the names of headers with credentials. Plans end up in the logs of CI jobs.
const SECRET_NAMES: [&str; 6] = ["auth", "cookie", "key", "pass", "secret", "token"];
/// The gateway does this unasked, or another option has it.
const IMPLIED: [&str; 7] = [
    "forwardauth.trustforwardheader",
    "headers.addvaryheader",
    "headers.forcestsheader",
    "headers.sslredirect",
    "ratelimit.burst",
    "ratelimit.period",
    "redirectscheme.permanent",
];

pub fn add<'a>(entry: &mut Entry, rule: &Rule<'_>, names: &'a str, all: &Sections<'a>) {
    let mut waiting: Vec<_> = list(names).take(MAX_MIDDLEWARES + 1).collect();
    let mut read = 0;
    while let Some(reference) = waiting.get(read).copied() {
        if read == MAX_MIDDLEWARES {
            return entry.lack_guard("further middlewares".into());
        }
        read += 1;
        let name = ["@docker", "@swarm"].iter().find_map(|own| reference.strip_suffix(own)).unwrap_or(reference);
        let Some(middleware) = all.get(&name.to_ascii_lowercase()) else {
            entry.lacks_guard |= foreign_guards::may_be_guard(name);
            entry.lack(format!("the middleware {reference}"));
            continue;
        };
        for (option, value) in middleware {
            if option == "chain.middlewares" {
                waiting.extend(list(value).take(MAX_MIDDLEWARES + 1));
            } else if translate(entry, rule, middleware, option, value).is_none() {
                entry.lacks_guard |= foreign_guards::names_guard(option);
                entry.lack(format!("{option} of the middleware {name}"));
            }
        }
    }
}

/// `None` if a route has no such option. Values of `basicauth` are never printed.
fn translate(entry: &mut Entry, rule: &Rule<'_>, all: &Section<'_>, option: &str, value: &str) -> Option<()> {
    let header = |name: &str, value: &str| json!({name: value});
    if let Some((_, own)) = RENAMED.iter().find(|(name, _)| *name == option) {
        let unit = if ["hsts", "cors-max-age"].contains(own) { "s" } else { "" };
        entry.set(own, format!("{}{unit}", value.trim()));
    } else if let Some((_, own)) = FLAGS.iter().find(|(name, _)| *name == option) {
        is_true(value).then(|| entry.set(own, true));
    } else if let Some(HeaderOption { name, fixed, .. }) = HEADERS.iter().find(|known| known.option == option) {
        let is_overridden = option == "headers.framedeny" && all.contains_key("headers.customframeoptionsvalue");
        if fixed.is_none() || (is_true(value) && !is_overridden) {
            entry.set("response-headers", header(name, fixed.unwrap_or(value)));
        }
    } else if let Some(name) = option.strip_prefix("headers.customresponseheaders.") {
        entry.set("response-headers", header(name, value));
    } else if let Some(name) = option.strip_prefix("headers.customrequestheaders.") {
        let is_secret = !value.is_empty() && SECRET_NAMES.iter().any(|part| name.contains(part));
        entry.set("request-headers", header(name, if is_secret { "(hidden)" } else { value }));
    } else {
        match option {
            "forwardauth.address" => entry.set("forward-auth", value),
            "ratelimit.average" if value == "0" => {}
            "ratelimit.average" => entry.set("rate-limit", rate(value, all)?),
            "redirectscheme.scheme" if value == "https" => entry.is_upgrade = true,
            "stripprefix.prefixes" if list(value).eq(rule.paths.iter().copied()) => entry.set("strip-path", true),
            "basicauth.users" | "basicauth.usersfile" => entry.set("basic-auth", "SECRET-WITH-THE-USERS"),
            _ => IMPLIED.contains(&option).then_some(())?,
        }
    }
    Some(())
}

/// Traefik's defaults are a period of a second and a burst of one.
fn rate(average: &str, all: &Section<'_>) -> Option<Value> {
    let period = all.get("ratelimit.period").unwrap_or(&"1");
    let seconds = period.parse().ok().or_else(|| Some(parse_duration(period)?.as_secs()))?;
    let (unit, length) =
        [("s", 1u64), ("m", 60), ("h", 3600)].into_iter().find(|(_, length)| length.is_multiple_of(seconds))?;
    let count = average.parse::<u64>().ok()?.checked_mul(length / seconds)?;
    Some(format!("{count}/{unit} burst {}", all.get("ratelimit.burst").unwrap_or(&"1")).into())
}

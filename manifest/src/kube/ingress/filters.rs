//! The annotations of ingress-nginx for authentication services, CORS, rate limits, redirects and headers.

use skep_proto::model::Labels;
use skep_proto::model::route::filters::forward_auth::ForwardAuth;

struct CorsOption {
    option: &'static str,
    annotation: &'static str,
    /// ingress-nginx's default.
    default: &'static str,
}

const CORS_HEADERS: &str =
    "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";

const CORS: [CorsOption; 4] = [
    CorsOption { option: "cors-origins", annotation: "cors-allow-origin", default: "*" },
    CorsOption {
        option: "cors-methods",
        annotation: "cors-allow-methods",
        default: "GET,PUT,POST,DELETE,PATCH,OPTIONS",
    },
    CorsOption { option: "cors-headers", annotation: "cors-allow-headers", default: CORS_HEADERS },
    CorsOption { option: "cors-expose", annotation: "cors-expose-headers", default: "" },
];
const BURST_MULTIPLIER: u32 = 5;
/// Each with the annotation whose translation reads it.
const PARTS: [(&str, &str); 11] = [
    ("cors-allow-origin", "enable-cors"),
    ("cors-allow-methods", "enable-cors"),
    ("cors-allow-headers", "enable-cors"),
    ("cors-expose-headers", "enable-cors"),
    ("cors-allow-credentials", "enable-cors"),
    ("cors-max-age", "enable-cors"),
    ("permanent-redirect-code", "permanent-redirect"),
    ("temporal-redirect-code", "temporal-redirect"),
    ("limit-burst-multiplier", "limit-"),
    ("limit-whitelist", "limit-"),
    ("limit-allowlist", "limit-"),
];

pub enum Outcome {
    Followed,
    /// It belongs to another annotation, which is missing.
    NoEffect,
    /// With the reason.
    Refused(&'static str),
}

/// Adds the options for one annotation; `None` if it is not one of these. `nginx` returns any other by its name.
pub fn read<'a>(name: &str, nginx: impl Fn(&str) -> &'a str, route: &mut Labels) -> Option<Outcome> {
    let or = |name: &str, default: &'a str| Some(nginx(name).trim()).filter(|text| !text.is_empty()).unwrap_or(default);
    let is_on = |main: &str| match main {
        "enable-cors" => nginx(main) == "true",
        "limit-" => ["limit-rps", "limit-rpm"].iter().any(|name| or(name, "0") != "0"),
        _ => !nginx(main).is_empty(),
    };
    if let Some((_, main)) = PARTS.iter().find(|(part, _)| *part == name) {
        return Some(if is_on(main) { Outcome::Followed } else { Outcome::NoEffect });
    }
    let mut set = |option: &str, value: &str| {
        if !value.is_empty() {
            route.insert(option.to_owned(), value.to_owned());
        }
    };
    match (name, or(name, "")) {
        ("auth-url", url) if ForwardAuth::parse(url).is_none() => {
            return Some(Outcome::Refused("it needs a path, at least /, and may have no variable but $host"));
        }
        ("auth-url", url) => set("forward-auth", url),
        ("auth-signin", url) => set("forward-auth-sign-in", url),
        ("auth-response-headers", names) => set("forward-auth-headers", names),
        ("enable-cors", "true") => {
            CORS.iter().for_each(|cors| set(cors.option, or(cors.annotation, cors.default)));
            set("cors-max-age", &format!("{}s", or("cors-max-age", "1728000")));
            // Browsers never send credentials where all origins are allowed.
            set(
                "cors-credentials",
                if or("cors-allow-origin", "*") == "*" { "" } else { or("cors-allow-credentials", "true") },
            );
        }
        ("limit-rps" | "limit-rpm", _) if is_on("limit-") => {
            let Some(rates) = rates(&|name| or(name, "0")) else { return Some(Outcome::Refused("limits are numbers")) };
            set("rate-limit", &rates);
            set("rate-limit-exempt", or("limit-allowlist", or("limit-whitelist", "")));
        }
        ("permanent-redirect", _) if is_on("temporal-redirect") => return Some(Outcome::NoEffect),
        ("permanent-redirect" | "temporal-redirect", url) if !url.is_empty() => {
            set("redirect-url", url);
            set(
                "redirect-status",
                or(&format!("{name}-code"), if name == "temporal-redirect" { "302" } else { "301" }),
            );
        }
        ("app-root", path) => set("redirect-root", path),
        ("configuration-snippet", snippet) => match headers_of(snippet) {
            Some(lines) => set("response-headers", &lines),
            None => return Some(Outcome::Refused("a snippet may only have more_set_headers \"NAME: VALUE\";")),
        },
        ("auth-method", "GET")
        | ("auth-signin-redirect-param", "rd")
        | ("enable-cors" | "enable-global-auth", "false")
        | ("limit-rps" | "limit-rpm", "0" | "") => {}
        _ => return None,
    }
    Some(Outcome::Followed)
}

pub struct ServiceUrl<'a> {
    pub name: &'a str,
    pub namespace: &'a str,
    /// The rest of the URL.
    pub target: &'a str,
}

/// Splits a URL like `http://NAME.NAMESPACE.svc.cluster.local:9091/PATH`.
pub fn service_in(url: &str) -> Option<ServiceUrl<'_>> {
    let (_, rest) = url.split_once("://")?;
    let (authority, target) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let host = authority.split(':').next()?.trim_end_matches('.');
    let (name, namespace) = host.trim_suffix(".cluster.local").strip_suffix(".svc")?.split_once('.')?;
    Some(ServiceUrl { name, namespace, target: if target.is_empty() { "/" } else { target } })
}

/// `number` returns an annotation, or `0`.
fn rates<'a>(number: &dyn Fn(&str) -> &'a str) -> Option<String> {
    let multiplier = Some(number("limit-burst-multiplier").parse().ok()?).filter(|given| *given > 0);
    let mut rates = Vec::new();
    for (name, unit) in [("limit-rps", "s"), ("limit-rpm", "m")] {
        let count: u32 = number(name).parse().ok()?;
        let burst = count.saturating_mul(multiplier.unwrap_or(BURST_MULTIPLIER));
        if count > 0 {
            rates.push(format!("{count}/{unit} burst {burst}"));
        }
    }
    Some(rates.join(","))
}

/// The headers of a snippet, if each of its lines sets one to a text without variables or escapes.
fn headers_of(snippet: &str) -> Option<String> {
    let header = |line: &str| {
        let quoted = line.strip_circumfix("more_set_headers", ';')?.trim();
        let quote = quoted.chars().next().filter(|first| ['"', '\''].contains(first))?;
        quoted[1..].strip_suffix(quote).filter(|text| !text.contains([quote, '$', '\\'])).map(str::to_owned)
    };
    let lines = snippet.lines().map(str::trim).filter(|line| !(line.is_empty() || line.starts_with('#')));
    Some(lines.map(header).collect::<Option<Vec<_>>>()?.join("\n"))
}

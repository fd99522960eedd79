//! What a route does to requests and responses beside passing them on. These options need cluster version 15.

pub mod cors;
pub mod forward_auth;
pub mod headers;
pub mod rate;
pub mod template;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use ipnet::IpNet;

use self::cors::Cors;
use self::forward_auth::ForwardAuth;
use self::headers::Header;
use self::rate::Rate;
use self::template::Template;
use super::error::{Expected, RouteFault};
use crate::labels::{
    ROUTE_AUTH_HEADERS_LABEL, ROUTE_AUTH_SIGN_IN_LABEL, ROUTE_COMPRESS_LABEL, ROUTE_CORS_CREDENTIALS_LABEL,
    ROUTE_CORS_EXPOSE_LABEL, ROUTE_CORS_HEADERS_LABEL, ROUTE_CORS_MAX_AGE_LABEL, ROUTE_CORS_METHODS_LABEL,
    ROUTE_CORS_ORIGINS_LABEL, ROUTE_FORWARD_AUTH_LABEL, ROUTE_HSTS_LABEL, ROUTE_HSTS_PRELOAD_LABEL,
    ROUTE_HSTS_SUBDOMAINS_LABEL, ROUTE_LABEL, ROUTE_RATE_EXEMPT_LABEL, ROUTE_RATE_LIMIT_LABEL,
    ROUTE_REDIRECT_ROOT_LABEL, ROUTE_REDIRECT_STATUS_LABEL, ROUTE_REDIRECT_URL_LABEL, ROUTE_REQUEST_HEADERS_LABEL,
    ROUTE_RESPONSE_HEADERS_LABEL,
};
use crate::settings::{self, Value};

/// Each option, with the one that it needs.
const OPTIONS: [(&str, Option<&str>); 20] = [
    (ROUTE_REQUEST_HEADERS_LABEL, None),
    (ROUTE_RESPONSE_HEADERS_LABEL, None),
    (ROUTE_HSTS_LABEL, None),
    (ROUTE_HSTS_SUBDOMAINS_LABEL, Some(ROUTE_HSTS_LABEL)),
    (ROUTE_HSTS_PRELOAD_LABEL, Some(ROUTE_HSTS_LABEL)),
    (ROUTE_CORS_ORIGINS_LABEL, None),
    (ROUTE_CORS_METHODS_LABEL, Some(ROUTE_CORS_ORIGINS_LABEL)),
    (ROUTE_CORS_HEADERS_LABEL, Some(ROUTE_CORS_ORIGINS_LABEL)),
    (ROUTE_CORS_EXPOSE_LABEL, Some(ROUTE_CORS_ORIGINS_LABEL)),
    (ROUTE_CORS_CREDENTIALS_LABEL, Some(ROUTE_CORS_ORIGINS_LABEL)),
    (ROUTE_CORS_MAX_AGE_LABEL, Some(ROUTE_CORS_ORIGINS_LABEL)),
    (ROUTE_FORWARD_AUTH_LABEL, None),
    (ROUTE_AUTH_HEADERS_LABEL, Some(ROUTE_FORWARD_AUTH_LABEL)),
    (ROUTE_AUTH_SIGN_IN_LABEL, Some(ROUTE_FORWARD_AUTH_LABEL)),
    (ROUTE_RATE_LIMIT_LABEL, None),
    (ROUTE_RATE_EXEMPT_LABEL, Some(ROUTE_RATE_LIMIT_LABEL)),
    (ROUTE_COMPRESS_LABEL, None),
    (ROUTE_REDIRECT_URL_LABEL, None),
    (ROUTE_REDIRECT_STATUS_LABEL, None),
    (ROUTE_REDIRECT_ROOT_LABEL, None),
];
/// Bytes of an option's value.
const MAX_VALUE: usize = 8 << 10;
/// The least `max-age` that hstspreload.org accepts.
const PRELOAD_AGE: Duration = Duration::from_secs(31_536_000);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filters {
    pub request_headers: Vec<Header>,
    pub response_headers: Vec<Header>,
    /// The value of `Strict-Transport-Security`.
    pub hsts: Option<String>,
    pub cors: Option<Cors>,
    pub forward_auth: Option<ForwardAuth>,
    /// A request must be within all of them.
    pub rates: Vec<Rate>,
    pub rate_exempt: Vec<IpNet>,
    pub compresses: bool,
    /// It is also the route's `redirect_to`, but no path is appended to it.
    pub redirect_url: Option<Template>,
    pub redirect_status: u16,
    /// For requests of the route's own path.
    pub redirect_root: Option<Template>,
}

/// The grammars of the values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Syntax {
    Headers,
    /// Of headers or methods.
    Names,
    /// Names of headers that the gateway may set.
    OwnNames,
    Origins,
    AuthUrl,
    Rates,
    Template,
}

/// Valid options by their keys in the table of settings.
struct Options<'a>(BTreeMap<&'static str, &'a str>);

/// For a key of the table of settings.
pub fn is_option(key: &str) -> bool {
    OPTIONS.iter().any(|(own, _)| *own == key)
}

impl Filters {
    /// `None` if no option of a route is a filter. An error continues "the label …".
    pub(super) fn read(all: &[(&str, &str)]) -> Result<Option<Self>, RouteFault> {
        let mut options = Options(BTreeMap::new());
        for (name, text) in all {
            let Some(setting) = settings::option(ROUTE_LABEL, name).filter(|one| is_option(one.key)) else { continue };
            let invalid = || RouteFault::Value {
                option: (*name).to_owned(),
                value: crate::text::clip(text).to_owned(),
                what: Expected::Type(&setting.kind),
            };
            setting.kind.parse(text).ok_or_else(invalid)?;
            options.0.insert(setting.key, text);
        }
        if options.0.is_empty() {
            return Ok(None);
        }
        let name = |key: &'static str| &key[ROUTE_LABEL.len() + 1..];
        for (key, needed) in OPTIONS.iter().filter(|(key, _)| options.0.contains_key(key)) {
            if let Some(needed) = needed.filter(|needed| !options.0.contains_key(needed)) {
                return Err(RouteFault::MissingOption { option: name(key), needed: name(needed) });
            }
        }
        let has_target = all.iter().any(|(name, _)| *name == "redirect-to");
        match (has_target, options.0.contains_key(ROUTE_REDIRECT_URL_LABEL)) {
            (true, true) => Err(RouteFault::TwoRedirects),
            (false, false) if options.0.contains_key(ROUTE_REDIRECT_STATUS_LABEL) => Err(RouteFault::NoRedirect),
            _ => options.filters().map(Some),
        }
    }
}

impl Syntax {
    pub fn accepts(self, text: &str) -> bool {
        text.len() <= MAX_VALUE
            && match self {
                Self::Headers => headers::parse(text).is_some(),
                Self::Names => headers::names(text).is_some(),
                Self::OwnNames => headers::own_names(text).is_some(),
                Self::Origins => cors::origins(text).is_some(),
                Self::AuthUrl => ForwardAuth::parse(text).is_some(),
                Self::Rates => rate::parse(text).is_some(),
                Self::Template => Template::parse(text).is_some(),
            }
    }

    /// What a value may be.
    pub fn describe(self) -> &'static str {
        match self {
            Self::Headers => {
                "at most 64 lines and 8 KiB of ASCII like X-Frame-Options: DENY, without Host and the headers of the \
                 connection and the body's encoding"
            }
            Self::Names => "a list of at most 64 names",
            Self::OwnNames => "a list of headers like Remote-User,Remote-Groups",
            Self::Origins => "* or a list like https://app.example.com,https://*.example.com:8443",
            Self::AuthUrl => "a URL of a service or a route, like http://authelia:9091/api/authz/forward-auth",
            Self::Rates => "up to four rates like 10/s, 300/m or 1000/h burst 50",
            Self::Template => {
                "a URL or a path, with no variables but $scheme, $host, $http_host, $request_method, $request_uri and \
                 $escaped_request_uri"
            }
        }
    }
}

impl<'a> Options<'a> {
    fn filters(&self) -> Result<Filters, RouteFault> {
        let forward_auth = ForwardAuth::parse(self.text(ROUTE_FORWARD_AUTH_LABEL)).map(|auth| ForwardAuth {
            headers: headers::own_names(self.text(ROUTE_AUTH_HEADERS_LABEL))
                .unwrap_or_else(|| forward_auth::IDENTITY.map(str::to_owned).into()),
            sign_in: Template::parse(self.text(ROUTE_AUTH_SIGN_IN_LABEL)),
            ..auth
        });
        Ok(Filters {
            request_headers: headers::parse(self.text(ROUTE_REQUEST_HEADERS_LABEL)).unwrap_or_default(),
            response_headers: headers::parse(self.text(ROUTE_RESPONSE_HEADERS_LABEL)).unwrap_or_default(),
            hsts: self.hsts()?,
            cors: self.cors()?,
            forward_auth,
            rates: rate::parse(self.text(ROUTE_RATE_LIMIT_LABEL)).unwrap_or_default(),
            rate_exempt: match self.value(ROUTE_RATE_EXEMPT_LABEL) {
                Some(Value::Networks(networks)) => networks,
                _ => Vec::new(),
            },
            compresses: self.flag(ROUTE_COMPRESS_LABEL),
            redirect_url: Template::parse(self.text(ROUTE_REDIRECT_URL_LABEL)),
            redirect_status: self.text(ROUTE_REDIRECT_STATUS_LABEL).parse().expect("it is one of the table's numbers"),
            redirect_root: Template::parse(self.text(ROUTE_REDIRECT_ROOT_LABEL)),
        })
    }

    /// RFC 6797 section 6.1.
    fn hsts(&self) -> Result<Option<String>, RouteFault> {
        let Some(age) = self.value(ROUTE_HSTS_LABEL).and_then(Value::duration) else { return Ok(None) };
        let rest = match (self.flag(ROUTE_HSTS_SUBDOMAINS_LABEL), self.flag(ROUTE_HSTS_PRELOAD_LABEL)) {
            (false, false) => "",
            (true, false) => "; includeSubDomains",
            (true, true) if age >= PRELOAD_AGE => "; includeSubDomains; preload",
            (_, true) => return Err(RouteFault::Preload),
        };
        Ok(Some(format!("max-age={}{rest}", age.as_secs())))
    }

    fn cors(&self) -> Result<Option<Cors>, RouteFault> {
        let Some(origins) = cors::origins(self.text(ROUTE_CORS_ORIGINS_LABEL)) else { return Ok(None) };
        let list = |key| headers::names(self.text(key)).unwrap_or_default().join(", ");
        let cors = Cors {
            origins,
            methods: list(ROUTE_CORS_METHODS_LABEL),
            headers: list(ROUTE_CORS_HEADERS_LABEL),
            expose: list(ROUTE_CORS_EXPOSE_LABEL),
            has_credentials: self.flag(ROUTE_CORS_CREDENTIALS_LABEL),
            max_age: self.value(ROUTE_CORS_MAX_AGE_LABEL).and_then(Value::duration).unwrap_or_default(),
        };
        if cors.has_credentials && cors.is_public() {
            return Err(RouteFault::PublicCredentials);
        }
        Ok(Some(cors))
    }

    /// The table's default if it is not set.
    fn text(&self, key: &str) -> &'a str {
        self.0.get(key).copied().or_else(|| Some(settings::find(key)?.default)).unwrap_or_default()
    }

    fn value(&self, key: &str) -> Option<Value<'a>> {
        settings::find(key)?.kind.parse(Some(self.text(key)).filter(|text| !text.is_empty())?)
    }

    fn flag(&self, key: &str) -> bool {
        self.value(key) == Some(Value::Flag(true))
    }
}

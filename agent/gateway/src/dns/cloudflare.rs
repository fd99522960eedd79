//! Cloudflare's API, version 4: "List Zones", and "List", "Create", "Update" and "Delete DNS Record".

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use http_body_util::{BodyExt, Limited};
use hyper::header::{CONTENT_TYPE, RETRY_AFTER};
use hyper::{Method, StatusCode};
use parking_lot::Mutex;
use serde_json::{Value, json};
use skep_backend::way_in::{DnsError, Update, Zone, wildcards};

use self::budget::Budget;
use super::addresses::{Entry, steps};
use super::{Record, RecordChange, TTL};

mod budget;
#[cfg(test)]
mod tests;

const API: &str = "https://api.cloudflare.com/client/v4";
const TIMEOUT: Duration = Duration::from_secs(30);
/// Bytes of an answer.
const MAX_ANSWER: usize = 1 << 20;
const AUTOMATIC_TTL: u32 = 1;

/// What is remembered between calls.
pub struct Cloudflare {
    base: String,
    /// The paths of the zones' records, until a request fails.
    zones: Mutex<BTreeMap<String, String>>,
    budget: Mutex<Budget>,
}

impl Default for Cloudflare {
    fn default() -> Self {
        Self { base: API.to_owned(), zones: Mutex::default(), budget: Mutex::default() }
    }
}

struct Api<'a> {
    client: reqwest::Client,
    shared: &'a Cloudflare,
    token: &'a str,
}

pub async fn change(shared: &Cloudflare, record: &Record<'_>, change: RecordChange) -> Result<(), DnsError> {
    let (api, records) = Api::open(shared, record.zone, record.secret).await?;
    let named = api.call(Method::GET, &format!("{records}?type=TXT&name={}&per_page=1000", record.name), None).await?;
    let is_own = |one: &&Value| one["content"].as_str().is_some_and(|text| text.trim_matches('"') == record.value);
    match (change, named.as_array().into_iter().flatten().filter(is_own).find_map(id)) {
        (RecordChange::Add, None) => {
            let new =
                json!({"type": "TXT", "name": record.name, "content": format!("\"{}\"", record.value), "ttl": TTL});
            api.call(Method::POST, &records, Some(new)).await.map(drop)
        }
        (RecordChange::Remove, Some(id)) => api.call(Method::DELETE, &format!("{records}/{id}"), None).await.map(drop),
        (RecordChange::Add, Some(_)) | (RecordChange::Remove, None) => Ok(()),
    }
}

pub async fn list(shared: &Cloudflare, zone: &Zone<'_>, name: &str) -> Result<Vec<Entry>, DnsError> {
    let (api, records) = Api::open(shared, zone.name, zone.secret).await?;
    Ok(api.entries(&records, name).await?.into_iter().map(|(entry, _)| entry).collect())
}

/// A name behind Cloudflare's proxy stays there, also if a wildcard has put it there. Its records have no TTL of their own.
pub async fn write(shared: &Cloudflare, zone: &Zone<'_>, name: &str, update: &Update) -> Result<(), DnsError> {
    let (api, records) = Api::open(shared, zone.name, zone.secret).await?;
    let found = api.entries(&records, name).await?;
    let mut is_proxied = proxy_of(&found);
    for wildcard in wildcards(name, zone.name) {
        if is_proxied.is_none() {
            is_proxied = proxy_of(&api.entries(&records, &wildcard).await?);
        }
    }
    let ttl = update.ttl_seconds.max(TTL);
    let is_proxied = is_proxied.unwrap_or_default();
    let path = |one: &Value| id(one).map(|id| format!("{records}/{id}")).ok_or(DnsError::CloudflareNoId);
    let entries: Vec<_> = found.iter().map(|(entry, _)| entry.clone()).collect();
    for (change, entry) in steps(&entries, update) {
        if change == RecordChange::Add {
            let (kind, value) = entry.kind_and_value();
            let (content, proxied) = if kind == "TXT" { (format!("\"{value}\""), false) } else { (value, is_proxied) };
            let ttl = if proxied { AUTOMATIC_TTL } else { ttl };
            let new = json!({"type": kind, "name": name, "content": content, "ttl": ttl, "proxied": proxied});
            api.call(Method::POST, &records, Some(new)).await?;
        } else if let Some((_, one)) = found.iter().find(|(known, _)| *known == entry) {
            api.call(Method::DELETE, &path(one)?, None).await?;
        }
    }
    for (entry, one) in &found {
        if matches!(entry, Entry::Address(kept) if update.addresses.contains(kept)) && !is_proxied && one["ttl"] != ttl
        {
            api.call(Method::PATCH, &path(one)?, Some(json!({"ttl": ttl}))).await?;
        }
    }
    Ok(())
}

/// Whether a name is behind the proxy; `None` if it leads nowhere.
fn proxy_of(found: &[(Entry, Value)]) -> Option<bool> {
    found.iter().filter(|(entry, _)| !matches!(entry, Entry::Owner(_))).map(|(_, one)| one["proxied"] == true).max()
}

/// It becomes a part of a path.
fn id(object: &Value) -> Option<&str> {
    object["id"].as_str().filter(|id| !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_alphanumeric()))
}

impl<'a> Api<'a> {
    /// Also returns the path of the zone's records.
    async fn open(shared: &'a Cloudflare, zone: &str, secret: &'a str) -> Result<(Self, String), DnsError> {
        let client = crate::acme::http_client().timeout(TIMEOUT).redirect(reqwest::redirect::Policy::none()).build();
        let api =
            Api { client: client.map_err(|error| DnsError::HttpClient(error.into()))?, shared, token: secret.trim() };
        let known = shared.zones.lock().get(zone).cloned();
        if let Some(records) = known {
            return Ok((api, records));
        }
        let zones = api.call(Method::GET, &format!("/zones?name={zone}"), None).await?;
        let unknown = || DnsError::CloudflareNoZone { zone: zone.to_owned() };
        let records = format!("/zones/{}/dns_records", id(&zones[0]).ok_or_else(unknown)?);
        shared.zones.lock().insert(zone.to_owned(), records.clone());
        Ok((api, records))
    }

    /// Each with its object.
    async fn entries(&self, records: &str, name: &str) -> Result<Vec<(Entry, Value)>, DnsError> {
        let named = self.call(Method::GET, &format!("{records}?name={name}&per_page=1000"), None).await?;
        let mut found = Vec::new();
        for one in named.as_array().ok_or(DnsError::CloudflareNoList)? {
            let text = |key: &str| one[key].as_str().unwrap_or_default();
            found.extend(Entry::parse(text("type"), text("content"))?.map(|entry| (entry, one.clone())));
        }
        Ok(found)
    }

    /// Returns the `result` of the answer.
    async fn call(&self, method: Method, path: &str, body: Option<Value>) -> Result<Value, DnsError> {
        self.shared.budget.lock().spend(Instant::now())?;
        let mut request = self.client.request(method, format!("{}{path}", self.shared.base)).bearer_auth(self.token);
        if let Some(body) = body {
            request = request.header(CONTENT_TYPE, "application/json").body(body.to_string());
        }
        let response = request.send().await.map_err(|error| DnsError::CloudflareSilent(error.without_url().into()))?;
        let (head, body) = http::Response::<reqwest::Body>::from(response).into_parts();
        let body = Limited::new(body, MAX_ANSWER).collect().await.map_err(DnsError::CloudflareBody)?;
        let mut answer: Value = serde_json::from_slice(&body.to_bytes()).unwrap_or_default();
        if head.status.is_success() && answer["success"] != false && answer.get("result").is_some() {
            return Ok(answer["result"].take());
        }
        if head.status == StatusCode::TOO_MANY_REQUESTS {
            let seconds = head.headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
            self.shared.budget.lock().pause(seconds.map(Duration::from_secs), Instant::now());
        } else {
            // A zone that was created again, or in the account of another token, has another id.
            self.shared.zones.lock().clear();
        }
        let why = answer["errors"][0]["message"].as_str().unwrap_or("it names no reason");
        Err(DnsError::CloudflareRefused { status: head.status.to_string(), why: why.to_owned() })
    }
}

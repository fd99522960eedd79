//! Cloudflare's API, version 4: "List Zones", and "List", "Create" and "Delete DNS Record".

use std::time::Duration;

use http_body_util::{BodyExt, Limited};
use hyper::Method;
use hyper::header::CONTENT_TYPE;
use serde_json::{Value, json};

use super::{Change, Record, TTL};

#[cfg(test)]
mod tests;

pub const API: &str = "https://api.cloudflare.com/client/v4";
const TIMEOUT: Duration = Duration::from_secs(30);
/// Bytes of an answer.
const MAX_ANSWER: usize = 1 << 20;

struct Api<'a> {
    client: reqwest::Client,
    base: &'a str,
    token: &'a str,
}

pub async fn change(base: &str, record: &Record<'_>, change: Change) -> Result<(), String> {
    let client = crate::acme::http_client().timeout(TIMEOUT).redirect(reqwest::redirect::Policy::none()).build();
    let api = Api { client: client.map_err(|error| skep_proto::chain(&error))?, base, token: record.secret.trim() };
    let zones = api.call(Method::GET, &format!("/zones?name={}", record.zone), None).await?;
    let unknown = || format!("Cloudflare has no zone {} that the token may read", record.zone);
    let records = format!("/zones/{}/dns_records", id(&zones[0]).ok_or_else(unknown)?);
    let named = api.call(Method::GET, &format!("{records}?type=TXT&name={}&per_page=1000", record.name), None).await?;
    let is_own = |one: &&Value| one["content"].as_str().is_some_and(|text| text.trim_matches('"') == record.value);
    match (change, named.as_array().into_iter().flatten().filter(is_own).find_map(id)) {
        (Change::Add, None) => {
            let new =
                json!({"type": "TXT", "name": record.name, "content": format!("\"{}\"", record.value), "ttl": TTL});
            api.call(Method::POST, &records, Some(new)).await.map(drop)
        }
        (Change::Remove, Some(id)) => api.call(Method::DELETE, &format!("{records}/{id}"), None).await.map(drop),
        (Change::Add, Some(_)) | (Change::Remove, None) => Ok(()),
    }
}

/// It becomes a part of a path.
fn id(object: &Value) -> Option<&str> {
    object["id"].as_str().filter(|id| !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_alphanumeric()))
}

impl Api<'_> {
    /// Returns the `result` of the answer.
    async fn call(&self, method: Method, path: &str, body: Option<Value>) -> Result<Value, String> {
        let mut request = self.client.request(method, format!("{}{path}", self.base)).bearer_auth(self.token);
        if let Some(body) = body {
            request = request.header(CONTENT_TYPE, "application/json").body(body.to_string());
        }
        let silent = |why: String| format!("Cloudflare does not answer: {why}");
        let response = request.send().await.map_err(|error| silent(skep_proto::chain(&error.without_url())))?;
        let (head, body) = http::Response::<reqwest::Body>::from(response).into_parts();
        let body = Limited::new(body, MAX_ANSWER).collect().await.map_err(|error| silent(error.to_string()))?;
        let mut answer: Value = serde_json::from_slice(&body.to_bytes()).unwrap_or_default();
        if head.status.is_success() && answer["success"] != false && answer.get("result").is_some() {
            return Ok(answer["result"].take());
        }
        let why = answer["errors"][0]["message"].as_str().unwrap_or("it names no reason");
        Err(format!("Cloudflare answers {}: {why}", head.status))
    }
}

//! Against a mock that follows Cloudflare's API documentation. Nothing here has run against Cloudflare itself.

use std::sync::Arc;

use hyper::body::Incoming;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;

use super::*;

const ZONE: &str = "023e105f4ecef8ad9ca31a8372d0c353";

type Records = Arc<Mutex<Vec<Value>>>;

async fn answer(records: Records, request: Request<Incoming>) -> Result<Response<String>, !> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    let failure = |status: u16, code: u32, message: &str| {
        let body = json!({"success": false, "errors": [{"code": code, "message": message}], "result": null});
        Ok(Response::builder().status(status).body(body.to_string()).unwrap())
    };
    if head.headers["authorization"] == "Bearer hasty" {
        return Ok(Response::builder().status(429).header("retry-after", "3600").body(String::new()).unwrap());
    }
    if head.headers["authorization"] != "Bearer right" {
        return failure(403, 9109, "Invalid access token");
    }
    let has = |pair: &str| head.uri.query().unwrap_or_default().split('&').any(|sent| sent == pair);
    let path: Vec<_> = head.uri.path().split('/').skip(3).collect();
    let mut records = records.lock();
    let result = match (head.method.as_str(), &path[..]) {
        ("GET", ["zones"]) if has("name=example.com") => json!([{"id": ZONE, "name": "example.com"}]),
        ("GET", ["zones"]) => json!([]),
        ("GET", ["zones", ZONE, "dns_records"]) => {
            records.iter().filter(|one| has(&format!("name={}", one["name"].as_str().unwrap()))).cloned().collect()
        }
        ("POST", ["zones", ZONE, "dns_records"]) if head.headers["content-type"] == "application/json" => {
            let mut new: Value = serde_json::from_slice(&body).unwrap();
            if records.iter().any(|known| known["name"] == new["name"] && known["content"] == new["content"]) {
                return failure(400, 81058, "An identical record already exists.");
            }
            new["id"] = format!("{:032x}", records.len()).into();
            records.push(new.clone());
            new
        }
        ("DELETE", ["zones", ZONE, "dns_records", id]) => {
            records.retain(|known| known["id"] != *id);
            // The documentation shows this answer without `success`.
            return Ok(Response::new(json!({"result": {"id": id}}).to_string()));
        }
        _ => return failure(404, 7003, "Could not route to the path"),
    };
    Ok(Response::new(json!({"success": true, "errors": [], "messages": [], "result": result}).to_string()))
}

async fn start() -> (Cloudflare, Records) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let records = Records::default();
    let base = format!("http://{}/client/v4", listener.local_addr().unwrap());
    let shared = Arc::clone(&records);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let records = Arc::clone(&shared);
            let service = hyper::service::service_fn(move |request| answer(Arc::clone(&records), request));
            tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
    (Cloudflare { base, ..Cloudflare::default() }, records)
}

#[tokio::test]
async fn changes_may_be_repeated_and_leave_the_record_of_another_order() {
    let (base, records) = start().await;
    let [first, second] = ["first", "second"].map(|value| Record::example(value, "right\n"));
    for (record, step) in [
        (&first, RecordChange::Add),
        (&second, RecordChange::Add),
        (&first, RecordChange::Add),
        (&first, RecordChange::Remove),
        (&first, RecordChange::Remove),
    ] {
        change(&base, record, step).await.unwrap();
    }
    let id = format!("{:032x}", 1);
    let name = "_acme-challenge.example.com";
    assert_eq!(*records.lock(), [json!({"id": id, "type": "TXT", "name": name, "content": "\"second\"", "ttl": 60})]);
}

#[tokio::test]
async fn a_wrong_token_and_an_unknown_zone_are_named() {
    let (base, _) = start().await;
    let refused = change(&base, &Record::example("a", "wrong"), RecordChange::Add).await;
    assert_eq!(refused.unwrap_err().to_string(), "Cloudflare answers 403 Forbidden: Invalid access token");
    let unknown =
        change(&base, &Record { zone: "example.org", ..Record::example("a", "right") }, RecordChange::Add).await;
    assert!(unknown.unwrap_err().to_string().contains("no zone example.org"));
}

#[tokio::test]
async fn new_addresses_stay_behind_the_proxy_and_leave_other_records() {
    let (base, records) = start().await;
    let name = "example.com";
    let mail = json!({"id": "b", "type": "TXT", "name": name, "content": "v=spf1 -all"});
    let old = json!({"id": "a", "type": "A", "name": name, "content": "192.0.2.1", "proxied": true});
    records.lock().extend([old, mail.clone()]);
    let zone = Zone { name, provider: crate::dns::DnsProvider::Cloudflare, secret: "right" };
    let new = std::net::IpAddr::from([192, 0, 2, 2]);
    let update = Update { addresses: [new].into(), owner: Some("own".into()), ..Update::default() };
    for _ in 0..2 {
        write(&base, &zone, name, &update).await.unwrap();
    }
    assert_eq!(list(&base, &zone, name).await.unwrap(), vec![Entry::Owner("own".into()), Entry::Address(new)]);
    let records = records.lock();
    assert_eq!((&records[0], &records[2]["proxied"]), (&mail, &json!(true)));
}

#[tokio::test]
async fn a_name_inherits_the_proxy_of_its_nearest_wildcard() {
    let (base, records) = start().await;
    let wildcard =
        |name, proxied| json!({"id": "a", "type": "A", "name": name, "content": "192.0.2.1", "proxied": proxied});
    // An interrupted write has left this mark.
    let mark = json!({"id": "b", "type": "TXT", "name": "marked.example.com", "content": "skep-cluster=own"});
    records.lock().extend([wildcard("*.example.com", true), wildcard("*.open.example.com", false), mark]);
    let zone = Zone { name: "example.com", provider: crate::dns::DnsProvider::Cloudflare, secret: "right" };
    let update = Update { addresses: [[192, 0, 2, 2].into()].into(), owner: Some("own".into()), ..Update::default() };
    for (name, is_proxied) in [("shop", true), ("a.b", true), ("marked", true), ("a.open", false)] {
        write(&base, &zone, &format!("{name}.example.com"), &update).await.unwrap();
        assert_eq!(records.lock().last().unwrap()["proxied"], is_proxied, "{name}");
    }
}

#[tokio::test]
async fn no_request_follows_a_demand_for_a_pause() {
    let (base, records) = start().await;
    assert!(
        change(&base, &Record::example("a", "hasty"), RecordChange::Add).await.unwrap_err().to_string().contains("429")
    );
    let refused = change(&base, &Record::example("a", "right"), RecordChange::Add).await;
    assert_eq!(refused.unwrap_err().to_string(), "Cloudflare has asked for a pause between requests");
    assert!(records.lock().is_empty());
}

//! What is counted and logged of one request. It is a guard, because hyper drops a request's future when its client
//! leaves.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode};
use serde_json::{Value, json};
use skep_proto::model::traffic::{SLOW, Tally};

use crate::connection::Client;
use crate::table::RouteTarget;

/// The codes of gRPC that OpenTelemetry's conventions count as errors of the server: UNKNOWN, DEADLINE_EXCEEDED,
/// UNIMPLEMENTED, INTERNAL, UNAVAILABLE and DATA_LOSS.
const GRPC_FAILURES: [&str; 6] = ["2", "4", "12", "13", "14", "15"];

pub struct Exchange {
    pub client: Arc<Client>,
    pub began: Instant,
    target: Option<Arc<RouteTarget>>,
    stage: Stage,
    /// The version that was drawn first.
    pub is_canary: bool,
    /// Also if another attempt has succeeded.
    pub has_failed: bool,
    has_grpc_error: bool,
    /// It is counted for its version already.
    is_tallied: bool,
    pub retries: u64,
    pub bytes: u64,
    /// And the time until then.
    status: Option<(StatusCode, Duration)>,
    line: Option<Value>,
    /// For the list of the slowest paths.
    pub path: Option<http::uri::PathAndQuery>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// It is not meant for a task, so it neither wakes a service nor judges a canary.
    Local,
    Forwarded,
    /// Its response is a stream, and is counted already.
    Stream,
}

impl Exchange {
    pub fn begin(client: &Arc<Client>) -> Self {
        client.activity.open.fetch_add(1, Relaxed);
        client.activity.progress.fetch_add(1, Relaxed);
        let client = Arc::clone(client);
        let began = Instant::now();
        let stage = Stage::Local;
        let has_grpc_error = false;
        let is_tallied = false;
        Self {
            client,
            began,
            target: Default::default(),
            stage,
            is_canary: Default::default(),
            has_failed: Default::default(),
            has_grpc_error,
            is_tallied,
            retries: Default::default(),
            bytes: Default::default(),
            status: Default::default(),
            line: Default::default(),
            path: None,
        }
    }

    /// Without the query, which may have tokens.
    pub fn log(&mut self, head: &Parts, client: IpAddr, host: &str) {
        let time = jiff::Timestamp::now().to_string();
        let method = head.method.as_str();
        let path = head.uri.path();
        self.line = Some(json!({"time": time, "client": client, "method": method, "host": host, "path": path}));
    }

    pub fn count_for(&mut self, target: &Arc<RouteTarget>) {
        self.target = Some(Arc::clone(target));
    }

    pub fn forward_to(&mut self, target: &Arc<RouteTarget>) {
        if self.target.as_ref().is_none_or(|known| !Arc::ptr_eq(known, target)) {
            self.count_for(target);
        }
        target.counters.values().change_in_flight(1, self.began);
        self.stage = Stage::Forwarded;
    }

    pub fn answered(&mut self, status: StatusCode, is_stream: bool) {
        self.status = Some((status, self.began.elapsed()));
        self.has_failed |= status.is_server_error();
        if is_stream {
            self.count(1);
            self.stage = Stage::Stream;
        }
    }

    /// gRPC answers 200, and has its result in the trailers, or in the head of a response without a body.
    pub fn read_grpc_status(&mut self, fields: &HeaderMap) {
        self.has_grpc_error |=
            fields.get("grpc-status").is_some_and(|code| GRPC_FAILURES.iter().any(|bad| code == bad));
    }

    /// Counts it as a failure of its version now: a canary must not pass while its requests wait for their timeout.
    pub fn hangs(&mut self) {
        self.tally(true);
    }

    fn tally(&mut self, has_failed: bool) {
        if self.is_tallied {
            return;
        }
        let Some(target) = &self.target else { return };
        self.is_tallied = true;
        let mut values = target.counters.values();
        let tally = Tally { requests: 1, failures: has_failed.into() };
        if self.is_canary { &mut values.canary } else { &mut values.stable }.add(tally);
        if self.is_canary && has_failed {
            self.client.gateway.urgent.notify_one();
        }
    }

    fn count(&mut self, streams: i32) {
        if self.stage == Stage::Forwarded {
            // Without a status, its client has given up.
            self.tally(self.has_failed || self.has_grpc_error || self.status.is_none());
        }
        let Some(target) = &self.target else { return };
        let mut values = target.counters.values();
        values.streams = values.streams.saturating_add_signed(streams);
        values.counts.bytes += self.bytes;
        if let Some((status, latency)) = self.status
            && self.stage != Stage::Stream
        {
            values.counts.count(if self.has_grpc_error { 500 } else { status.as_u16() }, latency);
            values.counts.retries += self.retries;
            if let (Some(path), true) = (&self.path, latency >= SLOW) {
                values.counts.rank(path.path(), u64::try_from(latency.as_millis()).unwrap_or(u64::MAX));
            }
        }
        if self.stage == Stage::Forwarded {
            values.change_in_flight(-1, Instant::now());
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        self.count(-i32::from(self.stage == Stage::Stream));
        let activity = &self.client.activity;
        activity.progress.fetch_add(1, Relaxed);
        activity.open.fetch_sub(1, Relaxed);
        if self.status.is_none() {
            activity.abandoned.fetch_add(1, Relaxed);
        }
        if let Some(mut line) = self.line.take() {
            // nginx's number for a client that has left.
            line["status"] = self.status.map_or(499, |(status, _)| status.as_u16()).into();
            line["seconds"] = self.began.elapsed().as_secs_f64().into();
            line["bytes"] = self.bytes.into();
            line["service"] = self.target.as_ref().map(|target| target.backend.members.load().name.clone()).into();
            self.client.gateway.log.write(line);
        }
    }
}

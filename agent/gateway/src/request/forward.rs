//! Finds a task that takes a request, and waits for the head of its response.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use hyper::body::{Body, Incoming};
use hyper::client::conn::TrySendError;
use hyper::{Request, Response};
use skep_proto::model::route::Route;
use tokio::time::timeout;

use super::body::{self, Upload};
use super::exchange::Exchange;
use super::headers::has_unknown_coding;
use super::local_response::LocalResponse;
use crate::table::counters::Counters;
use crate::table::task::{AVOID_REFUSING, Lease, Task};
use crate::table::{RouteTarget, logins, socket};

/// For one route of a node.
const MAX_HELD: u32 = 1000;
/// How often a repeatable request is sent to tasks that may have read it.
const MAX_SENDS: u64 = 3;
/// A task gets this many times its share of the held requests at once, so that later tasks get some too.
const RELEASE: u32 = 4;
/// A request without an answer for this time counts against its version. Long polls count against both alike.
const HANGS_AFTER: Duration = Duration::from_secs(10);

struct Held<'a>(&'a Counters);

/// Any request moves on to another task while none of it was sent; after that only a repeatable one does. `mark` names
/// the task of a sticky session.
pub async fn send(
    exchange: &mut Exchange,
    target: &Arc<RouteTarget>,
    options: &Route,
    mark: Option<u64>,
    mut request: Request<Upload>,
) -> Result<(Response<Incoming>, Lease), LocalResponse> {
    let has_body = !request.body().is_end_stream();
    let is_repeatable = request.method().is_idempotent() && !has_body;
    let is_login = logins::is_login(request.headers());
    exchange.forward_to(target);
    loop {
        let mut lease = acquire(exchange, target, options.hold, mark, is_repeatable).await?;
        if is_login {
            lease.reserve_for(exchange.client.logins.get_or_init(Arc::default));
        }
        let copy = is_repeatable.then(|| (request.method().clone(), request.uri().clone(), request.headers().clone()));
        let may_repeat = is_repeatable && exchange.retries + 1 < MAX_SENDS;
        let sent = {
            let mut sent = std::pin::pin!(lease.send(request));
            let mut seen = exchange.client.activity.progress.load(Relaxed);
            let mut waited = Duration::ZERO;
            loop {
                let period = options.timeout.saturating_sub(waited).min(socket::CHECK);
                if let Ok(sent) = timeout(period, &mut sent).await {
                    break Some(sent);
                }
                if may_repeat && lease.is_silent() && target.backend.members.load().has_other_than(&lease.task) {
                    break None;
                }
                // An upload may take any time.
                let progress = exchange.client.activity.progress.load(Relaxed);
                if std::mem::replace(&mut seen, progress) != progress && has_body {
                    waited = Duration::ZERO;
                    continue;
                }
                waited += period;
                if waited >= options.timeout {
                    return Err(LocalResponse::Timeout);
                }
                if waited >= HANGS_AFTER {
                    exchange.hangs();
                }
            }
        };
        let mut error = match sent {
            Some(Ok(response)) if has_unknown_coding(response.headers()) => return Err(LocalResponse::Failed),
            Some(Ok(response)) => {
                lease.count_answer();
                return Ok((response, lease));
            }
            Some(Err(error)) => Some(error),
            None => None,
        };
        request = match (error.as_mut().and_then(TrySendError::take_message), copy) {
            (Some(unsent), _) if exchange.began.elapsed() < options.hold.max(Duration::from_secs(1)) => unsent,
            (_, Some((method, uri, headers))) if may_repeat => {
                exchange.retries += 1;
                exchange.has_failed = true;
                let mut again = Request::new(Upload::default());
                *again.method_mut() = method;
                *again.uri_mut() = uri;
                *again.headers_mut() = headers;
                again
            }
            _ => return Err(error.and_then(|error| body::cause(&error.into_error())).unwrap_or(LocalResponse::Failed)),
        };
    }
}

/// Holds the request until a task accepts a connection.
async fn acquire(
    exchange: &mut Exchange,
    target: &RouteTarget,
    hold: Duration,
    mark: Option<u64>,
    is_repeatable: bool,
) -> Result<Lease, LocalResponse> {
    let mut held = None;
    let mut now = exchange.began;
    if exchange.retries > 0 || target.passwords.is_some() || target.route.filters.is_some() {
        now = Instant::now();
    }
    loop {
        let changed = target.backend.changed.notified();
        let (chosen, has_tasks) = {
            let members = target.backend.members.load();
            let is_fresh = !exchange.has_failed;
            // A login holds only at its task.
            let signed_in = exchange.client.logins.get().map(|logins| logins.tasks()).unwrap_or_default();
            let mut preferred = signed_in.into_iter().map(Task::mark_of).chain(mark);
            let chosen = if is_fresh { preferred.find_map(|mark| members.find(mark)) } else { None };
            let chosen = chosen.or_else(|| members.choose(is_fresh && members.draws_canary()));
            let is_metered = held.is_some() && members.concurrency > 0 && now - exchange.began < hold / 2;
            let chosen = chosen.filter(|(task, _)| !is_metered || task.in_flight() < RELEASE * members.concurrency);
            (chosen.map(|(task, is_canary)| (Arc::clone(task), is_canary)), !members.stable.is_empty())
        };
        if let Some((task, is_canary)) = &chosen {
            if !exchange.has_failed {
                exchange.is_canary = *is_canary;
            }
            let port = (target.route.port, target.route.protocol);
            let logins = exchange.client.logins.get();
            let earlier = if *is_canary { None } else { target.earlier_port };
            if let Some(lease) = Arc::clone(task).lease(port, earlier, is_repeatable, logins, now).await {
                return Ok(lease);
            }
            exchange.has_failed |= *is_canary && task.should_listen();
        }
        let is_withdrawn = chosen.as_ref().is_some_and(|(task, _)| task.is_withdrawn());
        let left = hold
            .checked_sub(exchange.began.elapsed())
            .or(is_withdrawn.then_some(Duration::ZERO))
            .ok_or(LocalResponse::NoTask)?;
        if chosen.is_none() {
            if held.is_none() {
                held = Some(Held::new(&target.counters).ok_or(LocalResponse::NoTask)?);
                if !has_tasks {
                    exchange.client.gateway.urgent.notify_one();
                }
            }
            _ = timeout(if target.backend.size() > 0 { AVOID_REFUSING } else { left }, changed).await;
        }
        now = Instant::now();
    }
}

impl<'a> Held<'a> {
    fn new(counters: &'a Counters) -> Option<Self> {
        let mut values = counters.values();
        (values.held < MAX_HELD).then(|| {
            values.held += 1;
            Self(counters)
        })
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.0.values().held -= 1;
    }
}

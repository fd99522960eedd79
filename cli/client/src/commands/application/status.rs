//! `skep status`.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use http::Method;
use skep_core::exposure::Exposure;
use skep_docker_json::types::service::Service;
use skep_proto::model::Timestamp;
use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Code, Finding, Object};
use skep_proto::model::history::LoadHistory;
use skep_proto::model::top::Top;
use skep_proto::reference::without_digest;
use skep_proto::text::printable;
use skep_stack::Revision;

use crate::client::{Client, encode, is_forbidden};
use crate::commands::apply::{cluster, hints};
use crate::commands::project::key_in;
use crate::commands::{doctor, service, stack};
use crate::output::human::ago;
use crate::output::table::Table;

/// Pages that are listed, and how long the nodes may take to name them.
const SLOWEST: usize = 5;
const SLOWEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The exit code is 1 if a service is failing, as that of `skep doctor` is.
pub async fn run(name: &str, client: &Client) -> anyhow::Result<ExitCode> {
    let route = format!("/skep/protection/stacks/{}", encode(name));
    let (services, last, top, exposure) = tokio::try_join!(
        stack::services_of(client, name, &[]),
        async { if_allowed(cluster::last_revision(client, name).await).map(Option::flatten) },
        async { if_allowed(client.clone().with_version(None).get::<Top>("/skep/top").await) },
        async { if_allowed(client.get::<Exposure>(&route).await) },
    )?;
    let now = jiff::Timestamp::now();
    let mut lines = vec![last.as_ref().map_or_else(|| name.to_owned(), |last| release(last, now))];
    lines.extend(last.iter().flat_map(|last| hints::addresses(&last.wanted)).map(|line| format!("  {line}")));
    lines.push(String::new());
    lines.extend(table(name, &services, top.as_ref()).render().lines().map(|line| line.trim_end().to_owned()));
    lines.extend(exposure.iter().flat_map(|own| protection(own, Timestamp(now.as_millisecond().unsigned_abs()))));
    lines.extend(slowest(name, client, now).await);
    let is_own = |one: &&Finding| concerns(one, name, &services) || exposure.iter().any(|own| fills_disk_of(one, own));
    let findings: Vec<_> = top.iter().flat_map(|top| &top.findings).filter(is_own).collect();
    lines.extend(findings.first().map(|_| String::new()));
    lines.extend(findings.iter().flat_map(|one| doctor::finding(one)));
    lines.iter().for_each(|line| println!("{}", printable(line)));
    let has_failed = findings.iter().any(|one| one.outcome == Outcome::Failed);
    Ok(if has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Of the last hour. A node that is down must not hold the status up.
async fn slowest(stack: &str, client: &Client, now: jiff::Timestamp) -> Vec<String> {
    let route = format!("/skep/load?stack={}&since={}&step=3600", encode(stack), now.as_second() - 3600);
    let read = async {
        let answer = tokio::time::timeout(SLOWEST_TIMEOUT, client.call(Method::GET, &route, None)).await;
        anyhow::Ok(serde_json::from_slice::<LoadHistory>(&answer.ok().context("a node does not answer")??)?)
    };
    let history = match read.await {
        Ok(history) => history,
        Err(error) => return vec![String::new(), format!("The slowest pages are not known: {error}")],
    };
    let mut table = Table::new(&["SLOWEST PAGES OF THE LAST HOUR", "SERVICE", "TIME"]);
    let all = history.slowest();
    for (service, slow) in all.iter().take(SLOWEST) {
        table.row([
            slow.path.clone(),
            key_in(stack, service).to_owned(),
            format!("{:.1} s", slow.millis as f64 / 1000.0),
        ]);
    }
    let text = if all.is_empty() { String::new() } else { format!("\n{}", table.render()) };
    text.lines().map(|line| line.trim_end().to_owned()).collect()
}

/// A token sees only some parts.
fn if_allowed<T>(answer: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
    match answer {
        Err(error) if is_forbidden(&error) => Ok(None),
        answer => answer.map(Some),
    }
}

fn release(last: &Revision, now: jiff::Timestamp) -> String {
    let Revision { number, at, source, author, wanted, .. } = last;
    let author = author.as_ref().map(|author| format!(" by {author}")).unwrap_or_default();
    format!("{}: release {number}, {}; {}{author}, from {source}", wanted.name, last.status(), ago(at, now))
}

fn table(stack: &str, services: &[Service], top: Option<&Top>) -> Table {
    let mut table = Table::new(&["SERVICE", "TASKS", "STATE", "IMAGE"]);
    let mut services: Vec<_> = services.iter().collect();
    services.sort_by_key(|one| &one.spec.name);
    for one in services {
        let known = top.into_iter().flat_map(|top| &top.services).find(|known| known.name == one.spec.name);
        table.row([
            key_in(stack, &one.spec.name).to_owned(),
            service::replicas_of(one),
            known.map(|known| known.condition.clone()).unwrap_or_default(),
            without_digest(one.spec.task_template.image()).to_owned(),
        ]);
    }
    table
}

fn protection(exposure: &Exposure, now: Timestamp) -> Vec<String> {
    let mut table = Table::new(&["DATA", "NODE", "LOST WITH ITS NODE", "LOST WITH ALL NODES"]);
    let data: Vec<_> = exposure.data.iter().filter(|one| !one.is_image).collect();
    for one in &data {
        table.row([one.name.clone(), one.node.clone(), one.loss_with_node(now), one.loss_with_cluster(now)]);
    }
    let text = if data.is_empty() { String::new() } else { format!("\n{}", table.render()) };
    text.lines().map(|line| line.trim_end().to_owned()).collect()
}

/// Whether the finding is about a disk that has the stack's data, and that is full or nearly so.
fn fills_disk_of(finding: &Finding, exposure: &Exposure) -> bool {
    let has_data = |object: &Object| exposure.data.iter().any(|one| *object == Object::Node(one.node.clone()));
    matches!(finding.code, Code::NodeStorageLow | Code::NodeInodesLow)
        && [&finding.object].into_iter().chain(&finding.affected).any(has_data)
}

fn concerns(finding: &Finding, stack: &str, services: &[Service]) -> bool {
    let has_host = |route: &str| {
        let host = route.split('/').next();
        let routes = services.iter().flat_map(|one| skep_proto::model::route::read(&one.spec.labels)).flatten();
        { routes }.any(|own| Some(&*own.host) == host)
    };
    [&finding.object].into_iter().chain(&finding.affected).any(|object| match object {
        Object::Stack(name) => name == stack,
        Object::Service(name) => services.iter().any(|one| one.spec.name == *name),
        Object::Volume(name) => key_in(stack, name) != name,
        Object::Route(name) | Object::Certificate(name) => has_host(name),
        _ => false,
    })
}

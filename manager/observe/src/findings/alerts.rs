//! Webhooks whose messages do not arrive.

use skep_core::view::View;
use skep_proto::command_line::quote;
use skep_proto::model::document::records::Undelivered;
use skep_proto::model::finding::{Advice, Code, Finding, Object};

use crate::notifications;
use crate::overview::Overview;

pub fn undelivered(state: &View) -> Vec<(String, Undelivered)> {
    let all = notifications::list(state).into_iter();
    all.filter_map(|(document, webhook)| Some((document.path.clone(), webhook.undelivered?))).collect()
}

pub fn find(overview: &Overview) -> impl Iterator<Item = Finding> {
    overview.undelivered.iter().map(|(path, Undelivered { since, error })| {
        let name = path.rsplit('/').next().unwrap_or_default();
        Finding {
            topic: format!("webhook-{name}"),
            problem: format!("Alerts do not reach the webhook {name}: {error}"),
            cause: "The leader keeps trying, and then sends the problems that are still open.".into(),
            advice: vec![Advice::command(
                "If its address has changed, remove it and add it again",
                format!("skep notify rm {}", quote(name)),
            )],
            since: *since,
            ..Finding::new(Code::WebhookFailing, Object::Document(path.clone()))
        }
    })
}

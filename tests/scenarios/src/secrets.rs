//! Secrets: files that are encrypted for a stack, and the content that tasks refer to.

use std::sync::Arc;

use anyhow::Context;
use skep_control::Documents;
use skep_stack::sealed;

use crate::shell::{Output, Shell};

impl Shell {
    /// `skep secret encrypt`.
    pub async fn encrypt(&mut self, stack: &str, file: &str) -> anyhow::Result<Output> {
        let recipient = sealed::recipient(&*self.cluster, stack).await?;
        let plain = self.files.get(file).with_context(|| format!("there is no file {file}"))?;
        let encrypted = recipient.encrypt(plain.as_bytes())?;
        self.files.insert(format!("{file}.age"), encrypted);
        Ok(Vec::new())
    }

    /// The secrets of a ready task, with their content in the managers' store.
    pub fn secrets_of(&self, service: &str) -> anyhow::Result<Output> {
        let state = self.cluster.state();
        let tasks = state.tasks_of(state.service_named(service).context("there is no such service")?.id);
        let task = tasks.iter().find(|task| task.is_ready()).context("it has no ready task")?;
        let store = Arc::clone(&self.cluster.settled.borrow());
        let mut lines = Vec::new();
        for used in &task.spec.containers[0].secrets {
            let secret = store.secrets().get(used.id).with_context(|| format!("the secret {} is gone", used.name))?;
            lines.push(format!("{}: {}", used.name, String::from_utf8_lossy(&secret.spec.data.0)));
        }
        Ok(lines)
    }
}

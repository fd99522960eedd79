//! Chooses among the managers that a context names.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, bail};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::{Request, header};

use super::{Endpoint, whole};

/// Then the next manager is tried as well. The earlier attempt continues, since ssh may be asking for a password.
const HEAD_START: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(60);

/// The choice is made with a ping, so no request that changes something is ever sent twice.
#[derive(Debug)]
pub(super) struct Managers {
    /// Never empty.
    all: Vec<Endpoint>,
    current: AtomicUsize,
    has_answered: AtomicBool,
}

impl Managers {
    pub fn new(first: Endpoint, others: Vec<Endpoint>) -> Self {
        Self { all: [vec![first], others].concat(), current: 0.into(), has_answered: false.into() }
    }

    pub fn current(&self) -> &Endpoint {
        &self.all[self.current.load(Ordering::Relaxed)]
    }

    /// The next request chooses again.
    pub fn note_failure(&self) {
        self.has_answered.store(false, Ordering::Relaxed);
    }

    pub async fn choose(&self) -> anyhow::Result<&Endpoint> {
        if self.all.len() > 1 && !self.has_answered.load(Ordering::Relaxed) {
            let chosen = self.first_to_answer().await?;
            self.has_answered.store(true, Ordering::Relaxed);
            // Some commands concern the node itself, so the user must know.
            let earlier = self.current.swap(chosen, Ordering::Relaxed);
            if earlier != chosen {
                eprintln!("note: {} does not answer; using {}", self.all[earlier], self.all[chosen]);
            }
        }
        Ok(self.current())
    }

    async fn first_to_answer(&self) -> anyhow::Result<usize> {
        let mut waiting = 0..self.all.len();
        let mut attempts = FuturesUnordered::new();
        let mut errors = Vec::new();
        while errors.len() < self.all.len() {
            if let Some(at) = waiting.next() {
                attempts.push(async move { ping(&self.all[at]).await.map(|()| at) });
            }
            tokio::select! {
                Some(result) = attempts.next() => match result {
                    Ok(at) => return Ok(at),
                    Err(error) => errors.push(format!("{error:#}")),
                },
                () = tokio::time::sleep(HEAD_START) => {}
            }
        }
        bail!("no manager of the context answers: {}", errors.join("; "))
    }
}

/// Any status counts, also a demand for a token.
async fn ping(endpoint: &Endpoint) -> anyhow::Result<()> {
    let request = Request::get("/_ping").header(header::HOST, "skep").body(whole(""))?;
    let answer = tokio::time::timeout(TIMEOUT, async { endpoint.connect().await?.send(request).await });
    answer.await.with_context(|| format!("{endpoint} is silent"))?.map(drop)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn the_next_manager_is_used_until_it_fails_too() {
        let dir = tempfile::tempdir().unwrap();
        let [dead, alive] = ["dead", "alive"].map(|name| dir.path().join(name));
        let listener = tokio::net::UnixListener::bind(&alive).unwrap();
        let managers = Managers::new(Endpoint::Unix(dead), vec![Endpoint::Unix(alive.clone())]);
        let answer_once = async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
        };
        tokio::join!(managers.choose(), answer_once).0.unwrap();
        assert_eq!(managers.choose().await.unwrap().to_string(), alive.display().to_string());
        managers.note_failure();
        let error = managers.choose().await.unwrap_err().to_string();
        assert!(error.contains("/dead") && error.contains("/alive"), "{error}");
    }
}

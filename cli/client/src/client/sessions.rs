//! Keeps the requests to one server within the limits of a default sshd.
//!
//! Each request is a session, and a login has ten (`MaxSessions`). For a further one ssh logs in again, and sshd drops
//! logins while ten are pending (`MaxStartups`).

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// Below both limits, because the server closes a session a little later than the client.
const AT_A_TIME: usize = 8;
/// A session that lasts so long after the head of its answer is a stream. Streams may be many, and may wait for
/// further requests, so they do not count.
const STREAM: Duration = Duration::from_millis(250);
/// Neither does a request whose answer takes so long.
const SLOW: Duration = Duration::from_secs(10);

#[derive(Debug, Clone)]
pub struct Sessions(Arc<Semaphore>);

pub struct Turn {
    permit: OwnedSemaphorePermit,
    answered: oneshot::Receiver<!>,
}

/// It is dropped when the head of the answer has arrived.
pub struct Unanswered {
    _sender: oneshot::Sender<!>,
}

impl Default for Sessions {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(AT_A_TIME)))
    }
}

impl Sessions {
    /// Waits until a further session may begin.
    pub async fn turn(&self) -> (Turn, Unanswered) {
        let permit = self.0.clone().acquire_owned().await.expect("the semaphore is never closed");
        let (sender, answered) = oneshot::channel();
        (Turn { permit, answered }, Unanswered { _sender: sender })
    }
}

impl Turn {
    /// Runs a session to its end. The next one may begin earlier.
    pub async fn run<T>(self, session: impl Future<Output = T>) -> T {
        let Self { permit, answered } = self;
        let lasts = async move {
            _ = tokio::time::timeout(SLOW, answered).await;
            tokio::time::sleep(STREAM).await;
            drop(permit);
            std::future::pending().await
        };
        tokio::select! {
            ended = session => ended,
            ended = lasts => ended,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    /// Of 30 requests: the most that waited for their answers at once, and the most that were open at once.
    async fn peaks(until_answer: Duration, afterwards: Duration) -> [usize; 2] {
        let sessions = Sessions::default();
        let now = [Cell::new(0), Cell::new(0)];
        let most = [Cell::new(0), Cell::new(0)];
        let request = async |_| {
            let (turn, unanswered) = sessions.turn().await;
            let session = async {
                for (now, most) in now.iter().zip(&most) {
                    now.update(|count| count + 1);
                    most.update(|count| now.get().max(count));
                }
                sleep(until_answer).await;
                now[0].update(|count| count - 1);
                drop(unanswered);
                sleep(afterwards).await;
                now[1].update(|count| count - 1);
            };
            turn.run(session).await;
        };
        join_all((0..30).map(request)).await;
        most.map(Cell::into_inner)
    }

    /// sshd_config(5): `MaxSessions` and `MaxStartups` are 10 by default.
    #[tokio::test(start_paused = true)]
    async fn fewer_than_ten_sessions_begin_at_once_and_streams_block_none() {
        let [waiting, open] = peaks(Duration::from_secs(2), Duration::from_millis(100)).await;
        assert!(waiting < 10 && open < 10, "{waiting} {open}");
        let [waiting, open] = peaks(Duration::from_secs(2), Duration::from_hours(1)).await;
        assert!(waiting < 10 && open == 30, "{waiting} {open}");
        assert_eq!(peaks(Duration::from_hours(1), Duration::ZERO).await, [30, 30]);
    }
}

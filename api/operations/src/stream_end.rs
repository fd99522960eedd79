//! Ends a connection to a process without losing the last bytes in either direction.

use std::pin::pin;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use tokio::sync::watch;

/// How long a client may be silent after the end of the output. kubectl sends a ping every five seconds.
const LINGER: Duration = Duration::from_secs(30);
/// How long output is still discarded after the input was passed on: it may be on its way to another node.
const DISCARD: Duration = Duration::from_secs(5);

/// Keeps a connection open after the end of the output, until its client closes it or is silent. A closed TCP connection
/// is reset by the next input, and a slow client then loses the output that was still on its way.
#[derive(Default)]
pub struct Linger(watch::Sender<bool>);

impl Linger {
    /// All output is written.
    pub fn begin(&self) {
        self.0.send_replace(true);
    }

    /// The result of `read`, or `None` once it is time to close the connection.
    pub async fn limit<T>(&self, read: impl Future<Output = T>) -> Option<T> {
        let expired = async {
            // Cannot fail, because this is the sender.
            let _ = self.0.subscribe().wait_for(|has_begun| *has_begun).await;
            tokio::time::sleep(LINGER).await;
        };
        tokio::select! {
            biased;
            read = read => Some(read),
            () = expired => None,
        }
    }
}

/// Passes on the rest of the input of a client that has left. The output is discarded, because a process that cannot
/// write may not read either.
pub async fn finish_input(input: impl Future<Output = ()>, output: impl Stream) {
    let mut input = pin!(input);
    let mut discard = pin!(output.for_each(|_| async {}));
    tokio::select! {
        () = &mut input => drop(tokio::time::timeout(DISCARD, discard).await),
        () = &mut discard => input.await,
    }
}

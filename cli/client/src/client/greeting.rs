//! Skips what the shell on the other side of ssh prints before the daemon answers, such as a line of `.bashrc`.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

/// The beginning of every answer.
const ANSWER: &[u8] = b"HTTP/1.";
/// Bytes that are skipped at most.
const MAX_GREETING: usize = 64 * 1024;

/// The output of a command from its first HTTP response on.
pub struct AfterGreeting<R> {
    output: R,
    /// Bytes of [`ANSWER`] that were read, and those of them that were passed on.
    matched: usize,
    passed: usize,
    skipped: usize,
}

impl<R> AfterGreeting<R> {
    pub fn new(output: R) -> Self {
        Self { output, matched: 0, passed: 0, skipped: 0 }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for AfterGreeting<R> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        while self.matched < ANSWER.len() {
            let mut byte = [0];
            let mut one = ReadBuf::new(&mut byte);
            ready!(Pin::new(&mut self.output).poll_read(context, &mut one))?;
            let [byte] = *one.filled() else { return Poll::Ready(Ok(())) };
            self.matched = if byte == ANSWER[self.matched] { self.matched + 1 } else { usize::from(byte == ANSWER[0]) };
            self.skipped += 1;
            if self.skipped > MAX_GREETING {
                return Poll::Ready(Err(io::Error::other(
                    "the login shell keeps printing: see its .bashrc or .profile",
                )));
            }
        }
        if self.passed == ANSWER.len() {
            return Pin::new(&mut self.output).poll_read(context, into);
        }
        let end = ANSWER.len().min(self.passed + into.remaining());
        into.put_slice(&ANSWER[self.passed..end]);
        self.passed = end;
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    async fn read(output: &str) -> io::Result<String> {
        let mut text = String::new();
        AfterGreeting::new(output.as_bytes()).read_to_string(&mut text).await.map(|_| text)
    }

    #[tokio::test]
    async fn only_what_precedes_the_first_response_is_skipped() {
        let answer = "HTTP/1.1 200 OK\r\n\r\nHTTP/1.";
        for greeting in ["", "Welcome\n", "HTTP_PROXY is set\nHTT"] {
            assert_eq!(read(&format!("{greeting}{answer}")).await.unwrap(), answer);
        }
        assert_eq!(read("no daemon\n").await.unwrap(), "");
        assert!(read(&"y\n".repeat(MAX_GREETING)).await.is_err());
    }
}

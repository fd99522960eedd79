//! Blocking work for asynchronous callers.

use std::any::Any;
use std::io;
use std::time::Duration;

use tokio::task::JoinError;

/// Where blocking work runs, for the parts that the simulation includes.
#[derive(Debug, Clone, Copy)]
pub enum Workers {
    Threads,
    /// In the calling task, so that a simulation or a test controls time and order.
    Local {
        /// How long the next piece of work takes.
        delay: fn() -> Duration,
    },
}

impl Workers {
    /// In the calling task, at once.
    pub const INLINE: Self = Self::Local { delay: || Duration::ZERO };

    /// # Errors
    /// When the work panics on its thread, or the runtime stops.
    pub async fn run<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
        let Self::Local { delay } = self else { return blocking(|| Ok(work())).await };
        let delay = delay();
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        Ok(work())
    }
}

/// Runs work on the blocking pool. It continues when the caller is cancelled.
///
/// # Errors
/// The work's error, or a converted [`JoinError`] when it panics or the runtime stops.
pub async fn blocking<T, E>(work: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, E>
where
    T: Send + 'static,
    E: From<JoinError> + Send + 'static,
{
    // One type of closure and result for all callers: tokio's task machinery is compiled again for each type.
    let work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send> = Box::new(|| Box::new(work()));
    let result = tokio::task::spawn_blocking(work).await?;
    *result.downcast().expect("it is the result of the work")
}

//! Blocking work for asynchronous callers.

use tokio::task::JoinError;

/// Runs work on the blocking pool. It continues when the caller is cancelled.
///
/// # Errors
/// The work's error, or a converted [`JoinError`] when it panics or the runtime stops.
pub async fn blocking<T, E>(work: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, E>
where
    T: Send + 'static,
    E: From<JoinError> + Send + 'static,
{
    tokio::task::spawn_blocking(work).await?
}

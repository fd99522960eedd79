//! Blocking work for asynchronous callers.

use std::any::Any;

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
    // One type of closure and result for all callers: tokio's task machinery is compiled again for each type.
    let work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send> = Box::new(|| Box::new(work()));
    let result = tokio::task::spawn_blocking(work).await?;
    *result.downcast().expect("it is the result of the work")
}

//! Tasks and futures whose types are erased, so that their code is compiled once.

use std::pin::Pin;

/// Makes an `async fn` return a boxed future.
///
/// The body of a plain `async fn` is compiled wherever it is awaited, with all that it awaits in turn: up to 15 times
/// in this program. So large functions that other modules await have this attribute.
pub use async_recursion::async_recursion as boxed;
use tokio::task::JoinHandle;

/// [`tokio::spawn`], which by itself adds 13 KB of code for each type of future.
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(erase(future))
}

/// The same for [`tokio::task::spawn_blocking`].
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    tokio::task::spawn_blocking(work)
}

/// For other ways to spawn a task.
pub fn erase<T>(future: impl Future<Output = T> + Send + 'static) -> Pin<Box<dyn Future<Output = T> + Send>> {
    Box::pin(future)
}

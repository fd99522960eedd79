//! Answers with lists that grow with the cluster.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::Serialize;

/// Longer lists are encoded on a blocking thread. 100,000 tasks take seconds, for which Raft and sessions cannot wait.
const LONG: usize = 1000;

pub(crate) async fn answer<T, J>(items: Vec<T>, show: impl Fn(&T) -> J + Send + 'static) -> Response
where
    T: Send + 'static,
    J: Serialize,
{
    let is_long = items.len() > LONG;
    let encode = move || axum::Json(items.iter().map(show).collect::<Vec<_>>()).into_response();
    if !is_long {
        return encode();
    }
    skep_io::task::spawn_blocking(encode).await.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_long_list_is_encoded_outside_of_the_runtime() {
        let runtime = std::thread::current().id();
        for (length, is_outside) in [(LONG, false), (LONG + 1, true)] {
            let show = move |number: &usize| (*number, std::thread::current().id() != runtime);
            let body = answer((0..length).collect::<Vec<_>>(), show).await.into_body();
            let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
            let shown: Vec<(usize, bool)> = serde_json::from_slice(&body).unwrap();
            assert_eq!(shown, (0..length).map(|number| (number, is_outside)).collect::<Vec<_>>());
        }
    }
}

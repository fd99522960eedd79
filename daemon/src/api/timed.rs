//! Measures requests for the metrics.

use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use skep_backend::counters::RequestDurations;

/// Counts how long each request takes until its answer begins. Streams would count as long as clients listen.
pub fn timed(router: Router, durations: Arc<RequestDurations>) -> Router {
    router.layer(from_fn(move |request: Request, next: Next| {
        let durations = Arc::clone(&durations);
        let method = request.method().clone();
        let start = Instant::now();
        async move {
            let response = next.run(request).await;
            durations.of(method.as_str()).add(start.elapsed());
            response
        }
    }))
}

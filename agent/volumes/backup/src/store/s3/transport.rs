//! Turns each answer of a bucket that is no success into a [`Refusal`].
//!
//! The library would keep such an answer only as text, and drop the body and the headers of a redirect.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::StreamExt;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use serde::Deserialize;

/// Bytes of an error's body that are read.
const MAX_BODY: usize = 64 << 10;

/// The status of an answer, and the fields of its document (Amazon S3 API Reference, "Error responses").
#[derive(Debug, Default, Deserialize, thiserror::Error)]
#[serde(rename_all = "PascalCase", default)]
#[error("status {status}")]
pub struct Refusal {
    #[serde(skip)]
    pub status: u16,
    /// Empty if the answer is not that of S3, but that of a proxy.
    pub code: String,
    pub message: String,
    /// The bucket's, if the answer names it.
    pub region: String,
}

#[derive(Debug)]
pub struct Connector(pub Arc<dyn HttpConnector>);

#[derive(Debug)]
struct Service(HttpClient);

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Service(self.0.connect(options)?)))
    }
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let answer = self.0.execute(request).await?;
        if answer.status().is_success() {
            return Ok(answer);
        }
        Err(HttpError::new(HttpErrorKind::Unknown, Refusal::read(answer).await?))
    }
}

impl Refusal {
    /// Fails if the body breaks off: without its code, a missing bucket would pass for a missing file.
    async fn read(answer: HttpResponse) -> Result<Self, HttpError> {
        let (head, body) = answer.into_parts();
        let mut parts = body.bytes_stream();
        let mut document = Vec::new();
        while document.len() < MAX_BODY
            && let Some(part) = parts.next().await
        {
            document.extend_from_slice(&part?);
        }
        // An answer to HEAD has no body, and that of a proxy is no XML. The status alone decides then.
        let mut refusal: Self = quick_xml::de::from_str(&String::from_utf8_lossy(&document)).unwrap_or_default();
        refusal.status = head.status.as_u16();
        if let Some(region) = head.headers.get("x-amz-bucket-region").and_then(|value| value.to_str().ok()) {
            region.clone_into(&mut refusal.region);
        }
        Ok(refusal)
    }
}

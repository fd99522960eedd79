//! The files of `POST /build`: its body, or those that the node has kept from an earlier one.

use std::sync::Arc;

use axum::extract::Request;
use skep_backend::build::{Builder, ClientFiles, ContextKey};
use skep_docker_json::types::image::{KEEP_CONTEXT_HEADER, KEPT_CONTEXT_HEADER};
use skep_stack::StackLimit;

use crate::error::ApiError;
use crate::extract::body_stream;

pub(super) async fn receive(builder: &dyn Builder, request: Request) -> Result<Arc<dyn ClientFiles>, ApiError> {
    if let Some(key) = key(&request, KEPT_CONTEXT_HEADER)? {
        let missing = || ApiError::not_found("this node has not kept the context: send it");
        return builder.kept_context(&key).await?.ok_or_else(missing);
    }
    let key = key(&request, KEEP_CONTEXT_HEADER)?;
    let archive = body_stream(request.into_body());
    Ok(match key {
        Some(key) => builder.keep_context(archive, &key).await?,
        None => builder.receive_context(archive).await?,
    })
}

/// A client that is limited to stacks has places of its own, so it can neither read nor replace the files of others.
fn key(request: &Request, header: &str) -> Result<Option<ContextKey>, ApiError> {
    let Some(value) = request.headers().get(header) else { return Ok(None) };
    let parts = value.to_str().ok().and_then(|text| text.split_once('/')).filter(|(_, stamp)| !stamp.is_empty());
    let (place, stamp) =
        parts.ok_or_else(|| ApiError::bad_request(format!("the header {header} is not PLACE/STAMP")))?;
    let stacks = request.extensions().get::<StackLimit>().map(|limit| &limit.stacks);
    Ok(Some(ContextKey { place: format!("{stacks:?}/{place}"), stamp: stamp.to_owned() }))
}

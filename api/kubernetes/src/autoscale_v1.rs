//! `kubectl autoscale` before 1.33 creates a HorizontalPodAutoscaler of `autoscaling/v1`, whatever discovery says. It is
//! stored as one of `v2`.

use axum::body::Body;
use http::{Method, Response};
use serde_json::{Value, json};

use crate::refusal::Refusal;
use crate::request::Call;

const SHARE: &str = "targetCPUUtilizationPercentage";

/// Turns such a call into one of `v2`. Returns the spec that it had; `None` for any other call.
pub async fn upgrade(call: &mut Call) -> Result<Option<Value>, Refusal> {
    if call.method != Method::POST {
        return Ok(None);
    }
    let Some(rest) = call.path.strip_prefix("/apis/autoscaling/v1/") else { return Ok(None) };
    call.path = format!("/apis/autoscaling/v2/{rest}");
    let mut object = call.object().await?;
    let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else {
        return Err(Refusal::bad("the HorizontalPodAutoscaler has no spec"));
    };
    let sent = Value::Object(spec.clone());
    if let Some(share) = spec.remove(SHARE) {
        let target = json!({"type": "Utilization", "averageUtilization": share});
        spec.insert("metrics".into(), json!([{"type": "Resource", "resource": {"name": "cpu", "target": target}}]));
    }
    object["apiVersion"] = json!("autoscaling/v2");
    object["status"] = json!({});
    *call.request.body_mut() = object.to_string().into();
    Ok(Some(sent))
}

/// The created object, as the client expects it.
pub async fn downgrade(response: Response<Body>, spec: Value) -> Response<Body> {
    let (head, body) = response.into_parts();
    let bytes = axum::body::to_bytes(body, usize::MAX).await.unwrap_or_default();
    let created: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    let kind = &created["kind"];
    let metadata = &created["metadata"];
    let object = json!({"apiVersion": "autoscaling/v1", "kind": kind, "metadata": metadata, "spec": spec});
    Response::from_parts(head, object.to_string().into())
}

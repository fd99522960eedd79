//! The API over a backend in memory, called without a socket.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use serde_json::Value;
use tower::ServiceExt;

use crate::fake::World;

pub struct Face {
    pub world: Arc<World>,
    router: Router,
}

impl Face {
    /// A cluster of one manager.
    pub async fn open() -> Self {
        let world = World::ready(&["nodeA"]).await;
        let router = world.router();
        Self { world, router }
    }

    /// Sends a request, with a body unless it is null; returns the answer's status and JSON.
    pub async fn ask(&self, method: &str, path: &str, body: &Value) -> (u16, Value) {
        let (status, text) = self.text(method, path, body).await;
        (status, serde_json::from_str(&text).unwrap_or(Value::Null))
    }

    /// Like [`Self::ask`], with the answer's text.
    pub async fn text(&self, method: &str, path: &str, body: &Value) -> (u16, String) {
        let request = http::Request::builder().method(method).uri(path).header("content-type", "application/json");
        let body = if body.is_null() { Body::empty() } else { Body::from(body.to_string()) };
        let response = self.router.clone().oneshot(request.body(body).unwrap()).await.unwrap();
        let status = response.status().as_u16();
        let bytes = axum::body::to_bytes(response.into_body(), 1 << 24).await.unwrap();
        (status, String::from_utf8(bytes.into()).unwrap())
    }

    /// Sends a GET request that must answer 200.
    pub async fn get(&self, path: &str) -> Value {
        let (status, answer) = self.ask("GET", path, &Value::Null).await;
        assert_eq!(status, 200, "{path}: {answer}");
        answer
    }

    /// Sends a request that must succeed.
    pub async fn send(&self, method: &str, path: &str, body: &Value) -> Value {
        let (status, answer) = self.ask(method, path, body).await;
        assert!((200..300).contains(&status), "{method} {path} {body}: {status} {answer}");
        answer
    }
}

//! Routes of the Engine API that skep does not implement. Each answers 501 and names the missing feature.

use axum::Router;
use axum::extract::Path;
use axum::routing::{any, get};

use crate::error::ApiError;

struct Missing {
    path: &'static str,
    feature: &'static str,
}

const MISSING: [Missing; 4] = [
    Missing { path: "/plugins/pull", feature: "installing plugins" },
    Missing { path: "/plugins/create", feature: "installing plugins" },
    Missing { path: "/plugins/privileges", feature: "installing plugins" },
    Missing { path: "/debug/vars", feature: "debugging by HTTP" },
];

pub(crate) fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    let mut router = Router::new().route("/plugins", get(no_plugins)).route("/plugins/{*rest}", any(no_such_plugin));
    for Missing { path, feature } in MISSING {
        router = router.route(path, any(move || async move { ApiError::not_supported(feature) }));
    }
    router
}

/// Missing routes below `/containers/{id}`.
const MISSING_FOR_CONTAINERS: [Missing; 3] = [
    Missing { path: "/containers/{id}/checkpoints", feature: "checkpoints" },
    Missing { path: "/containers/{id}/checkpoints/{checkpoint}", feature: "checkpoints" },
    Missing { path: "/containers/{id}/copy", feature: "copying files from containers" },
];

pub(crate) fn container_routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    let mut router = Router::new();
    for Missing { path, feature } in MISSING_FOR_CONTAINERS {
        router = router.route(path, any(move || async move { ApiError::not_supported(feature) }));
    }
    router
}

/// `GET /plugins` (Engine API, Plugin, "List plugins"). Always an empty list: managed plugins are not supported. `GET
/// /info` lists the volume plugins that have a socket.
async fn no_plugins() -> axum::Json<[String; 0]> {
    axum::Json([])
}

async fn no_such_plugin(Path(rest): Path<String>) -> ApiError {
    let name = rest.split('/').next().unwrap_or("").to_owned();
    ApiError::not_found(format!("plugin \"{name}\" not found"))
}

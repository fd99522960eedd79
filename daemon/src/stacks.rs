//! What the manager needs for reconciling stacks: the planners of the APIs, and the digests of images.

use std::sync::Arc;

use async_trait::async_trait;
use skep_control::stacks::PinImages;
use skep_core::stacks::Resolve;
use skep_manager::{Duties, StackParts};
use skep_operations::Backend;
use skep_proto::model::{ServiceId, ServiceSpec};
use tokio::sync::SetOnce;

/// The backend is set once the node is back in its cluster. Its manager may lead a moment earlier, and then waits.
#[derive(Default)]
pub struct ImagePins(pub SetOnce<Backend>);

#[async_trait]
impl PinImages for ImagePins {
    async fn pin(&self, spec: &mut ServiceSpec, service: Option<ServiceId>, resolve: Resolve) {
        // Tasks report an image that is missing.
        self.0.wait().await.pin_images(spec, service.map(|id| id.to_string()).as_deref(), resolve).await;
    }
}

pub fn parts(images: Arc<dyn PinImages>, duties: Arc<dyn Duties>) -> StackParts {
    StackParts {
        planners: vec![
            Arc::new(skep_stack::Releases),
            Arc::new(skep_kubernetes::Manifests),
            Arc::new(skep_kubernetes::Collector::default()),
        ],
        images,
        duties: Some(duties),
        migration: skep_upgrade::next,
    }
}

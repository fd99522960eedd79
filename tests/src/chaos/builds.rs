//! A client that builds images on all nodes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::ensure;

use super::Random;
use crate::Lab;

const PAUSE: Duration = Duration::from_millis(700);

/// The builds that succeeded: their nodes and numbers.
pub struct Builds(pub Vec<(String, u64)>);

impl Builds {
    /// Builds until `stop`, from the image of [`crate::images::load_busybox`].
    pub fn run(lab: &Lab, seed: u64, stop: &AtomicBool) -> Self {
        let mut random = Random::new(seed ^ 0xb01d);
        let nodes = lab.nodes();
        let mut built = Vec::new();
        for number in (1..).take_while(|_| !stop.load(Ordering::Relaxed)) {
            let node = random.pick(&nodes);
            let file = format!("FROM busybox:test\nRUN sleep 0.3 && echo {number} > /number\n");
            if lab.docker_with_input(node, &format!("build -q -t chaos:{number} -"), &file).is_ok() {
                built.push((node.clone(), number));
            }
            std::thread::sleep(PAUSE);
        }
        Self(built)
    }

    /// # Errors
    /// When an image that was reported as built does not run, or lacks its content.
    pub fn check(&self, lab: &Lab) -> anyhow::Result<()> {
        for (node, number) in &self.0 {
            let content = lab.docker(node, &format!("run --rm --network none chaos:{number} cat /number"))?;
            ensure!(content.trim() == number.to_string(), "chaos:{number} on {node} has {content:?}");
        }
        Ok(())
    }
}

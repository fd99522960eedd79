//! Runs several small tests on one lab, one after the other.

use std::panic::{AssertUnwindSafe, catch_unwind};

use anyhow::ensure;

use crate::state::text;
use crate::{Lab, eventually};

/// A name, and a test that stops no daemon and changes no setting of the cluster.
pub type Case = (&'static str, fn(&Lab));

/// Each case finds a lab without services, containers, networks, volumes, secrets and configs. The history of stacks
/// stays, so each has a name of its own.
///
/// # Panics
/// With the names of the cases that failed. The case after one of them gets a new lab.
pub fn share_lab(managers: u16, workers: u16, cases: &[Case]) {
    let mut shared = None;
    let mut failed = Vec::new();
    for (name, case) in cases {
        eprintln!("--- {name}");
        let run = || {
            let lab = shared.take().inspect(Lab::clear).unwrap_or_else(|| Lab::up(managers, workers, &[]));
            case(&lab);
            shared = Some(lab);
        };
        if catch_unwind(AssertUnwindSafe(run)).is_err() {
            failed.push(name);
        }
    }
    assert!(failed.is_empty(), "these cases failed: {failed:?}");
}

impl Lab {
    fn clear(&self) {
        eventually("the lab is empty", || {
            let mut left = Vec::new();
            for kind in ["services", "secrets", "configs"] {
                let ids = self.list("m1", &format!("/{kind}"))?.into_iter().map(|object| text(&object["ID"]));
                left.extend(ids.map(|id| ("m1".to_owned(), format!("/{kind}/{id}"))));
            }
            for node in self.nodes() {
                left.extend(self.objects_of(&node)?.into_iter().map(|path| (node.clone(), path)));
            }
            // What is still in use is refused, and removed in a later round.
            for (node, path) in &left {
                _ = self.client(node).call("DELETE", path, None);
            }
            ensure!(left.is_empty(), "{left:?}");
            Ok(())
        });
    }

    /// The paths that remove what tests have created on a node.
    fn objects_of(&self, node: &str) -> anyhow::Result<Vec<String>> {
        let mut paths = Vec::new();
        for container in self.list(node, "/containers/json?all=1")? {
            paths.push(format!("/containers/{}?force=1", text(&container["Id"])));
        }
        for network in self.list(node, "/networks")? {
            if !["bridge", "host", "none", "ingress", "docker_gwbridge"].contains(&&*text(&network["Name"])) {
                paths.push(format!("/networks/{}", text(&network["Id"])));
            }
        }
        for volume in self.client(node).get("/volumes")?["Volumes"].as_array().into_iter().flatten() {
            paths.push(format!("/volumes/{}", text(&volume["Name"])));
        }
        Ok(paths)
    }
}

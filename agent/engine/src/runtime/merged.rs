//! The files of several layers as one tree.

use std::io;
use std::path::{Path, PathBuf};

use skep_archive::Node;

use crate::runtime::mount_namespace::MountNamespace;
use crate::runtime::rootfs::{self, Overlay, OverlayApi, distinct};

/// A read-only view of layers. Drop it where blocking is allowed: that may unmount a file system.
#[derive(Debug)]
pub struct Merged {
    pub root: Node,
    _namespace: Option<MountNamespace>,
}

impl Merged {
    /// Mounts the layers, lowest first, at the empty directory `target`, in a namespace that nothing else sees.
    ///
    /// # Errors
    /// As mount(2).
    pub fn open(layers: &[PathBuf], target: &Path, api: OverlayApi) -> io::Result<Self> {
        let layers: Vec<PathBuf> = distinct(layers).into_iter().cloned().collect();
        let open = |dir: &Path| -> io::Result<Node> { Ok(Node::new(rootfs::hold(dir)?)?) };
        match &layers[..] {
            [] => Ok(Self { root: open(target)?, _namespace: None }),
            [only] => Ok(Self { root: open(only)?, _namespace: None }),
            layers => {
                let (namespace, root) = MountNamespace::create(target, || {
                    Overlay { layers, writable: None, target }.mount(api)?;
                    open(target)
                })?;
                Ok(Self { root, _namespace: Some(namespace) })
            }
        }
    }
}

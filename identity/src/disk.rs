//! Credentials on disk: `node.pem` (key and certificate) and `roots.pem`, both readable by their owner only. While the
//! swarm is locked (autolock), a manager's key is encrypted.
//!
//! Key and certificate share a file, so that one rename replaces both: a crash cannot leave a key with the certificate
//! of another one. The roots are written first. During a root rotation they include the old and the new root, so both
//! versions of `node.pem` match them.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use skep_io::file::{self, Kind};
use skep_proto::model::NodeRole;

use crate::credentials::{Credentials, CredentialsError};
use crate::key::NodeKey;
use crate::pem;
use crate::seal::NodeSeal;

/// The directory with a node's credentials, `ca/` in the daemon's root. Clones share the seal.
#[derive(Debug, Clone)]
pub struct Disk {
    dir: PathBuf,
    /// Locked while files are written, so that a concurrent write does not use an outdated seal.
    seal: Arc<Mutex<Sealing>>,
}

/// How the node's key is encrypted on disk.
#[derive(Debug, Default)]
struct Sealing {
    /// Decrypts a sealed key.
    seal: Option<NodeSeal>,
    /// Whether managers' keys are written sealed.
    is_enabled: bool,
}

/// PEM label of a sealed key.
const SEALED: &str = "SKEP SEALED KEY";

/// Errors of reading and writing credentials.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    #[error("cannot {action} {path}")]
    Io {
        /// The verb for the message: `read`, `write`, …
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The node's key is sealed, and the seal is missing or wrong.
    #[error("the node's key is sealed: unlock this manager with `docker swarm unlock`")]
    Locked,
    /// The files exist, but are not valid credentials.
    #[error(
        "the credentials in {path} are unusable; restore them from a backup, or remove the directory and join again"
    )]
    Unusable { path: PathBuf, source: CredentialsError },
}

impl Disk {
    /// The credentials in `dir`, which may not exist yet.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into(), seal: Arc::default() }
    }

    /// Sets the seal for decrypting the node's key. Does not change how the key is written.
    pub fn unlock(&self, seal: NodeSeal) {
        self.sealing().seal = Some(seal);
    }

    /// Sets the seal with which a manager's key is written; `None` for unsealed. Rewrites the current `credentials` if
    /// that changes the files.
    ///
    /// # Errors
    /// When the files cannot be written; the seal then stays the same.
    pub fn set_seal(&self, seal: Option<NodeSeal>, credentials: &Credentials) -> Result<(), DiskError> {
        let mut sealing = self.sealing();
        if (sealing.is_enabled, sealing.seal.as_ref()) == (seal.is_some(), seal.as_ref().or(sealing.seal.as_ref())) {
            let is_sealed = self.read("node.pem")?.is_some_and(|text| text.contains(SEALED));
            let is_manager = credentials.identity.role == NodeRole::Manager;
            if is_sealed == (sealing.is_enabled && is_manager) {
                return Ok(());
            }
        }
        let new = Sealing { is_enabled: seal.is_some(), seal: seal.or_else(|| sealing.seal.clone()) };
        self.write(credentials, &new)?;
        *sealing = new;
        Ok(())
    }

    fn sealing(&self) -> MutexGuard<'_, Sealing> {
        self.seal.lock()
    }

    /// Reads the credentials; `None` if this node has not joined a cluster.
    ///
    /// # Errors
    /// When they cannot be read or are invalid, or [`DiskError::Locked`].
    pub fn load(&self) -> Result<Option<Credentials>, DiskError> {
        let Some(mut node) = self.read("node.pem")? else { return Ok(None) };
        if let Some(sealed) = pem::block(SEALED, &node) {
            let opened = self.sealing().seal.as_ref().and_then(|seal| seal.open(&sealed));
            let key = opened.and_then(|bytes| String::from_utf8(bytes).ok()).ok_or(DiskError::Locked)?;
            node = key + &node;
        }
        let roots = self.read("roots.pem")?.unwrap_or_default();
        let credentials = NodeKey::from_pem(&node)
            .map_err(CredentialsError::from)
            .and_then(|key| Credentials::new(key, &node, &roots))
            .map_err(|source| DiskError::Unusable { path: self.dir.clone(), source })?;
        Ok(Some(credentials))
    }

    /// Replaces the credentials durably.
    ///
    /// # Errors
    /// When the files cannot be written; the previous credentials are then intact.
    pub fn save(&self, credentials: &Credentials) -> Result<(), DiskError> {
        let sealing = self.sealing();
        self.write(credentials, &sealing)
    }

    fn write(&self, credentials: &Credentials, sealing: &Sealing) -> Result<(), DiskError> {
        let mut node = credentials.node_pem();
        // Only managers' keys are sealed, because a worker could not get the seal after a restart.
        if sealing.is_enabled
            && let Some(seal) = sealing.seal.as_ref()
            && credentials.identity.role == NodeRole::Manager
        {
            node = pem::encode(SEALED, &seal.seal(credentials.key_pem().as_bytes())) + &credentials.chain_pem();
        }
        fs::create_dir_all(&self.dir).map_err(io_error("create", &self.dir))?;
        self.steps(&node, &credentials.roots_pem())?.iter().try_for_each(|(name, text)| self.replace(name, text))
    }

    /// The files to replace, in order. After each one the roots include the issuer of the certificate: a node that has
    /// missed a whole rotation gets roots that did not sign the one it has.
    fn steps(&self, node: &str, roots: &str) -> Result<Vec<(&'static str, String)>, DiskError> {
        let stored = pem::certificates(&self.read("roots.pem")?.unwrap_or_default()).unwrap_or_default();
        let stored = stored.iter().map(|root| pem::encode_certificates(std::slice::from_ref(root)));
        let dropped: String = stored.filter(|root| !roots.contains(root)).collect();
        let last = (!dropped.is_empty()).then(|| ("roots.pem", roots.to_owned()));
        Ok([("roots.pem", format!("{roots}{dropped}")), ("node.pem", node.to_owned())]
            .into_iter()
            .chain(last)
            .collect())
    }

    /// Deletes the credentials of a node that has left its cluster.
    ///
    /// # Errors
    /// When a file cannot be deleted.
    pub fn remove(&self) -> Result<(), DiskError> {
        for name in ["node.pem", "roots.pem"] {
            let path = self.dir.join(name);
            match fs::remove_file(&path) {
                Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(io_error("remove", &path)(e)),
                _ => {}
            }
        }
        match sync_dir(&self.dir) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => Err(io_error("sync", &self.dir)(e)),
            _ => Ok(()),
        }
    }

    fn read(&self, name: &str) -> Result<Option<String>, DiskError> {
        let path = self.dir.join(name);
        match fs::read_to_string(&path) {
            Ok(text) => Ok(Some(text)),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(io_error("read", &path)(e)),
        }
    }

    fn replace(&self, name: &str, text: &str) -> Result<(), DiskError> {
        let path = self.dir.join(name);
        file::replace(&path, text.as_bytes(), Kind::Secret).map_err(io_error("write", &path))
    }
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DiskError {
    let path = path.to_owned();
    move |source| DiskError::Io { action, path, source }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::fixture::{Root, credentials, manager_credentials};

    #[test]
    fn saved_credentials_are_loaded_and_only_readable_by_their_owner() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Disk::new(dir.path().join("ca"));
        assert!(disk.load().unwrap().is_none());
        let made = credentials(&Root::new(), 7);
        disk.save(&made).unwrap();
        let read = disk.load().unwrap().unwrap();
        assert_eq!(
            (read.identity, read.node_pem(), read.roots_pem()),
            (made.identity, made.node_pem(), made.roots_pem())
        );
        for name in ["node.pem", "roots.pem"] {
            let mode = fs::metadata(dir.path().join("ca").join(name)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{name}");
        }
        disk.remove().unwrap();
        assert!(disk.load().unwrap().is_none());
    }

    #[test]
    fn a_crash_during_a_replacement_leaves_valid_credentials() {
        let root = Root::new();
        let old = credentials(&root, 7);
        for (new, count) in [(credentials(&root, 7), 2), (credentials(&Root::new(), 7), 3)] {
            let dir = tempfile::tempdir().unwrap();
            let disk = Disk::new(dir.path());
            disk.save(&old).unwrap();
            let steps = disk.steps(&new.node_pem(), &new.roots_pem()).unwrap();
            assert_eq!(steps.len(), count);
            for (step, (name, text)) in steps.iter().enumerate() {
                fs::write(dir.path().join(format!("{name}.new")), &text[..50]).unwrap();
                assert_eq!(disk.load().unwrap().unwrap().node_pem(), if step > 1 { &new } else { &old }.node_pem());
                disk.replace(name, text).unwrap();
            }
            let read = disk.load().unwrap().unwrap();
            assert_eq!((read.node_pem(), read.roots_pem()), (new.node_pem(), new.roots_pem()));
        }
    }

    #[test]
    fn a_sealed_key_can_only_be_read_with_its_seal() {
        let dir = tempfile::tempdir().unwrap();
        let made = manager_credentials(&Root::new(), 7);
        let disk = Disk::new(dir.path());
        let seal = NodeSeal::new([3; 32]);
        disk.save(&made).unwrap();
        disk.set_seal(Some(seal.clone()), &made).unwrap();
        let text = fs::read_to_string(dir.path().join("node.pem")).unwrap();
        assert!(!text.contains("PRIVATE KEY"), "{text}");
        assert!(matches!(Disk::new(dir.path()).load(), Err(DiskError::Locked)));
        let other = Disk::new(dir.path());
        other.unlock(NodeSeal::new([4; 32]));
        assert!(matches!(other.load(), Err(DiskError::Locked)));
        other.unlock(seal);
        assert_eq!(other.load().unwrap().unwrap().node_pem(), made.node_pem());
        other.set_seal(None, &made).unwrap();
        assert_eq!(Disk::new(dir.path()).load().unwrap().unwrap().node_pem(), made.node_pem());
    }

    #[test]
    fn the_error_for_mismatched_files_says_what_to_do() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Disk::new(dir.path());
        disk.save(&credentials(&Root::new(), 7)).unwrap();
        for broken in [Root::new().pem(), String::new(), "nonsense".into()] {
            fs::write(dir.path().join("roots.pem"), broken).unwrap();
            let error = disk.load().unwrap_err();
            assert!(matches!(error, DiskError::Unusable { .. }) && error.to_string().contains("join again"), "{error}");
        }
    }
}

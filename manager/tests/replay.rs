//! The log of each stored cluster replays to the state that is recorded beside it.
//!
//! Later entries name the versions that earlier ones have given to objects, so a changed rule of the store would
//! silently change what users have stored. A record is written once, when its cluster is added, with `SKEP_RECORD=1`.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use skep_identity::Identity;
use skep_manager::raft::Machine;
use skep_manager::raft::disk::{Disk, Folder};
use skep_manager::raft::force_new_cluster::read_last;
use skep_manager::raft::keys::DataKeys;
use skep_manager::store::{Replica, State};

const MANAGER: &str = "skep-released/m1/root";

fn archives() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/releases");
    let files = std::fs::read_dir(folder).expect("the folder is checked in");
    let paths = files.map(|file| file.expect("the folder is readable").path());
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "gz")).collect()
}

fn unpack_manager(archive: &Path, to: &Path) -> std::io::Result<PathBuf> {
    let unzipped = flate2::read::GzDecoder::new(std::fs::File::open(archive)?);
    for entry in tar::Archive::new(unzipped).entries()? {
        let mut entry = entry?;
        let path = entry.path()?.into_owned();
        if ["raft", "ca"].iter().any(|folder| path.starts_with(Path::new(MANAGER).join(folder))) {
            entry.unpack_in(to)?;
        }
    }
    Ok(to.join(MANAGER))
}

fn replay(root: &Path) -> Result<Arc<State>, Box<dyn std::error::Error>> {
    let certificate = CertificateDer::from_pem_slice(&std::fs::read(root.join("ca/node.pem"))?)?;
    let cluster = Identity::from_certificate(&certificate)?.cluster;
    let disk: Arc<dyn Disk> = Arc::new(Folder::open(root.join("raft"))?);
    let sealer = Arc::new(DataKeys::open(&*disk, None)?.sealer());
    let (mut replica, store) = Replica::new();
    read_last(&disk, cluster.0.to_be_bytes(), &sealer, &mut replica)?;
    replica.publish();
    Ok(store.view())
}

/// The digest covers the whole state. The other lines help to find what differs.
fn summary(state: &State) -> Result<String, std::fmt::Error> {
    let mut text = String::new();
    writeln!(text, "index {}, digest {:016x}", state.index(), state.digest())?;
    writeln!(text, "{} tasks, {} documents", state.task_count(), state.documents().len())?;
    for node in state.nodes().values() {
        writeln!(text, "node {}: index {}, version {}", node.description.hostname, node.index, node.meta.version.0)?;
    }
    for service in state.services().values() {
        let name = &service.spec.annotations.name;
        writeln!(text, "service {name}: version {}, spec {}", service.meta.version.0, service.spec_version)?;
    }
    Ok(text)
}

#[test]
fn each_stored_log_replays_to_its_recorded_state() {
    let archives = archives();
    assert!(archives.len() >= 6, "{archives:?}");
    for archive in archives {
        let folder = tempfile::tempdir().unwrap();
        let root = unpack_manager(&archive, folder.path()).unwrap();
        let replayed = summary(&replay(&root).unwrap()).unwrap();
        let record = archive.with_extension("").with_extension("replayed");
        if std::env::var_os("SKEP_RECORD").is_some() && !record.exists() {
            std::fs::write(&record, &replayed).unwrap();
        }
        assert_eq!(replayed, std::fs::read_to_string(&record).unwrap(), "{}", archive.display());
    }
}

//! Looks for the paths and volumes that a stack is to mount.

use std::os::unix::fs::MetadataExt;

use skep_backend::EngineError;
use skep_proto::model::engine::{Container, ContainerRestart};
use skep_proto::model::survey::{FoundContainer, FoundPath, FoundVolume, Survey, SurveyQuery};
use skep_runner::is_live;

use crate::NodeEngine;

/// `f_type` of NFS, SMB, CIFS, SMB2, Ceph, 9p, AFS, Lustre, GFS2 and OCFS2 (statfs(2)). FUSE may be anything, and counts
/// as local.
const NETWORK_FILE_SYSTEMS: [u32; 10] = [
    0x6969,
    0x517b,
    0xff53_4d42,
    0xfe53_4d42,
    0x00c3_6400,
    0x0102_1997,
    0x5346_414f,
    0x0bd0_0bd0,
    0x0116_1970,
    0x7461_636f,
];

impl NodeEngine {
    pub(super) async fn survey(&self, query: SurveyQuery) -> Result<Survey, EngineError> {
        let SurveyQuery { listening, pages, paths, digests, originals, volumes, devices, project, written } = query;
        let container = |plain: &Container| {
            let found = FoundContainer {
                id: plain.config.id.to_string(),
                name: plain.config.name.clone(),
                service: plain.compose_service(&project).map(str::to_owned),
                is_active: is_live(plain.state.status) || plain.config.restart == ContainerRestart::Always,
                is_running: is_live(plain.state.status),
                image: plain.config.spec.image.clone(),
                is_outdated: self.runner.images.get(&plain.config.spec.image).is_ok_and(|now| now.id != plain.image_id),
                restart: plain.config.restart,
                directory: plain
                    .config
                    .spec
                    .labels
                    .get("com.docker.compose.project.working_dir")
                    .cloned()
                    .unwrap_or_default(),
                published: plain.ports.iter().filter_map(|port| Some((port.host_port?, port.container_port))).collect(),
                written: plain.written().map(|(target, source)| (target.clone(), source)).collect(),
            };
            let writes = found.written.values().any(|source| written.iter().any(|asked| asked.overlaps(source)));
            (found.service.is_some() || (writes && found.is_active)).then_some(found)
        };
        let containers =
            self.runner.containers.select(|config| config.task.is_none()).iter().filter_map(container).collect();
        let listening = self.listening(&listening).await;
        let volume = |name: String| {
            let found = self.runner.volumes.get(&name).ok()?;
            Some((name, FoundVolume { driver: found.driver, options: found.options }))
        };
        let volumes = volumes.into_iter().filter_map(volume).collect();
        let paths = move || paths.into_iter().filter_map(|path| find(&path).map(|found| (path, found))).collect();
        let paths = skep_io::task::spawn_blocking(paths).await;
        let digests = move || digests.into_iter().filter_map(|path| digest(&path).map(|found| (path, found))).collect();
        Ok(Survey {
            digests: skep_io::task::spawn_blocking(digests).await.unwrap_or_default(),
            edited: self.edited_originals(originals).await,
            listening,
            answered: self.answered(&pages).await,
            paths: paths.map_err(|_| EngineError::Unsupported("the daemon is stopping".into()))?,
            volumes,
            containers,
            devices: self.runner.containers.described_devices(devices).await,
        })
    }
}

fn digest(path: &str) -> Option<skep_proto::digest::Digest> {
    let limit = skep_proto::model::survey::MAX_COMPARED_BYTES;
    std::fs::metadata(path).ok().filter(|found| found.is_file() && found.len() <= limit)?;
    Some(skep_proto::digest::Digest::of(&std::fs::read(path).ok()?))
}

/// Follows links, as a bind mount does.
fn find(path: &str) -> Option<FoundPath> {
    let metadata = std::fs::metadata(path).ok()?;
    let kind = rustix::fs::statfs(path).ok().and_then(|found| u32::try_from(found.f_type).ok());
    Some(FoundPath {
        device: metadata.dev(),
        inode: metadata.ino(),
        is_empty: std::fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none()),
        is_special: !metadata.is_dir() && !metadata.is_file(),
        is_shared: kind.is_some_and(|kind| NETWORK_FILE_SYSTEMS.contains(&kind)),
    })
}

//! `RUN --mount`.

use std::any::Any;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use skep_archive::{open_folder, resolve};
use skep_backend::build::{BuildClient, BuildError, BuildErrorKind};
use skep_dockerfile::{Instruction, Mount, MountType, Run, Sharing};
use skep_engine::containers::ContainerFile;
use skep_proto::glob::Ignore;
use skep_proto::model::container::{Mount as ContainerMount, MountKind, TmpfsOptions};
use skep_proto::path::clean_absolute;
use tokio::net::UnixListener;
use tokio::task::JoinSet;

use super::context::Files;
use super::errors::invalid;
use super::stage::Build;
use super::state::State;
use super::{blocking, errors};
use crate::files::{Filter, Fingerprint, Unkeyed, Wildcards, digest, find, mount_layers};

/// A mount with all variables replaced.
#[derive(Hash)]
pub struct Wanted {
    pub mount: Mount,
    /// Identifies `files`; empty without any.
    pub content: String,
    /// Of bind mounts, and of caches that begin with files. What a cache has later does not count, nor do secrets.
    pub files: Unkeyed<Option<Files>>,
}

/// Mounts that exist until this is dropped.
#[derive(Default)]
pub struct Prepared {
    pub mounts: Vec<ContainerMount>,
    pub files: Vec<ContainerFile>,
    pub env: Vec<String>,
    /// Paths in the container at which something is mounted.
    pub targets: Vec<String>,
    /// Folders in use, locks, and connections to the client's agent.
    pub held: Vec<Box<dyn Any + Send + Sync>>,
}

impl Build<'_> {
    /// Reads the mounts of a step. The files that they need exist afterwards.
    pub(super) async fn mounts(
        &self,
        state: &State,
        stage: usize,
        instruction: &Instruction,
        run: &Run,
    ) -> Result<Vec<Wanted>, BuildError> {
        let mut all = Vec::new();
        for text in &run.mounts {
            let text = self.expander.word(text, &|name: &str| state.value(name)).map_err(invalid)?;
            let mut mount = Mount::parse(&text).map_err(invalid)?;
            if !mount.target.is_empty() {
                mount.target = state.absolute(&mount.target);
            }
            let needs_files =
                mount.kind == MountType::Bind || (mount.kind == MountType::Cache && !mount.from.is_empty());
            let files = match needs_files {
                true => Some(self.files(&mount.from, stage, instruction.lines, &instruction.kind).await?),
                false => None,
            };
            let content = match &files {
                Some(files) => self.identify(files, &mount.source).await?,
                None => String::new(),
            };
            if mount.kind == MountType::Cache {
                let id = if mount.id.is_empty() { clean_absolute(&mount.target) } else { mount.id };
                let space = self.request.args.get("BUILDKIT_CACHE_MOUNT_NS").filter(|space| !space.is_empty());
                mount.id = space.map_or(id.clone(), |space| format!("{space}/{id}"));
            }
            all.push(Wanted { mount, content, files: Unkeyed(files) });
        }
        Ok(all)
    }

    /// A digest of what a mount shows of the files.
    async fn identify(&self, files: &Files, source: &str) -> Result<String, BuildError> {
        let folder = match files {
            Files::Layers(state) => return Ok(Fingerprint::of("layers", &state.layers(self.builder.images())).finish()),
            Files::Folder(folder) => folder.clone(),
        };
        let source = source.to_owned();
        let known = self.builder.builds.0.known.clone();
        blocking(move || {
            let root = open_folder(&folder.path).map_err(|error| errors::io("opening the context", &error))?;
            let found = find(&root, &source, Wildcards::None, &Ignore::default()).map_err(|_| not_found(&source))?;
            digest(&found, &Filter::default(), true, Some(&known), &|| Ok(())).map_err(|error| errors::archive(&error))
        })
        .await
    }

    /// Makes everything that the step's container mounts. With `is_fresh`, caches begin empty.
    pub(super) async fn prepare_mounts(&self, wanted: &[Wanted], is_fresh: bool) -> Result<Prepared, BuildError> {
        let mut prepared = Prepared::default();
        // Each once and in one order, so that steps cannot wait for each other.
        let is_locked = |one: &&Wanted| one.mount.kind == MountType::Cache && one.mount.sharing == Sharing::Locked;
        for name in wanted.iter().filter(is_locked).map(Wanted::cache_name).collect::<BTreeSet<_>>() {
            prepared.held.push(Box::new(self.builder.builds.0.mounts.lock(name).await));
        }
        for (number, one) in wanted.iter().enumerate() {
            let mount = &one.mount;
            match mount.kind {
                MountType::Bind => {
                    let dir = self.unique("mount")?;
                    let source = self.bind_source(mount, self.folders_of(one).unwrap_or_default(), dir).await?;
                    prepared.bind(&mount.target, &source, !mount.is_writable);
                }
                MountType::Cache => self.cache_mount(one, is_fresh, &mut prepared).await?,
                MountType::Tmpfs => prepared.add(&mount.target, |target| ContainerMount {
                    kind: MountKind::Tmpfs,
                    tmpfs: Some(TmpfsOptions {
                        size: mount.size,
                        mode: mount.mode.unwrap_or(0),
                        options: vec!["exec".to_owned()],
                    }),
                    ..bind(target, "", !mount.is_writable)
                }),
                MountType::Secret => self.secret(mount, &mut prepared).await?,
                MountType::Ssh => self.ssh(mount, number, &mut prepared).await?,
            }
        }
        Ok(prepared)
    }

    /// The layers that have the files of a mount, lowest first.
    pub(super) fn folders_of(&self, wanted: &Wanted) -> Option<Vec<PathBuf>> {
        wanted.files.0.as_ref().map(|files| match files {
            Files::Layers(state) => self.builder.images().layer_folders(&state.draft.layers),
            Files::Folder(folder) => vec![folder.path.clone()],
        })
    }

    /// The path on the node that a bind mount shows.
    async fn bind_source(&self, mount: &Mount, layers: Vec<PathBuf>, dir: PathBuf) -> Result<PathBuf, BuildError> {
        let source = mount.source.clone();
        let is_writable = mount.is_writable;
        blocking(move || {
            let failed = |error: io::Error| errors::io("mounting the files of a step", &error);
            // One folder can be shown as it is. What a step writes is lost, so that it needs a layer of its own.
            let root = match &layers[..] {
                [only] if !is_writable => only.clone(),
                layers => mount_layers(layers, &dir).map_err(failed)?,
            };
            let place = resolve(&open_folder(&root).map_err(failed)?, source.as_bytes()).map_err(failed)?;
            if place.node.is_none() {
                return Err(not_found(&source));
            }
            Ok(root.join(<std::ffi::OsStr as std::os::unix::ffi::OsStrExt>::from_bytes(&place.path)))
        })
        .await
    }

    async fn secret(&self, mount: &Mount, prepared: &mut Prepared) -> Result<(), BuildError> {
        let Some(data) = self.request.client.secret(&mount.id).await? else {
            if mount.is_required {
                let text = format!("secret {}: not found: give it with --secret id={}", mount.id, mount.id);
                return Err(BuildError::new(BuildErrorKind::NotFound, text));
            }
            return Ok(());
        };
        if !mount.env.is_empty() {
            if mount.env.contains('=') {
                return Err(invalid(format!("{:?} cannot be the name of a variable", mount.env)));
            }
            prepared.files.push(ContainerFile::variable(&mount.env, data.clone()));
            if mount.target.is_empty() {
                return Ok(());
            }
        }
        let target = if mount.target.is_empty() { format!("/run/secrets/{}", mount.id) } else { mount.target.clone() };
        prepared.targets.push(target.clone());
        let mode = mount.mode.unwrap_or(0o400);
        prepared.files.push(ContainerFile { target, uid: mount.uid, gid: mount.gid, mode, data });
        Ok(())
    }

    async fn ssh(&self, mount: &Mount, number: usize, prepared: &mut Prepared) -> Result<(), BuildError> {
        let id = if mount.id.is_empty() { "default".to_owned() } else { mount.id.clone() };
        let client = self.request.client.clone();
        if client.ssh_agent(&id).await?.is_none() {
            if mount.is_required {
                let text = format!("ssh agent {id}: not found: give it with --ssh {id}");
                return Err(BuildError::new(BuildErrorKind::NotFound, text));
            }
            return Ok(());
        }
        let socket = self.unique("ssh")?.join("agent");
        let failed = |error| errors::io("making the socket of the SSH agent", &error);
        let forwarding = AgentSocket::open(&socket, client, &id).map_err(failed)?;
        let access = || {
            fs::set_permissions(&socket, fs::Permissions::from_mode(mount.mode.unwrap_or(0o600)))?;
            chown(&socket, Some(mount.uid), Some(mount.gid))
        };
        access().map_err(failed)?;
        let target =
            if mount.target.is_empty() { format!("/run/buildkit/ssh_agent.{number}") } else { mount.target.clone() };
        prepared.env.push(format!("SSH_AUTH_SOCK={target}"));
        prepared.bind(&target, &socket, false);
        prepared.held.push(Box::new(forwarding));
        Ok(())
    }
}

impl Prepared {
    fn add(&mut self, target: &str, mount: impl FnOnce(&str) -> ContainerMount) {
        self.targets.push(target.to_owned());
        self.mounts.push(mount(target));
    }

    pub fn bind(&mut self, target: &str, source: &Path, read_only: bool) {
        self.add(target, |target| bind(target, &source.display().to_string(), read_only));
    }
}

fn not_found(source: &str) -> BuildError {
    let text = format!("\"/{}\": not found, so that it cannot be mounted", source.trim_start_matches('/'));
    BuildError::new(BuildErrorKind::NotFound, text)
}

fn bind(target: &str, source: &str, read_only: bool) -> ContainerMount {
    ContainerMount {
        kind: MountKind::Bind,
        source: source.to_owned(),
        target: target.to_owned(),
        read_only,
        consistency: String::new(),
        bind: None,
        volume: None,
        tmpfs: None,
    }
}

/// A socket that is the client's SSH agent until this is dropped.
pub struct AgentSocket(#[expect(dead_code, reason = "it forwards until it is dropped")] JoinSet<()>);

impl AgentSocket {
    pub fn open(path: &Path, client: Arc<dyn BuildClient>, id: &str) -> io::Result<Self> {
        let listener = UnixListener::bind(path)?;
        let mut forwarding = JoinSet::new();
        forwarding.spawn(forward(listener, client, id.to_owned()));
        Ok(Self(forwarding))
    }
}

/// Connects each process that uses the socket to the client's agent.
async fn forward(listener: UnixListener, client: Arc<dyn BuildClient>, id: String) {
    let mut connections = JoinSet::new();
    while let Ok((mut process, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        let client = client.clone();
        let id = id.clone();
        connections.spawn(async move {
            if let Ok(Some(mut agent)) = client.ssh_agent(&id).await {
                // Either side may close its connection at any time.
                let _ = tokio::io::copy_bidirectional(&mut process, &mut agent).await;
            }
        });
    }
}

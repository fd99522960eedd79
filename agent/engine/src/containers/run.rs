//! One run of a container: what is created before its start and removed after its end. Blocking.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use prost::Message;
use skep_archive::remove::remove_tree;
use skep_proto::model::engine::{ContainerConfig, EtcFiles, ResolvedMount};
use skep_shim::protocol::{CgroupValue, EXIT, ExitRecord, FORMAT, PARAMS, Params, SPEC};

use super::record::Record;
use super::spawn::Shims;
use super::{Config, ContainerError, ContainerFile, files, shm};
use crate::runtime::cgroups::Cgroups;
use crate::runtime::namespaces::Joined;
use crate::runtime::resources::realtime;
use crate::runtime::resources::settings::{Kernel, settings};
use crate::runtime::rootfs::{self, Overlay, Writable};
use crate::runtime::users::Accounts;
use crate::runtime::{apparmor, cdi, devices, mounts, quota, seccomp, spec, subpaths};

#[derive(Debug, Clone)]
pub struct Paths {
    /// The container's directory.
    pub dir: PathBuf,
}

impl Paths {
    /// Files of the current run.
    pub fn run(&self) -> PathBuf {
        self.dir.join("run")
    }
    /// Mount point of the root file system.
    pub fn rootfs(&self) -> PathBuf {
        self.dir.join("rootfs")
    }
    /// The writable layer.
    pub fn upper(&self) -> PathBuf {
        self.dir.join("upper")
    }
    /// The only layer of a container whose image has none.
    pub fn empty_layer(&self) -> PathBuf {
        self.dir.join("empty")
    }
    /// The overlay's `workdir`.
    pub fn work(&self) -> PathBuf {
        self.dir.join("work")
    }
    /// Mount point of the tmpfs with secrets and configs while the container runs.
    pub fn files(&self) -> PathBuf {
        self.dir.join("files")
    }
    /// Mount point of the shared memory that other containers may use (`--ipc shareable`).
    pub fn shm(&self) -> PathBuf {
        self.dir.join("shm")
    }
    /// Mount point of the subpaths of volumes, while another runtime creates the container.
    pub fn subpaths(&self) -> PathBuf {
        self.dir.join("subpaths")
    }
    /// The log, named as in Docker.
    pub fn log(&self, id: &str) -> PathBuf {
        self.dir.join(format!("{id}-json.log"))
    }
    /// The container's files in `/etc`.
    pub fn etc(&self) -> EtcFiles {
        let file = |name| self.dir.join(name);
        EtcFiles { hostname: file("hostname"), hosts: file("hosts"), resolv_conf: file("resolv.conf") }
    }
    /// Creates the directories of a new container.
    pub fn make(&self) -> io::Result<()> {
        // Closed to other users, because upper directories contain private files of containers.
        fs::DirBuilder::new().recursive(true).mode(0o710).create(&self.dir)?;
        for dir in [self.rootfs(), self.upper(), self.work()] {
            fs::create_dir_all(&dir)?;
            // The upper directory is the container's `/`, which all its users must be able to enter, whatever the
            // daemon's umask.
            fs::set_permissions(&dir, fs::Permissions::from_mode(0o755))?;
        }
        Ok(())
    }
    /// Empties the writable layer. Its directory stays, because it may have a quota.
    pub fn clear_upper(&self) -> io::Result<()> {
        for entry in fs::read_dir(self.upper())? {
            let entry = entry?;
            if entry.file_type()?.is_dir() { remove_tree(&entry.path()) } else { fs::remove_file(entry.path()) }?;
        }
        self.make()
    }
    /// How the last run ended; `None` if its shim died before writing it, or a power cut has damaged it.
    pub fn exit_record(&self) -> Option<ExitRecord> {
        let bytes = fs::read(self.run().join(EXIT)).ok()?;
        // An empty file is a valid message, which would say that the run has succeeded.
        ExitRecord::decode(bytes.as_slice()).ok().filter(|exit| exit.at_nanos != 0)
    }
}

/// Prepares a run and starts the shim, which creates the container. Returns the open root file system. After a failure,
/// [`end_files`] cleans up.
pub fn begin(
    config: &Config,
    cgroups: &Cgroups,
    shims: &Shims,
    record: &Record,
    paths: &Paths,
    joined: &Joined,
    given: &[ContainerFile],
) -> Result<OwnedFd, ContainerError> {
    let id = record.config.id.to_string();
    let run = paths.run();
    let failed = |context: &'static str| move |e: io::Error| ContainerError::internal(context, e);
    match remove_tree(&run) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(failed("clearing the last run")(e)),
        _ => fs::create_dir_all(&run).map_err(failed("creating the run directory"))?,
    }
    let rootfs = paths.rootfs();
    let upper = paths.upper();
    let work = paths.work();
    let is_new = record.state.started_at.is_none() || fs::read_dir(&upper).is_ok_and(|mut all| all.next().is_none());
    Overlay { layers: &record.layers, writable: Some(Writable { upper: &upper, work: &work }), target: &rootfs }
        .mount(config.overlay)
        .map_err(failed("mounting the root file system"))?;
    let root = rootfs::hold(&rootfs).map_err(failed("opening the root file system"))?;
    if is_new {
        rootfs::add_marks(&rootfs).map_err(failed("preparing the root file system"))?;
    }
    let process = &record.process;
    let accounts = Accounts::read(&rootfs).map_err(failed("reading the container's users"))?;
    let user = accounts
        .resolve(&process.user, &record.config.spec.groups)
        .map_err(|e| ContainerError::StartFailed(e.to_string()))?;
    rootfs::make_dir_in(&rootfs, Path::new(&process.dir))
        .map_err(|e| ContainerError::StartFailed(format!("mkdir {}: {e}", process.dir)))?;
    let cgroup = cgroups.path(&id);
    let isolation = &record.config.isolation;
    let mut devices = if record.config.privileged { devices::all() } else { Vec::new() };
    devices.extend(devices::find(&isolation.devices).map_err(ContainerError::StartFailed)?);
    let injected = cdi::inject(config.parse_cdi, &isolation.cdi_devices).map_err(ContainerError::StartFailed)?;
    devices.extend(injected.devices);
    let devices = devices::one_for_each_path(devices);
    if isolation.shareable_ipc {
        shm::mount(&paths.shm(), mounts::shm_size(isolation)).map_err(failed("mounting the shared memory"))?;
    }
    let limits = spec::limits(&record.config.spec.ulimits).map_err(|e| ContainerError::Invalid(e.to_string()))?;
    spec::can_be_set(&limits, may_raise_limits(), own_limit).map_err(|e| ContainerError::StartFailed(e.to_string()))?;
    let mut mounts = record.mounts();
    check_subpaths(&record.config, &mounts)?;
    let given = files::write(&paths.files(), given).map_err(failed("writing secrets and configs"))?;
    let (secret_env, given) = files::split_variables(given);
    let params = Params { secret_env, ..params(config, cgroups, shims, record, paths)? };
    if !params.runtime.is_empty() {
        subpaths::pin(&record.config.spec, &mut mounts, &paths.subpaths()).map_err(failed("mounting a subpath"))?;
    }
    // As Docker: in the PID namespace of others the container's first process is not pid 1.
    let has_init = record.config.spec.init == Some(true) && !isolation.host_pid && isolation.pid_of.is_none();
    let init = has_init.then(|| shims.init()).transpose().map_err(failed("copying the init program"))?;
    let input = spec::Input {
        config: &record.config,
        process,
        user: &user,
        mounts: &mounts,
        files: &given,
        devices: &devices,
        device_env: &injected.env,
        linked_env: &record.linked_env,
        device_mounts: &injected.mounts,
        init: init.as_deref(),
        etc: &paths.etc(),
        joined,
        cgroup: &cgroup,
        unified: cgroups.version() == 2,
        hidden: thermal_throttle_paths(),
        controllers: &cgroups.controllers(&id, record.config.privileged || isolation.writable_cgroups),
        rootfs: &rootfs,
    };
    let mut oci = spec::oci_spec(&input).map_err(|e| ContainerError::Invalid(e.to_string()))?;
    injected.process.apply(&mut oci);
    fs::write(run.join(SPEC), oci.to_string()).map_err(failed("writing the OCI configuration"))?;
    fs::write(run.join(PARAMS), params.encode_to_vec()).map_err(failed("writing the shim's parameters"))?;
    shims.spawn(&run).map_err(failed("starting the shim"))?;
    Ok(root)
}

/// The directories of subpaths were found at the last start by a client. Before a restart by its policy, the container
/// may have replaced one with a link out of its volume. This names the cause; what mounts them refuses links, too.
fn check_subpaths(config: &ContainerConfig, mounts: &[ResolvedMount]) -> Result<(), ContainerError> {
    let mut all = mounts.iter().filter(|mount| subpaths::is_subpath(&config.spec, mount));
    match all.find(|mount| subpaths::open_source(&config.spec, mount).is_err()) {
        Some(mount) => Err(ContainerError::StartFailed(format!(
            "the subpath of volume {} for {} was removed or replaced by a link",
            mount.name, mount.target
        ))),
        None => Ok(()),
    }
}

fn params(
    config: &Config,
    cgroups: &Cgroups,
    shims: &Shims,
    record: &Record,
    paths: &Paths,
) -> Result<Params, ContainerError> {
    let id = &record.config.id.to_string();
    let spec = &record.config.spec;
    let text = |p: PathBuf| p.display().to_string();
    let log = record.log_settings()?;
    let runtime = config.runtimes.find(&record.config.isolation.runtime).map_err(ContainerError::StartFailed)?;
    let capabilities =
        spec::capabilities(spec, record.config.privileged).map_err(|e| ContainerError::Invalid(e.to_string()))?;
    let profile = seccomp::profile(&record.config, &capabilities).map_err(ContainerError::Invalid)?;
    Ok(Params {
        format: FORMAT,
        secret_env: Vec::new(),
        id: id.clone(),
        tty: spec.tty,
        open_stdin: spec.open_stdin,
        stdin_once: record.config.stdin_once,
        log_path: log.files.map_or_else(String::new, |_| text(paths.log(id))),
        log_max_size: log.files.map_or(0, |files| files.max_size),
        log_max_files: log.files.map_or(0, |files| files.max_files),
        log_attributes: record.log_attributes()?,
        log_compress: log.files.is_some_and(|files| files.compress),
        log_bytes: log.files.is_some_and(|files| files.keeps_bytes),
        log_line_numbers: log.receiver.is_some(),
        seccomp: profile.is_some() || !(record.config.privileged || record.config.isolation.seccomp_unconfined),
        seccomp_profile: profile.map(|profile| profile.to_string()).unwrap_or_default(),
        no_new_privileges: record.config.isolation.no_new_privileges,
        capabilities,
        cgroups: cgroups.dirs(id).into_iter().map(text).collect(),
        oom_file: cgroups.oom_file(id).map_or_else(String::new, text),
        device_cgroup: cgroups.device_dir(id).map_or_else(String::new, text),
        oom_score_adj: record.config.cgroup.oom_score_adj,
        apparmor: apparmor::profile(&record.config).map_err(ContainerError::StartFailed)?,
        own_cgroup: shims.cgroup.clone().map_or_else(String::new, text),
        empty_mounts: shims.has_empty_mounts(),
        rows: record.config.console_size.height.into(),
        columns: record.config.console_size.width.into(),
        limits: limits(cgroups, &record.config)?,
        runtime: runtime.map(<[String]>::to_vec).unwrap_or_default(),
    })
}

/// The files of the container's cgroup that limit it.
pub fn limits(cgroups: &Cgroups, config: &ContainerConfig) -> Result<Vec<CgroupValue>, ContainerError> {
    let kernel =
        Kernel { version: cgroups.version(), counts_swap: cgroups.counts_swap(), device: &devices::block_device };
    let settings = settings(config, &kernel).map_err(ContainerError::StartFailed)?;
    if config.cgroup.realtime_runtime > 0 {
        realtime::grant(cgroups).map_err(|e| ContainerError::internal("granting real-time CPU time", e))?;
    }
    cgroups.values(&config.id.to_string(), settings).map_err(|e| ContainerError::StartFailed(e.to_string()))
}

/// Kills the processes of a run and removes its cgroup. May be repeated.
pub fn end_processes(cgroups: &Cgroups, id: &str) -> io::Result<()> {
    cgroups.kill_all(id);
    cgroups.remove(id)
}

/// Unmounts on the node what a running container has mounted in its own namespace. Programs that read or copy the
/// node's mount table would become slower with each container.
pub fn unmount_on_node(paths: &Paths) -> io::Result<()> {
    rootfs::detach(&paths.rootfs())?;
    rootfs::detach(&paths.subpaths())?;
    rootfs::detach(&paths.files())
}

/// Removes the files of a run: its mounts, for which the kernel needs some time, and the run directory. May be
/// repeated.
pub fn end_files(paths: &Paths) -> io::Result<()> {
    unmount_on_node(paths)?;
    rootfs::detach(&paths.shm())?;
    remove_all(&paths.run())
}

/// Removes all files of a container that has ended.
pub fn remove_files(paths: &Paths) -> io::Result<()> {
    end_files(paths)?;
    // Most file systems have no quotas, and a limit that stays does no harm.
    let _ = quota::release(&paths.upper());
    remove_all(&paths.dir)
}

/// Removes the folders of a container that has ended, and leaves its record and its log.
pub fn remove_folders(paths: &Paths) -> io::Result<()> {
    end_files(paths)?;
    // As above.
    let _ = quota::release(&paths.upper());
    for entry in fs::read_dir(&paths.dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_all(&entry.path())?;
        }
    }
    Ok(())
}

pub fn remove_all(dir: &Path) -> io::Result<()> {
    match remove_tree(dir) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

pub(super) fn may_raise_limits() -> bool {
    use rustix::thread::{CapabilitySet, capabilities};
    capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::SYS_RESOURCE))
}

/// The daemon's own hard limit; `None` for no limit.
fn own_limit(number: u32) -> Option<u64> {
    use rustix::process::{Resource as R, getrlimit};
    // In the kernel's order (asm-generic/resource.h).
    let all = [
        R::Cpu,
        R::Fsize,
        R::Data,
        R::Stack,
        R::Core,
        R::Rss,
        R::Nproc,
        R::Nofile,
        R::Memlock,
        R::As,
        R::Locks,
        R::Sigpending,
        R::Msgqueue,
        R::Nice,
        R::Rtprio,
        R::Rttime,
    ];
    getrlimit(*all.get(number as usize)?).maximum
}

/// Converts resource limits to the shim's protocol.
pub fn rlimits(limits: BTreeMap<u32, spec::ProcessLimit>) -> Vec<skep_shim::protocol::Rlimit> {
    limits
        .into_iter()
        .map(|(resource, spec::ProcessLimit { soft, hard })| skep_shim::protocol::Rlimit { resource, soft, hard })
        .collect()
}

/// The processors' thermal throttle counters, which reveal the load of other containers. Not every machine has them.
fn thermal_throttle_paths() -> &'static [String] {
    static FOUND: OnceLock<Vec<String>> = OnceLock::new();
    FOUND.get_or_init(|| {
        let paths = (0..).map(|number| format!("/sys/devices/system/cpu/cpu{number}"));
        let processors = paths.take_while(|path| Path::new(path).exists()).map(|path| path + "/thermal_throttle");
        processors.filter(|path| Path::new(path).exists()).collect()
    })
}

//! The last steps before a process of the container becomes its program, for its init and for exec sessions.
//!
//! A process is confined before other processes of a container can see it. Only a client's own seccomp filter is loaded
//! later, because it may forbid the calls in between. Loading a filter without no_new_privs needs
//! CAP_SYS_ADMIN, which the process then keeps until that moment.

use std::ffi::CString;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use crate::protocol::Params;
use caps::{CapSet, Capability, CapsHashSet};
use libc::sock_filter;

use crate::{seccomp, sys};

/// The restrictions of a process: capabilities, seccomp filter, no_new_privs.
pub struct Confinement {
    keep: CapsHashSet,
    filter: Option<Vec<sock_filter>>,
    no_new_privileges: bool,
    has_own_filter: bool,
}

/// Why a program cannot be started. The texts are those of runc, which clients match.
#[derive(Debug, thiserror::Error)]
pub enum LaunchError {
    #[error("unknown capability {0:?}")]
    Capability(String),
    #[error("{0}")]
    Seccomp(String),
    #[error("chdir to cwd ({0:?}) failed: {1}")]
    WorkingDirectory(String, io::Error),
    #[error("{step}: {source}")]
    Step { step: &'static str, source: io::Error },
    #[error("exec: {0:?}: executable file not found in $PATH")]
    NotInPath(String),
    #[error("exec: {0:?}: stat {0}: no such file or directory")]
    NoFile(String),
    #[error("exec: {0:?}: stat {0}: not a directory")]
    BelowFile(String),
    /// No execute permission for anyone.
    #[error("exec: {0:?}: permission denied")]
    NotExecutable(String),
    /// With the error that the kernel returns for it (execve(2)): clients up to Docker 20.10 know only that one.
    #[error("exec: {0:?}: is a directory: permission denied")]
    Directory(String),
    #[error("exec {path}: {source}")]
    Exec { path: String, source: io::Error },
    #[error("arguments and environment must not contain zero bytes")]
    ZeroByte,
}

impl Confinement {
    /// Prepares the filter for the container's capabilities, and the set `process` of this process's own capabilities.
    pub fn new(params: &Params, process: &[String]) -> Result<Self, LaunchError> {
        let parse = |name: &String| Capability::from_str(name).map_err(|_| LaunchError::Capability(name.clone()));
        Ok(Self {
            keep: process.iter().map(parse).collect::<Result<_, _>>()?,
            filter: params.seccomp.then(|| filter(params)).transpose()?,
            no_new_privileges: params.no_new_privileges,
            has_own_filter: params.seccomp && !params.seccomp_profile.is_empty(),
        })
    }

    /// Applies all but a client's own filter. The caller must have all capabilities in its effective set.
    pub fn begin(&self) -> Result<(), LaunchError> {
        if self.no_new_privileges {
            rustix::thread::set_no_new_privs(true).map_err(step("forbidding new privileges"))?;
        }
        for capability in caps::all() {
            // Capabilities that this kernel does not have return EINVAL.
            if !self.keep.contains(&capability) && caps::has_cap(None, CapSet::Bounding, capability).unwrap_or(false) {
                caps::drop(None, CapSet::Bounding, capability).map_err(caps_step("dropping bounding capabilities"))?;
            }
        }
        // A container has no inheritable capabilities (CVE-2022-24769), and therefore no ambient ones.
        caps::clear(None, CapSet::Ambient).map_err(caps_step("clearing ambient capabilities"))?;
        caps::clear(None, CapSet::Inheritable).map_err(caps_step("clearing inheritable capabilities"))?;
        let mut keep = self.keep.clone();
        if !self.has_own_filter {
            self.load_filter()?;
        } else if !self.no_new_privileges {
            keep.insert(Capability::CAP_SYS_ADMIN);
        }
        limit_capabilities(&keep)
    }

    /// In the container's PID namespace: loads a client's filter that needs CAP_SYS_ADMIN, and drops that.
    pub fn drop_admin(&self) -> Result<(), LaunchError> {
        if self.has_own_filter && !self.no_new_privileges {
            self.load_filter()?;
            limit_capabilities(&self.keep)?;
        }
        Ok(())
    }

    /// Just before execve(2): loads a client's filter that needs no capability.
    pub fn complete(&self) -> Result<(), LaunchError> {
        if self.has_own_filter && self.no_new_privileges { self.load_filter() } else { Ok(()) }
    }

    fn load_filter(&self) -> Result<(), LaunchError> {
        self.filter.as_deref().map_or(Ok(()), sys::load_seccomp).map_err(step("loading the seccomp filter"))
    }
}

fn limit_capabilities(keep: &CapsHashSet) -> Result<(), LaunchError> {
    let permitted = caps::read(None, CapSet::Permitted).map_err(caps_step("reading capabilities"))?;
    let keep = keep.intersection(&permitted).copied().collect();
    caps::set(None, CapSet::Effective, &keep).map_err(caps_step("setting effective capabilities"))?;
    caps::set(None, CapSet::Permitted, &keep).map_err(caps_step("setting permitted capabilities"))
}

/// Names the step in which an error occurred.
pub fn step<E: Into<io::Error>>(step: &'static str) -> impl Fn(E) -> LaunchError {
    move |error| LaunchError::Step { step, source: error.into() }
}

pub fn caps_step(step: &'static str) -> impl Fn(caps::errors::CapsError) -> LaunchError {
    move |error| LaunchError::Step { step, source: io::Error::other(error) }
}

/// An executable file with its arguments and environment.
pub struct Program {
    file: CString,
    args: Vec<CString>,
    env: Vec<CString>,
}

impl Program {
    pub fn find(args: &[String], env: &[String]) -> Result<Self, LaunchError> {
        let path = find(args.first().map_or("", String::as_str), env)?;
        let words = |list: &[String]| -> Result<Vec<CString>, LaunchError> {
            list.iter().map(|s| CString::new(s.as_str()).map_err(|_| LaunchError::ZeroByte)).collect()
        };
        let file = CString::new(path.as_os_str().as_encoded_bytes()).map_err(|_| LaunchError::ZeroByte)?;
        Ok(Self { file, args: words(args)?, env: words(env)? })
    }

    /// Replaces this process, which [`Confinement::complete`] has confined.
    pub fn exec(&self) -> Result<!, LaunchError> {
        sys::execve(&self.file, &self.args, &self.env)
            .map_err(|source| LaunchError::Exec { path: self.file.to_string_lossy().into_owned(), source })
    }
}

fn filter(params: &Params) -> Result<Vec<sock_filter>, LaunchError> {
    match params.seccomp_profile.as_str() {
        "" => Ok(seccomp::program(&params.capabilities)),
        profile => seccomp::custom::program(profile).map_err(LaunchError::Seccomp),
    }
}

/// Finds the program like a shell, with `PATH` in the process's own environment.
fn find(name: &str, env: &[String]) -> Result<PathBuf, LaunchError> {
    if name.contains('/') {
        return check(Path::new(name)).map(|()| PathBuf::from(name)).map_err(|e| match e {
            Unusable::Missing => LaunchError::NoFile(name.to_owned()),
            Unusable::BelowFile => LaunchError::BelowFile(name.to_owned()),
            Unusable::Directory => LaunchError::Directory(name.to_owned()),
            Unusable::Forbidden => LaunchError::NotExecutable(name.to_owned()),
        });
    }
    let path = env.iter().find_map(|e| e.strip_prefix("PATH=")).unwrap_or_default();
    let mut candidates = path.split(':').map(|dir| Path::new(if dir.is_empty() { "." } else { dir }).join(name));
    candidates.find(|candidate| check(candidate).is_ok()).ok_or_else(|| LaunchError::NotInPath(name.to_owned()))
}

enum Unusable {
    Missing,
    BelowFile,
    Directory,
    Forbidden,
}

fn check(path: &Path) -> Result<(), Unusable> {
    match path.metadata() {
        Ok(found) if found.is_dir() => Err(Unusable::Directory),
        Ok(found) if found.permissions().mode() & 0o111 == 0 => Err(Unusable::Forbidden),
        Ok(_) => Ok(()),
        Err(e) if e.kind() == io::ErrorKind::PermissionDenied => Err(Unusable::Forbidden),
        Err(e) if e.kind() == io::ErrorKind::NotADirectory => Err(Unusable::BelowFile),
        Err(_) => Err(Unusable::Missing),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_runcs_words() {
        let env = ["PATH=/usr/bin:/bin".to_owned()];
        let text = |name: &str| find(name, &env).unwrap_err().to_string();
        assert_eq!(text("nope"), "exec: \"nope\": executable file not found in $PATH");
        assert_eq!(text(""), "exec: \"\": executable file not found in $PATH");
        assert_eq!(text("/nope"), "exec: \"/nope\": stat /nope: no such file or directory");
        assert_eq!(text("/etc/passwd"), "exec: \"/etc/passwd\": permission denied");
        assert_eq!(text("/etc"), "exec: \"/etc\": is a directory: permission denied");
        assert!(find("sh", &env).unwrap().ends_with("sh"));
    }
}

//! MinIO on a lab's gateway, and the stock restic as its client.

use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::ensure;
use tempfile::TempDir;

use crate::{Lab, eventually};

const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "tests"), ("AWS_SECRET_ACCESS_KEY", "only-for-the-tests")];

/// A server with the bucket `backups`. It is stopped when this value is dropped.
pub struct Server {
    process: Child,
    dir: TempDir,
    pub endpoint: String,
}

impl Server {
    /// `None` where the scripts could not get MinIO.
    ///
    /// # Panics
    /// When it does not start.
    pub fn start(lab: &Lab) -> Option<Self> {
        let program = std::env::var_os("MINIO")?;
        let dir = crate::shared_folder();
        std::fs::create_dir_all(dir.path().join("data/backups")).expect("the directory is ours");
        let keys = KEYS.map(|(name, value)| format!("{name}={value}\n")).concat();
        std::fs::write(dir.path().join("keys"), keys).expect("the directory is ours");
        let free = TcpListener::bind((lab.gateway(), 0)).and_then(|listener| listener.local_addr());
        let address = free.expect("the gateway is an address of this machine");
        let mut command = Command::new(program);
        command.args(["server", "--quiet", "--address", &address.to_string()]).arg(dir.path().join("data"));
        command.env_clear().env("HOME", dir.path()).envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")]);
        command.envs([("MINIO_ROOT_USER", KEYS[0].1), ("MINIO_ROOT_PASSWORD", KEYS[1].1), ("MINIO_CI_CD", "1")]);
        let process = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("MinIO starts");
        let this = Self { process, dir, endpoint: format!("http://{address}") };
        eventually("MinIO is ready", || {
            TcpStream::connect(address)?;
            crate::http(&address.to_string(), "/minio/health/cluster").map(drop)
        });
        Some(this)
    }

    pub fn keys_file(&self) -> PathBuf {
        self.dir.path().join("keys")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Runs the stock restic, and returns its output.
///
/// # Errors
/// When it fails.
pub fn restic(repository: &str, password: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let output = restic_command(repository, password).arg("--no-lock").args(arguments).output()?;
    ensure!(output.status.success(), "restic {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The stock restic, which takes locks.
pub fn restic_command(repository: &str, password: &str) -> Command {
    let mut command = Command::new(std::env::var_os("RESTIC").unwrap_or_else(|| "restic".into()));
    command.args(["--no-cache", "--repo", repository]);
    command.env("RESTIC_PASSWORD", password.trim()).envs(KEYS).env("AWS_EC2_METADATA_DISABLED", "true");
    command
}

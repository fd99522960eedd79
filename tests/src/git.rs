//! A git repository on the lab's host, served by OpenSSH and by `git http-backend` behind TLS.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use anyhow::Context;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use tempfile::TempDir;

use crate::{Lab, eventually, run};

/// Opens the repository over HTTPS, with any user.
pub const TOKEN: &str = "token-of-the-test";

/// sshd needs a user and a directory that the machine may lack, so it gets its own `/etc/passwd` and `/run`.
const SSHD: &str = "mount --bind passwd /etc/passwd && mount -t tmpfs none /run && mkdir /run/sshd && \
                    exec \"$0\" -D -E \"$PWD/sshd.log\" -f \"$PWD/sshd_config\"";

/// The SSH server is stopped when this value is dropped.
pub struct GitServer {
    dir: TempDir,
    sshd: Child,
    pub ssh_url: String,
    pub https_url: String,
}

impl GitServer {
    /// `None` where the scripts could not get sshd.
    ///
    /// # Errors
    /// When a server does not start.
    pub fn start(lab: &Lab) -> anyhow::Result<Option<Self>> {
        let Some(program) = skep_test_support::missing::optional("SSHD") else { return Ok(None) };
        let dir = tempfile::tempdir()?;
        let host = lab.gateway();
        let path = dir.path();
        let port = TcpListener::bind((&*host, 0))?.local_addr()?.port();
        run(Command::new("git").args(["init", "-q", "-b", "main", "shop"]).current_dir(path))?;
        run(Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f", "host_key"]).current_dir(path))?;
        let folder = path.display();
        let programs = std::env::var("PATH")?;
        let mut config = format!(
            "ListenAddress {host}:{port}\nHostKey {folder}/host_key\nAuthorizedKeysFile {folder}/keys\nStrictModes no\n\
             PasswordAuthentication no\nPidFile none\nForceCommand PATH='{programs}' git shell -c \"$SSH_ORIGINAL_COMMAND\"\n"
        );
        // Since OpenSSH 9.8 it consists of several programs.
        for (option, name) in [("SshdSessionPath", "sshd-session"), ("SshdAuthPath", "sshd-auth")] {
            let part = program.with_file_name("../usr/lib/openssh").join(name);
            if part.exists() {
                config += &format!("{option} {}\n", part.display());
            }
        }
        std::fs::write(path.join("sshd_config"), config)?;
        std::fs::write(path.join("passwd"), "git:*:0:0::/:/bin/sh\nsshd:*:100:65534::/run/sshd:/bin/false\n")?;
        let https_url = format!("https://{}/shop/.git", serve_https(&host, path)?);
        let sshd = Command::new("unshare").args(["-m", "sh", "-c", SSHD]).arg(program).current_dir(path).spawn()?;
        let this = Self { ssh_url: format!("ssh://git@{host}:{port}{folder}/shop"), https_url, sshd, dir };
        eventually("sshd listens", || Ok(TcpStream::connect((&*host, port)).map(drop)?));
        Ok(Some(this))
    }

    /// The files of the next commit.
    pub fn tree(&self) -> PathBuf {
        self.dir.path().join("shop")
    }

    /// The certificate of the HTTPS server.
    pub fn certificate(&self) -> PathBuf {
        self.dir.path().join("https.pem")
    }

    /// # Errors
    /// When the file of keys cannot be written.
    pub fn authorize(&self, key: &str) -> std::io::Result<()> {
        std::fs::write(self.dir.path().join("keys"), format!("{key}\n"))
    }

    /// Runs git in the tree, as Ann.
    ///
    /// # Errors
    /// What git writes to standard error.
    pub fn git(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let identity = ["-c", "user.name=Ann", "-c", "user.email=ann@example.com"];
        let mut command = Command::new("git");
        run(command.args(identity).args(arguments).env("GIT_CONFIG_GLOBAL", "/dev/null").current_dir(self.tree()))
    }

    /// The file that the HTTPS server sends for this object of Git LFS.
    pub fn lfs_object(&self, oid: &str) -> PathBuf {
        self.dir.path().join(oid)
    }

    /// Commits all files as Ann, with further `options`. Returns the short id.
    ///
    /// # Errors
    /// What git writes to standard error.
    pub fn commit(&self, subject: &str, options: &[&str]) -> anyhow::Result<String> {
        let git = |arguments: &[&str]| self.git(arguments);
        git(&["add", "--all"])?;
        git(&[&["commit", "-q", "-m", subject], options].concat())?;
        Ok(git(&["rev-parse", "HEAD"])?[..7].to_owned())
    }
}

impl Drop for GitServer {
    fn drop(&mut self) {
        // It may have ended already.
        _ = self.sshd.kill();
        _ = self.sshd.wait();
    }
}

/// Serves the repositories below `root` until the process ends. Returns the address.
fn serve_https(host: &str, root: &Path) -> anyhow::Result<String> {
    let own = rcgen::generate_simple_self_signed([host.to_owned()])?;
    std::fs::write(root.join("https.pem"), own.cert.pem())?;
    let key = PrivatePkcs8KeyDer::from(own.signing_key.serialize_der());
    let config = ServerConfig::builder_with_provider(skep_io::tls::provider());
    let config = config.with_safe_default_protocol_versions()?.with_no_client_auth();
    let config = Arc::new(config.with_single_cert(vec![own.cert.der().clone()], key.into())?);
    let listener = TcpListener::bind((host, 0))?;
    let root = root.to_owned();
    let address = listener.local_addr()?.to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let config = Arc::clone(&config);
            let root = root.clone();
            // A client that does not trust the certificate hangs up.
            std::thread::spawn(move || answer(StreamOwned::new(ServerConnection::new(config)?, stream), &root));
        }
    });
    Ok(address)
}

/// One request, passed on by CGI (RFC 3875).
fn answer(stream: StreamOwned<ServerConnection, TcpStream>, root: &Path) -> anyhow::Result<()> {
    let mut stream = BufReader::new(stream);
    let head: Vec<String> = (&mut stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let header = |name: &str| {
        let mut all = head.iter().filter_map(|line| line.split_once(": "));
        all.find(|(own, _)| own.eq_ignore_ascii_case(name)).map_or("", |(_, value)| value)
    };
    let mut body = vec![0; header("content-length").parse().unwrap_or(0)];
    stream.read_exact(&mut body)?;
    let login = BASE64_STANDARD.decode(header("authorization").rsplit(' ').next().unwrap_or_default())?;
    let is_allowed = login.ends_with(format!(":{TOKEN}").as_bytes());
    let words: Vec<_> = head.iter().take(1).flat_map(|line| line.split(' ')).collect();
    let [method, target, _] = words[..] else { anyhow::bail!("no request") };
    let (status, output) = if is_allowed && let Some((_, name)) = target.split_once("/info/lfs/objects/") {
        ("200 OK", [&b"\r\n"[..], &lfs(root, header("host"), name, &body)?].concat())
    } else if is_allowed {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let mut command = Command::new("git");
        command.arg("http-backend").env("GIT_PROJECT_ROOT", root).stdin(Stdio::piped()).stdout(Stdio::piped());
        command.envs([
            ("GIT_HTTP_EXPORT_ALL", "1"),
            ("REQUEST_METHOD", method),
            ("PATH_INFO", path),
            ("QUERY_STRING", query),
        ]);
        command.envs([("CONTENT_TYPE", header("content-type")), ("GIT_PROTOCOL", header("git-protocol"))]);
        let mut backend = command.env("HTTP_CONTENT_ENCODING", header("content-encoding")).spawn()?;
        backend.stdin.take().context("it is piped")?.write_all(&body)?;
        ("200 OK", backend.wait_with_output()?.stdout)
    } else {
        ("401 Unauthorized", b"WWW-Authenticate: Basic realm=\"git\"\r\n\r\n".to_vec())
    };
    let stream = stream.get_mut();
    stream.write_all(&[format!("HTTP/1.1 {status}\r\nConnection: close\r\n").as_bytes(), &output].concat())?;
    stream.conn.send_close_notify();
    Ok(stream.flush()?)
}

/// The answer to a batch request of Git LFS (`docs/api/batch.md` there), or an object.
fn lfs(root: &Path, host: &str, name: &str, body: &[u8]) -> anyhow::Result<Vec<u8>> {
    if name != "batch" {
        return Ok(std::fs::read(root.join(name))?);
    }
    let mut batch: serde_json::Value = serde_json::from_slice(body)?;
    for object in batch["objects"].as_array_mut().context("no objects")? {
        let href = format!("https://{host}/info/lfs/objects/{}", object["oid"].as_str().context("no oid")?);
        object["actions"] = serde_json::json!({"download": {"href": href}});
    }
    Ok(batch.to_string().into_bytes())
}

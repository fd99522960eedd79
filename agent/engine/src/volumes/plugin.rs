//! Volume plugins of Docker's protocol (moby `docs/extend/plugins_volume.md`): programs of the node that serve HTTP on a
//! socket in `/run/docker/plugins`, or at the address that a file in `/etc/docker/plugins` has.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http::header::{ACCEPT, CONTENT_TYPE, HOST};
use http_body_util::{BodyExt, Limited};
use serde_json::{Value, json};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;
use tokio_util::either::Either;

use super::VolumeError;

/// Where plugins have their sockets, `NAME.sock` or `NAME/NAME.sock`.
pub const DIRECTORY: &str = "/run/docker/plugins";
/// Where files `NAME.spec` and `NAME.json` have the addresses of plugins.
const DESCRIPTIONS: [&str; 2] = ["/etc/docker/plugins", "/usr/lib/docker/plugins"];
/// Time limit for connecting, and for the calls that all plugins get, so that one that hangs delays little.
const SHORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for an answer. Mounting may include a connection to a server.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Longest answer in bytes.
const MAX_ANSWER: usize = 16 << 20;
const MEDIA_TYPE: &str = "application/vnd.docker.plugins.v1.2+json";

/// The directories in which plugins are looked for.
#[derive(Debug, Clone)]
pub struct Places {
    pub sockets: PathBuf,
    pub descriptions: Vec<PathBuf>,
}

impl Default for Places {
    fn default() -> Self {
        Self { sockets: DIRECTORY.into(), descriptions: DESCRIPTIONS.map(PathBuf::from).into() }
    }
}

/// A plugin that offers volumes.
#[derive(Debug)]
pub struct Plugin {
    pub name: String,
    /// `unix://PATH` or `tcp://HOST:PORT`.
    address: String,
    patience: Duration,
}

impl Plugin {
    /// Looks for a plugin, and asks whether it offers volumes.
    ///
    /// # Errors
    /// [`VolumeError::NoSuchDriver`], [`VolumeError::Plugin`].
    pub fn find(places: &Places, name: &str) -> Result<Self, VolumeError> {
        Self::activate(places, name, TIMEOUT)
    }

    /// The answers of all plugins, which are asked side by side. Those that fail are left out.
    pub fn ask_all<T: Send>(places: &Places, ask: impl Fn(Self) -> Result<T, VolumeError> + Sync) -> Vec<T> {
        let names = names(places);
        let one = |name: &str| Self::activate(places, name, SHORT_TIMEOUT).and_then(&ask);
        std::thread::scope(|scope| {
            let asked: Vec<_> = names.iter().map(|name| scope.spawn(|| one(name))).collect();
            let answers = asked.into_iter().filter_map(|thread| thread.join().ok());
            answers.filter_map(|answer| answer.inspect_err(|error| tracing::debug!(%error, "no answer")).ok()).collect()
        })
    }

    fn activate(places: &Places, name: &str, patience: Duration) -> Result<Self, VolumeError> {
        let missing = || VolumeError::NoSuchDriver(name.to_owned());
        // Names of Docker's managed plugins are references to images, with slashes and tags.
        if !is_name(name) {
            return Err(missing());
        }
        let file = file_of(places, name).ok_or_else(missing)?;
        let mut plugin = Self { name: name.to_owned(), address: String::new(), patience };
        plugin.address =
            address(&file).map_err(|e| plugin.failed("Plugin.Activate", format!("{}: {e}", file.display())))?;
        let offers = plugin.call("Plugin.Activate", &json!({}))?;
        let offers = offers["Implements"].as_array().into_iter().flatten();
        if offers.into_iter().any(|kind| kind == "VolumeDriver") { Ok(plugin) } else { Err(missing()) }
    }

    /// Whether all nodes see the same volumes. A plugin need not know the call.
    pub fn is_global(&self) -> bool {
        let answer = self.call("VolumeDriver.Capabilities", &json!({})).unwrap_or_default();
        answer["Capabilities"]["Scope"].as_str().is_some_and(|scope| scope.eq_ignore_ascii_case("global"))
    }

    /// The volumes in the plugin's storage, including those of other nodes.
    pub fn list(&self) -> Result<Vec<Value>, VolumeError> {
        Ok(self.call("VolumeDriver.List", &json!({}))?["Volumes"].as_array().cloned().unwrap_or_default())
    }

    /// One of them; a missing one is an error.
    pub fn get(&self, volume: &str) -> Result<Value, VolumeError> {
        let answer = self.call("VolumeDriver.Get", &json!({"Name": volume}))?;
        let found = answer.get("Volume").filter(|found| found["Name"] == volume);
        found.cloned().ok_or_else(|| VolumeError::NotFound(volume.to_owned()))
    }

    pub fn create(&self, volume: &str, options: &BTreeMap<String, String>) -> Result<(), VolumeError> {
        self.call("VolumeDriver.Create", &json!({"Name": volume, "Opts": options})).map(drop)
    }

    pub fn remove(&self, volume: &str) -> Result<(), VolumeError> {
        self.call("VolumeDriver.Remove", &json!({"Name": volume})).map(drop)
    }

    /// Returns the directory of the volume's content. No other mount, of any node, may have the same `id`.
    pub fn mount(&self, volume: &str, id: &str) -> Result<PathBuf, VolumeError> {
        let answer = self.call("VolumeDriver.Mount", &json!({"Name": volume, "ID": id}))?;
        match answer["Mountpoint"].as_str().map(PathBuf::from) {
            Some(path) if path.is_absolute() => Ok(path),
            _ => Err(self.failed("VolumeDriver.Mount", "it returned no mount point".into())),
        }
    }

    pub fn unmount(&self, volume: &str, id: &str) -> Result<(), VolumeError> {
        self.call("VolumeDriver.Unmount", &json!({"Name": volume, "ID": id})).map(drop)
    }

    fn failed(&self, call: &'static str, reason: String) -> VolumeError {
        VolumeError::Plugin { name: self.name.clone(), call, reason }
    }

    fn call(&self, call: &'static str, request: &Value) -> Result<Value, VolumeError> {
        let answer = self.exchange(call, request).map_err(|error| self.failed(call, error.to_string()))?;
        match answer["Err"].as_str() {
            Some(error) if !error.is_empty() => Err(self.failed(call, error.to_owned())),
            _ => Ok(answer),
        }
    }

    /// Blocks the thread, as the other work on volumes does.
    fn exchange(&self, call: &str, request: &Value) -> io::Result<Value> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (status, body) = runtime.block_on(async { timeout(self.patience, self.post(call, request)).await })??;
        let body = String::from_utf8_lossy(&body);
        match serde_json::from_str::<Value>(body.trim()) {
            // Errors have a status of their own, too, and a text in the same place.
            Ok(answer) if status == 200 || answer["Err"].is_string() => Ok(answer),
            _ if status == 200 && body.trim().is_empty() => Ok(Value::Null),
            _ => Err(io::Error::other(format!("HTTP status {status}: {}", body.trim()))),
        }
    }

    async fn post(&self, call: &str, request: &Value) -> io::Result<(u16, Bytes)> {
        let head = Request::post(format!("/{call}")).header(HOST, "plugin").header(ACCEPT, MEDIA_TYPE);
        let request = head.header(CONTENT_TYPE, MEDIA_TYPE).body(request.to_string()).map_err(io::Error::other)?;
        let stream = match self.address.strip_prefix("unix://") {
            Some(path) => Either::Left(UnixStream::connect(path).await?),
            None => {
                let connecting = TcpStream::connect(self.address.trim_start_matches("tcp://"));
                Either::Right(timeout(SHORT_TIMEOUT, connecting).await??)
            }
        };
        let (head, body) = skep_io::http::send(stream, request).await.map_err(io::Error::other)?.into_parts();
        let body = Limited::new(body, MAX_ANSWER).collect().await.map_err(io::Error::other)?;
        Ok((head.status.as_u16(), body.to_bytes()))
    }
}

/// A plugin's socket, or else the file with its address.
fn file_of(places: &Places, name: &str) -> Option<PathBuf> {
    let described = places.descriptions.iter().flat_map(|directory| [(directory, "spec"), (directory, "json")]);
    let files = std::iter::once((&places.sockets, "sock")).chain(described).flat_map(|(directory, end)| {
        let file = format!("{name}.{end}");
        [directory.join(&file), directory.join(name).join(&file)]
    });
    files.into_iter().find(|path| path.exists())
}

fn address(file: &Path) -> io::Result<String> {
    let address = match file.extension().and_then(|end| end.to_str()) {
        Some("spec") => std::fs::read_to_string(file)?,
        Some("json") => {
            let description: Value = serde_json::from_slice(&std::fs::read(file)?)?;
            if !description["TLSConfig"].is_null() {
                return Err(io::Error::other("TLSConfig is not supported"));
            }
            description["Addr"].as_str().unwrap_or_default().to_owned()
        }
        _ => return Ok(format!("unix://{}", file.display())),
    };
    match address.trim().split_once("://") {
        Some(("unix", path)) => Ok(format!("unix://{path}")),
        Some(("tcp" | "http", host)) => Ok(format!("tcp://{}", host.trim_end_matches('/'))),
        _ => Err(io::Error::other(format!("the address {:?} is not supported: use unix:// or tcp://", address.trim()))),
    }
}

fn is_name(name: &str) -> bool {
    !name.starts_with('.') && !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
}

/// Names of the plugins that have a socket or an address, sorted.
pub fn names(places: &Places) -> Vec<String> {
    let directories = places.descriptions.iter().chain([&places.sockets]);
    let entries = directories.flat_map(std::fs::read_dir).flatten().flatten();
    let names = entries.filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        let name = [".sock", ".spec", ".json"].iter().find_map(|end| name.strip_suffix(end)).unwrap_or(&name);
        file_of(places, name).map(|_| name.to_owned())
    });
    let mut names: Vec<String> = names.collect();
    names.sort();
    names.dedup();
    names
}

//! Runs commands on other machines with the user's own `ssh` and its configuration.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::process::Stdio;
use std::str::FromStr;
use std::task::{self, Poll};
use std::{fmt, io};

use anyhow::{Context, ensure};
use tokio::io::AsyncWrite;
use tokio::process::{Child, ChildStdin, Command};

use super::sessions::Sessions;

/// The path of a socket has at most 108 bytes, of which ssh adds 63 to the folder.
const MAX_FOLDER: usize = 44;

/// `[ssh://][USER@]HOST[:PORT]`. An IPv6 address needs brackets only before a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Destination {
    user: Option<String>,
    host: String,
    port: Option<u16>,
}

impl FromStr for Destination {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let wrong = || format!("{text:?} is no destination for ssh: write HOST, USER@HOST or USER@HOST:PORT");
        let rest = text.trim_prefix("ssh://");
        let (user, rest) = rest.rsplit_once('@').map_or((None, rest), |(user, rest)| (Some(user), rest));
        let (host, port) = match rest.rsplit_once(':') {
            Some((host, port)) if !host.contains(':') || host.ends_with(']') => (host, Some(port)),
            _ => (rest, None),
        };
        let host = host.strip_circumfix('[', ']').unwrap_or(host);
        // ssh passes both to the shell of a ProxyCommand.
        let is_plain = |word: &str, more: &str| {
            let fits = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c) || more.contains(c);
            !word.is_empty() && !word.starts_with('-') && word.chars().all(fits)
        };
        ensure!(is_plain(host, ":%") && user.is_none_or(|user| is_plain(user, "@+")), wrong());
        let port = port.map(str::parse).transpose().with_context(wrong)?;
        Ok(Self { user: user.map(str::to_owned), host: host.to_owned(), port })
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(user) = &self.user {
            write!(f, "{user}@")?;
        }
        match self.port {
            Some(port) if self.host.contains(':') => write!(f, "[{}]:{port}", self.host),
            Some(port) => write!(f, "{}:{port}", self.host),
            None => f.write_str(&self.host),
        }
    }
}

/// A command on another machine.
#[derive(Debug, Clone)]
pub struct Remote {
    pub destination: Destination,
    words: Vec<String>,
    /// Shared by its clones.
    pub(super) sessions: Sessions,
}

impl Remote {
    pub fn new(destination: Destination, words: Vec<String>) -> Self {
        Self { destination, words, sessions: Sessions::default() }
    }

    /// Starts it with pipes for all three streams. ssh asks for passwords on the terminal.
    ///
    /// # Errors
    /// When ssh is not installed.
    pub fn spawn(&self) -> anyhow::Result<Child> {
        let mut ssh = self.destination.ssh(&[]);
        ssh.arg(self.words.iter().map(|word| quoted(word)).collect::<Vec<_>>().join(" "));
        ssh.spawn().context("starting ssh: is it installed?")
    }
}

impl Destination {
    /// Has the next command log in again. A login keeps the groups that its user had at its start.
    pub async fn end_shared_login(&self) {
        // Fails if there is none.
        let _ = self.ssh(&["-O", "stop"]).output().await;
    }

    /// The addresses that ssh connects to, by its configuration; none if it goes through another host.
    pub async fn resolve(&self) -> Vec<SocketAddr> {
        let Ok(output) = self.ssh(&["-G"]).output().await else { return Vec::new() };
        let text = String::from_utf8_lossy(&output.stdout);
        let value =
            |key| text.lines().filter_map(|line| line.split_once(' ')).find(|pair| pair.0 == key).map(|pair| pair.1);
        match (value("hostname"), value("port").map(str::parse::<u16>), value("proxyjump").or(value("proxycommand"))) {
            (Some(host), Some(Ok(port)), None) => {
                tokio::net::lookup_host((host, port)).await.into_iter().flatten().collect()
            }
            _ => Vec::new(),
        }
    }

    fn ssh(&self, options: &[&str]) -> Command {
        let Self { user, host, port } = self;
        let mut ssh = Command::new("ssh");
        ssh.args(["-T", "-o", "ConnectTimeout=30", "-o", "ServerAliveInterval=15"]).args(options);
        // Each request of the API has a connection of its own, and all of them share one login.
        if let Some(folder) = socket_folder() {
            ssh.args(["-o", "ControlMaster=auto", "-o", "ControlPersist=10", "-o"]);
            ssh.arg(format!("ControlPath={folder}/skep-%C"));
        }
        ssh.args(user.iter().flat_map(|user| ["-l", user]));
        ssh.args(port.iter().flat_map(|port| ["-p".to_owned(), port.to_string()]));
        ssh.args(["--", host]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        ssh
    }
}

/// The input of a command. Unlike the pipe itself, it ends at a shutdown.
pub struct Closing(Option<ChildStdin>);

impl Closing {
    pub fn new(input: ChildStdin) -> Self {
        Self(Some(input))
    }
}

impl AsyncWrite for Closing {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut task::Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match &mut self.0 {
            Some(input) => Pin::new(input).poll_write(context, bytes),
            None => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        self.0 = None;
        Poll::Ready(Ok(()))
    }
}

/// A folder that only the user can write to.
fn socket_folder() -> Option<String> {
    let of = |name: &str, below: &str| Some(PathBuf::from(std::env::var_os(name)?).join(below));
    let folders = [of("XDG_RUNTIME_DIR", ""), of("HOME", ".ssh")].into_iter().flatten();
    let writable = folders.filter(|folder| rustix::fs::access(folder, rustix::fs::Access::WRITE_OK).is_ok());
    let mut texts = writable.filter_map(|folder| folder.into_os_string().into_string().ok());
    texts.find(|text| text.len() <= MAX_FOLDER && !text.contains([' ', '%', '"', '\'']))
}

/// One word for the shell on the other side.
fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_destination_is_no_option_and_no_command() {
        for text in ["a", "root@a.example", "me@corp.example@a:2222", "2001:db8::1", "me@[2001:db8::1]:22"] {
            assert_eq!(format!("ssh://{text}").parse::<Destination>().unwrap().to_string(), text);
        }
        for text in ["", "@a", "a:", "a:x", "-oProxyCommand=id", "-l@a", "a b", "$(id)@a", "a;id", "a\n", "`id`"] {
            assert!(text.parse::<Destination>().is_err(), "{text}");
        }
    }

    #[test]
    fn words_stay_text_in_a_shell() {
        let words = ["it's", "", "$(id) `id` \\ \"", "a\nb", "*", "'"];
        let script = format!("printf '%s|' {}", words.map(quoted).join(" "));
        let printed = std::process::Command::new("sh").args(["-c", &script]).output().unwrap().stdout;
        assert_eq!(String::from_utf8(printed).unwrap(), words.join("|") + "|");
    }
}

//! Who sent a request.

use std::io::Read;
use std::sync::Arc;

use http::HeaderMap;
use tokio::net::{TcpStream, UnixStream};

/// The user for whom root sends a request. `skep` names the one who called sudo, and the dashboard its session.
const USER_HEADER: &str = "skep-user";
/// Longest name in characters.
const MAX_NAME: usize = 64;
/// Bytes that are read of a command line.
const MAX_COMMAND_LINE: u64 = 64 << 10;

/// The client of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// A user of this host, or the address of a client on another one.
    name: Arc<str>,
    /// Root may name another user.
    is_root: bool,
    /// Of a client on this host.
    pid: Option<i32>,
    connection: Connection,
}

/// Equal for the requests of one connection.
#[derive(Debug, Clone, Default)]
pub struct Connection(Arc<()>);

impl PartialEq for Connection {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Connection {}

impl Peer {
    /// `None` when the client has left.
    pub fn unix(stream: &UnixStream) -> Option<Self> {
        let credentials = stream.peer_cred().ok()?;
        let user = credentials.uid();
        let pid = credentials.pid();
        if user == 0 {
            return Some(Self::new("root".into(), true, pid));
        }
        let users = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
        let name = user_name(&users, user).map_or_else(|| format!("user {user}"), str::to_owned);
        Some(Self::new(name.into(), false, pid))
    }

    /// `None` when the client has left.
    pub fn tcp(stream: &TcpStream) -> Option<Self> {
        let address = stream.peer_addr().ok()?.ip().to_canonical();
        Some(Self::new(address.to_string().into(), false, None))
    }

    pub fn token(name: &str) -> Self {
        Self::new(name.into(), false, None)
    }

    #[must_use]
    pub fn on_connection_of(self, client: Option<&Self>) -> Self {
        Self { connection: client.map_or(self.connection, |client| client.connection.clone()), ..self }
    }

    fn new(name: Arc<str>, is_root: bool, pid: Option<i32>) -> Self {
        Self { name, is_root, pid, connection: Connection::default() }
    }

    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// The start of the client's command line; empty where the daemon cannot see its process.
    pub fn arguments(&self) -> Vec<String> {
        let file = self.pid.and_then(|pid| std::fs::File::open(format!("/proc/{pid}/cmdline")).ok());
        let mut line = Vec::new();
        if file.is_none_or(|file| file.take(MAX_COMMAND_LINE).read_to_end(&mut line).is_err()) {
            return Vec::new();
        }
        line.split(|byte| *byte == 0).map(|word| String::from_utf8_lossy(word).into_owned()).collect()
    }

    /// The author of changes that a request with these headers makes.
    pub fn author(&self, headers: &HeaderMap) -> Arc<str> {
        let named = headers.get(USER_HEADER).and_then(|name| name.to_str().ok()).map(str::trim);
        match named.filter(|name| self.is_root && !name.is_empty()) {
            Some(name) => name.chars().take(MAX_NAME).collect::<String>().into(),
            None => self.name.clone(),
        }
    }
}

/// The name of a user in the lines of `/etc/passwd` (passwd(5)).
fn user_name(users: &str, id: u32) -> Option<&str> {
    users.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)?.parse() == Ok(id)).then_some(name)
    })
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn only_root_speaks_for_other_users() {
        let headers = HeaderMap::from_iter([(USER_HEADER.parse().unwrap(), HeaderValue::from_static("alice"))]);
        let peer = |is_root| Peer::new("bob".into(), is_root, None);
        assert_eq!((&*peer(true).author(&headers), &*peer(false).author(&headers)), ("alice", "bob"));
        assert_eq!(&*peer(true).author(&HeaderMap::new()), "bob");
    }

    #[test]
    fn users_are_found_by_their_number() {
        let users = "root:x:0:0:root:/root:/bin/bash\nalice:x:1000:1000::/home/alice:/bin/sh\nbroken\n";
        assert_eq!((user_name(users, 1000), user_name(users, 5)), (Some("alice"), None));
    }
}

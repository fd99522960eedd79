//! Connections to tasks that belong to one connection of a client.
//!
//! NTLM and Negotiate sign in the connection instead of the request (RFC 4559 section 6). Another client that got such a
//! connection would be signed in too. So it stays with its client's connection, and closes with it.

use hyper::HeaderMap;
use hyper::header::AUTHORIZATION;
use parking_lot::Mutex;
use skep_proto::model::TaskId;

use super::task::{Port, Sender};

const SCHEMES: [&str; 3] = ["NTLM", "Negotiate", "Kerberos"];
/// A client of HTTP/2 needs one for each request that it has open.
const MAX_CONNECTIONS: usize = 16;

/// The idle ones, the newest last.
#[derive(Default)]
pub struct Logins(Mutex<Vec<Login>>);

struct Login {
    task: TaskId,
    port: Port,
    sender: Sender,
}

/// Whether a request has a credential that signs in its connection.
pub fn is_login(headers: &HeaderMap) -> bool {
    headers.get_all(AUTHORIZATION).iter().any(|value| {
        let scheme = value.as_bytes().split(u8::is_ascii_whitespace).next().unwrap_or_default();
        SCHEMES.iter().any(|known| scheme.eq_ignore_ascii_case(known.as_bytes()))
    })
}

impl Logins {
    /// The tasks to which it has a connection, the newest first.
    pub fn tasks(&self) -> Vec<TaskId> {
        self.0.lock().iter().rev().map(|login| login.task).collect()
    }

    pub(super) fn take(&self, task: TaskId, port: Port) -> Option<Sender> {
        let mut idle = self.0.lock();
        let at = idle.iter().rposition(|login| login.task == task && login.port == port)?;
        Some(idle.remove(at).sender)
    }

    pub(super) fn put(&self, task: TaskId, port: Port, sender: Sender) {
        let mut idle = self.0.lock();
        idle.retain(|login| !login.sender.is_closed());
        if idle.len() == MAX_CONNECTIONS {
            idle.remove(0);
        }
        idle.push(Login { task, port, sender });
    }
}

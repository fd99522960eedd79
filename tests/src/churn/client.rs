//! DNS queries and connections from the network namespace of a container.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::now;

/// For one query or connection.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Between two queries, and between two connections.
const PAUSE: Duration = Duration::from_millis(5);

/// The results of a client.
#[derive(Debug, Default)]
pub struct ClientRecord {
    /// Time of the last query whose answer contained the address, since 1970.
    pub named: BTreeMap<Ipv4Addr, Duration>,
    /// Number of answered queries.
    pub answers: u64,
    /// Number of successful connections.
    pub connections: u64,
    /// Errors while no task was killed.
    pub failures: Vec<String>,
    /// Number of connections that failed while tasks were killed.
    pub lost: u64,
}

impl ClientRecord {
    /// Merges two records.
    pub fn add(&mut self, other: Self) {
        for (address, at) in other.named {
            let last = self.named.entry(address).or_default();
            *last = at.max(*last);
        }
        self.answers += other.answers;
        self.connections += other.connections;
        self.failures.extend(other.failures);
        self.lost += other.lost;
    }
}

/// Two clients in one namespace: one sends DNS queries, the other connects.
pub struct Clients {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<ClientRecord>>,
}

impl Clients {
    /// Starts the clients, which query `names` in turn and connect to `address`. The caller increments `kills` before
    /// and after it kills tasks, so that it is odd meanwhile.
    ///
    /// # Panics
    /// When the namespace cannot be entered.
    pub fn start(namespace: &Path, names: &[String], address: SocketAddr, kills: &Arc<AtomicU64>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let inside = |work: Box<dyn FnOnce(&AtomicBool) -> ClientRecord + Send>| {
            let file = File::open(namespace).expect("the namespace is there");
            let stop = stop.clone();
            std::thread::spawn(move || {
                // Only this thread enters the namespace, and it ends there.
                move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))
                    .expect("the namespace is entered");
                work(&stop)
            })
        };
        let names = names.to_vec();
        let kills = kills.clone();
        let threads = vec![
            inside(Box::new(move |stop| resolve(stop, &names))),
            inside(Box::new(move |stop| connect(stop, address, &kills))),
        ];
        Self { stop, threads }
    }

    /// Stops the clients.
    ///
    /// # Panics
    /// When a client panicked.
    pub fn finish(self) -> ClientRecord {
        self.stop.store(true, Ordering::Relaxed);
        let mut all = ClientRecord::default();
        self.threads.into_iter().for_each(|thread| all.add(thread.join().expect("a client does not panic")));
        all
    }
}

fn resolve(stop: &AtomicBool, names: &[String]) -> ClientRecord {
    let mut seen = ClientRecord::default();
    for (id, name) in names.iter().cycle().enumerate() {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        match ask(name, u16::try_from(id % 65_536).unwrap_or_default()) {
            // The time of the query, since the answer may have been delayed in this process.
            Ok((asked, addresses)) => {
                seen.answers += 1;
                for address in addresses {
                    seen.named.insert(address, asked);
                }
            }
            Err(error) => seen.failures.push(format!("{name} at {:?}: {error:#}", now())),
        }
        std::thread::sleep(PAUSE);
    }
    seen
}

/// Queries the IPv4 addresses of a name (RFC 1035 section 4). An answer without any is an error.
fn ask(name: &str, id: u16) -> anyhow::Result<(Duration, Vec<Ipv4Addr>)> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    let mut question = [&id.to_be_bytes()[..], &[1, 0, 0, 1, 0, 0, 0, 0, 0, 0]].concat();
    for label in name.split('.') {
        question.push(u8::try_from(label.len())?);
        question.extend(label.as_bytes());
    }
    question.extend([0, 0, 1, 0, 1]);
    let asked = now();
    socket.send_to(&question, (Ipv4Addr::new(127, 0, 0, 11), 53))?;
    let mut buffer = [0; 4096];
    let length = socket.recv(&mut buffer).context("no answer")?;
    let answer = &buffer[..length];
    ensure!(length >= question.len() && answer[..2] == id.to_be_bytes(), "not the answer to the question");
    ensure!(answer[2] & 2 == 0, "the answer is truncated");
    ensure!(answer[3] & 15 == 0, "response code {}", answer[3] & 15);
    let count = u16::from_be_bytes([answer[6], answer[7]]);
    ensure!(count > 0, "no address");
    let mut rest = &answer[question.len()..];
    let mut addresses = Vec::new();
    for _ in 0..count {
        // A pointer to the name, type, class, time to live, length, address.
        let (record, more) = rest.split_at_checked(16).context("an answer that ends early")?;
        ensure!(record[0] & 0xc0 == 0xc0 && record[2..4] == [0, 1] && record[10..12] == [0, 4], "another record");
        addresses.push(Ipv4Addr::new(record[12], record[13], record[14], record[15]));
        rest = more;
    }
    Ok((asked, addresses))
}

fn connect(stop: &AtomicBool, address: SocketAddr, kills: &AtomicU64) -> ClientRecord {
    let mut seen = ClientRecord::default();
    while !stop.load(Ordering::Relaxed) {
        let before = kills.load(Ordering::Relaxed);
        let began = now();
        match fetch(address) {
            Ok(()) => seen.connections += 1,
            Err(_) if before % 2 == 1 || kills.load(Ordering::Relaxed) != before => seen.lost += 1,
            Err(error) => seen.failures.push(format!("{address} from {began:?} to {:?}: {error:#}", now())),
        }
        std::thread::sleep(PAUSE);
    }
    seen
}

fn fetch(address: SocketAddr) -> anyhow::Result<()> {
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT).context("connecting")?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: mill\r\nConnection: close\r\n\r\n").context("asking")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).context("reading the answer")?;
    ensure!(answer.starts_with("HTTP/1.1 200"), "an answer of {answer:?}");
    Ok(())
}

//! Clients that connect continuously, and a server for them.

use std::io::{Read, Write};
use std::net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use super::{eventually, within};

/// Duration of a connection.
const LIFE: Duration = Duration::from_millis(3);

/// A longer connection counts as hanging: one that reaches no task would hang for two minutes. The limit leaves room
/// for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Answers each client after [`LIFE`], then closes the connection.
pub fn serve_slowly(netns: &Path) {
    let listener = within(netns, || TcpListener::bind((Ipv6Addr::UNSPECIFIED, 80)).unwrap()).join().unwrap();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            thread::spawn(move || {
                let _ = stream.read(&mut [0; 8]);
                thread::sleep(LIFE);
                let _ = stream.write_all(b"here");
            });
        }
    });
}

/// The results of clients in a namespace.
pub struct Clients {
    stop: Arc<AtomicBool>,
    pub answered: Arc<AtomicU64>,
    /// How many connections of each client have ended.
    ended: Vec<Arc<AtomicU64>>,
    threads: Vec<thread::JoinHandle<Vec<String>>>,
}

impl Clients {
    pub fn start(netns: &Path, to: &str, count: usize) -> Self {
        let stop = Arc::new(AtomicBool::default());
        let answered = Arc::new(AtomicU64::default());
        let to: SocketAddr = to.parse().unwrap();
        let ended: Vec<_> = (0..count).map(|_| Arc::default()).collect();
        let client = |ended: Arc<AtomicU64>| {
            let stop = stop.clone();
            let answered = answered.clone();
            within(netns, move || {
                let mut failures = Vec::new();
                while !stop.load(Ordering::Relaxed) {
                    match ask(&to) {
                        Ok(text) if text == "here" => drop(answered.fetch_add(1, Ordering::Relaxed)),
                        other => failures.push(format!("{other:?}")),
                    }
                    ended.fetch_add(1, Ordering::SeqCst);
                }
                failures
            })
        };
        let threads = ended.iter().cloned().map(client).collect();
        Self { stop, answered, ended, threads }
    }

    /// Waits until the connections that are open now have ended.
    pub fn wait_for_open_connections(&self) {
        let counts = || self.ended.iter().map(|ended| ended.load(Ordering::SeqCst));
        let before: Vec<_> = counts().collect();
        eventually("the end of open connections", || counts().zip(&before).all(|(now, before)| now > *before));
    }

    pub fn finish(self) -> (u64, Vec<String>) {
        self.stop.store(true, Ordering::Relaxed);
        let failures = self.threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect();
        (self.answered.load(Ordering::Relaxed), failures)
    }
}

fn ask(to: &SocketAddr) -> std::io::Result<String> {
    let mut stream = TcpStream::connect_timeout(to, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"?")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    Ok(text)
}

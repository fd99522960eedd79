//! Constant load on a published port or a route, with the outcome of every request.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

use crate::eventually;

/// For one request: longer than a retransmission takes, far shorter than a hung connection.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Between two requests of a client.
const PAUSE: Duration = Duration::from_millis(2);
/// A request that takes this long waited for a retransmission.
const SLOW: Duration = Duration::from_millis(500);

/// Clients that send requests, and repeat none.
pub struct Load {
    stop: Arc<AtomicBool>,
    answered: Arc<AtomicU64>,
    slow: Arc<AtomicU64>,
    clients: Vec<JoinHandle<Vec<String>>>,
}

impl Load {
    /// Starts `clients` clients, which use the addresses in turn, with a connection for each request.
    pub fn start(addresses: &[String], clients: usize) -> Self {
        Self::of(addresses, clients, || ask)
    }

    /// Like [`Self::start`], with POSTs for the route of `host`, on connections that stay open.
    pub fn posts(addresses: &[String], clients: usize, host: &'static str) -> Self {
        Self::of(addresses, clients, || {
            let mut open = HashMap::new();
            move |address: &SocketAddr, own: &mut Option<SocketAddr>| {
                let mut stream = open.remove(address).map_or_else(|| connect(address).map(BufReader::new), Ok)?;
                *own = stream.get_ref().local_addr().ok();
                if post(&mut stream, host)? {
                    open.insert(*address, stream);
                }
                Ok(())
            }
        })
    }

    fn of<F>(addresses: &[String], clients: usize, new_client: impl Fn() -> F) -> Self
    where
        F: FnMut(&SocketAddr, &mut Option<SocketAddr>) -> anyhow::Result<()> + Send + 'static,
    {
        let addresses: Vec<SocketAddr> = addresses.iter().map(|a| a.parse().expect("an address")).collect();
        let stop = Arc::new(AtomicBool::default());
        let answered = Arc::new(AtomicU64::default());
        let slow = Arc::new(AtomicU64::default());
        let client = |number: usize| {
            let stop = stop.clone();
            let answered = answered.clone();
            let slow = slow.clone();
            let addresses = addresses.clone();
            let mut ask = new_client();
            std::thread::spawn(move || {
                let mut failures = Vec::new();
                for address in addresses.iter().cycle().skip(number) {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    let began = Instant::now();
                    let mut own = None;
                    let asked = ask(address, &mut own);
                    let took = began.elapsed();
                    if took > SLOW {
                        slow.fetch_add(1, Ordering::Relaxed);
                    }
                    match asked {
                        Ok(()) => drop(answered.fetch_add(1, Ordering::Relaxed)),
                        Err(error) => {
                            let at = time_of_day();
                            let from = own.map_or_else(|| "?".to_owned(), |own| own.to_string());
                            failures.push(format!("{from} to {address}, {took:.2?} until {at}: {error:#}"));
                        }
                    }
                    std::thread::sleep(PAUSE);
                }
                failures
            })
        };
        let clients = (0..clients).map(client).collect();
        Self { stop, answered, slow, clients }
    }

    /// Number of answered requests.
    pub fn answered(&self) -> u64 {
        self.answered.load(Ordering::Relaxed)
    }

    /// Number of requests that waited for a retransmission, answered or not.
    pub fn slow(&self) -> u64 {
        self.slow.load(Ordering::Relaxed)
    }

    /// Waits until `requests` were answered, without a limit while answers arrive.
    pub fn wait_for(&self, requests: u64) {
        while self.answered() < requests {
            let before = self.answered();
            eventually("another request is answered", || {
                ensure!(self.answered() > before, "{before} of {requests} were answered");
                Ok(())
            });
        }
    }

    /// Stops the load. Returns the number of answered requests, and descriptions of the failed ones.
    pub fn finish(self) -> (u64, Vec<String>) {
        self.stop.store(true, Ordering::Relaxed);
        let failures = self.clients.into_iter().flat_map(|c| c.join().expect("a client does not panic")).collect();
        (self.answered.load(Ordering::Relaxed), failures)
    }
}

/// The time of day in UTC with milliseconds, as in the daemons' logs.
fn time_of_day() -> String {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    let seconds = now.as_secs() % 86_400;
    format!("{:02}:{:02}:{:02}.{:03}", seconds / 3600, seconds / 60 % 60, seconds % 60, now.subsec_millis())
}

fn connect(address: &SocketAddr) -> anyhow::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(address, TIMEOUT).context("connecting")?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Returns whether the connection stays open.
fn post(stream: &mut BufReader<TcpStream>, host: &str) -> anyhow::Result<bool> {
    // A request is held for half a minute while no task serves.
    stream.get_ref().set_read_timeout(Some(4 * TIMEOUT))?;
    let request = format!("POST / HTTP/1.1\r\nHost: {host}\r\nContent-Length: 5\r\n\r\norder");
    stream.get_mut().write_all(request.as_bytes()).context("asking")?;
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        ensure!(stream.read_line(&mut head).context("reading the answer")? > 0, "the connection was closed");
    }
    ensure!(head.starts_with("HTTP/1.1 200"), "an answer of {head:?}");
    let head = head.to_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).context("no length")?;
    stream.read_exact(&mut vec![0; length.parse()?]).context("reading the body")?;
    Ok(!head.contains("connection: close"))
}

fn ask(address: &SocketAddr, own: &mut Option<SocketAddr>) -> anyhow::Result<()> {
    let mut stream = connect(address)?;
    *own = stream.local_addr().ok();
    stream.write_all(b"GET / HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n").context("asking")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).context("reading the answer")?;
    ensure!(answer.starts_with("HTTP/1.1 200") && answer.contains("\nRemoteAddr: "), "an answer of {answer:?}");
    Ok(())
}

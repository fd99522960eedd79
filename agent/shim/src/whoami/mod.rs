//! The program of the built-in image: an HTTP server that reports its own identity and its client.
//!
//! | path | answer |
//! |---|---|
//! | `/` | lines `Hostname:`, `IP:`, `RemoteAddr:`, then the request line and its headers |
//! | `/json` | the same as JSON, with the task, service and node from the environment that the agent set |
//! | `/health` | `200` or `503`, according to the options or an earlier request |
//! | `/health?status=N` | makes all later `/health` requests return N, 200 or 503 |
//! | `/load?ms=N` | keeps one CPU busy for N milliseconds, at most a minute |
//! | `/visits` | how often it was asked for, which the file of `--visits` keeps |
//! | `/sleep?ms=N` | answers after N milliseconds, at most a minute |
//!
//! Each connection has a thread with a small stack. On SIGTERM, which has no default action for pid 1, the server
//! finishes current requests and exits with code 0.
//!
//! `whoami probe` is a health check: it sends a request to a server in the same network namespace. The image has no
//! shell, so the program also runs as `sh`; it accepts only command lines that begin with `whoami`.

mod http;
mod options;
mod probe;

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use self::http::{Connection, Request};
use self::options::Options;
pub use self::probe::shell;
use crate::sys;

/// Bytes of stack for a connection's thread, which holds one buffer and formats text.
const STACK: usize = 64 * 1024;
/// Timeout of idle connections.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);

/// Timeout for finishing requests at the end.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// State shared by all connections.
struct Server {
    options: Options,
    started: Instant,
    /// Status for `/health` from an earlier request; 0 for none.
    health_override: AtomicU16,
    /// Requests in progress.
    busy: AtomicUsize,
    /// Requests for `/` so far.
    requests: AtomicUsize,
}

/// Serves until a signal ends the process, or probes a server.
pub fn main(words: &[OsString]) -> ExitCode {
    if let Some((_, options)) = words.split_first().filter(|(first, _)| *first == "probe") {
        return probe::main(options);
    }
    let options = match Options::parse(words) {
        Ok(options) => options,
        Err(text) => {
            eprintln!("whoami: {text}\n{}", options::USAGE);
            return ExitCode::from(crate::EX_USAGE);
        }
    };
    match serve(options) {
        Ok(code) => ExitCode::from(code),
        Err(e) => {
            eprintln!("whoami: {e}");
            ExitCode::FAILURE
        }
    }
}

fn serve(options: Options) -> io::Result<u8> {
    // Before any thread starts, so that all threads inherit the blocked signals.
    let signals = sys::EndSignals::block();
    let started = Instant::now();
    let deadline = options.crash_after.map(|after| started + after);
    if signals.wait(options.sleep) {
        return Ok(0);
    }
    let http = listen(options.port)?;
    let server = Arc::new(Server {
        options,
        started,
        health_override: Default::default(),
        busy: Default::default(),
        requests: Default::default(),
    });
    let shared = server.clone();
    let options = &server.options;
    spawn("http", move || accept(&http, &shared))?;
    for port in options.tcp_echo.iter().copied() {
        let listener = listen(port)?;
        spawn("tcp-echo", move || accept_echo(&listener))?;
    }
    for port in options.udp_echo.iter().copied() {
        let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port)).or_else(|_| UdpSocket::bind(("0.0.0.0", port)))?;
        spawn("udp-echo", move || echo_datagrams(&socket))?;
    }
    loop {
        let rest = deadline.map_or(Duration::from_secs(3600), |d| d.saturating_duration_since(Instant::now()));
        if signals.wait(rest) {
            server.finish();
            return Ok(0);
        }
        if deadline.is_some_and(|d| Instant::now() >= d) {
            return Ok(options.exit_code);
        }
    }
}

/// Listens on IPv4 and IPv6, or on IPv4 alone if there is no IPv6.
fn listen(port: u16) -> io::Result<TcpListener> {
    let bound = TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).or_else(|_| TcpListener::bind(("0.0.0.0", port)));
    bound.map_err(|e| io::Error::new(e.kind(), format!("listening on port {port}: {e}")))
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    std::thread::Builder::new().name(name.to_owned()).stack_size(STACK).spawn(work).map(drop)
}

impl Server {
    /// Waits for requests in progress, and for those that arrived together with the signal.
    fn finish(&self) {
        let since = Instant::now();
        let mut quiet = 0;
        while quiet < 2 && since.elapsed() < SHUTDOWN_TIMEOUT {
            std::thread::sleep(Duration::from_millis(10));
            quiet = if self.busy.load(Ordering::SeqCst) == 0 { quiet + 1 } else { 0 };
        }
    }

    fn health(&self) -> u16 {
        let status = self.health_override.load(Ordering::Relaxed);
        let up = self.started.elapsed();
        let is_healthy =
            up >= self.options.healthy_after && self.options.unhealthy_after.is_none_or(|after| up < after);
        match (status, is_healthy) {
            (0, true) => 200,
            (0, false) => 503,
            (status, _) => status,
        }
    }
}

fn accept(listener: &TcpListener, server: &Arc<Server>) {
    for stream in listener.incoming().flatten() {
        let mut busy = BusyGuard { server: server.clone(), is_busy: false };
        // Counts as busy from now on, because its request may be on its way.
        busy.set_busy(true);
        // If no thread can be started, the connection is closed, and the client may retry.
        let _ = spawn("request", move || drop(serve_connection(stream, busy)));
    }
}

/// Counts a connection as busy while it processes a request.
struct BusyGuard {
    server: Arc<Server>,
    is_busy: bool,
}

impl BusyGuard {
    fn set_busy(&mut self, is_busy: bool) {
        match (self.is_busy, is_busy) {
            (false, true) => drop(self.server.busy.fetch_add(1, Ordering::SeqCst)),
            (true, false) => drop(self.server.busy.fetch_sub(1, Ordering::SeqCst)),
            (true, true) | (false, false) => {}
        }
        self.is_busy = is_busy;
    }
}

impl Drop for BusyGuard {
    fn drop(&mut self) {
        self.set_busy(false);
    }
}

fn serve_connection(stream: TcpStream, mut busy: BusyGuard) -> io::Result<()> {
    stream.set_read_timeout(Some(IDLE_TIMEOUT))?;
    stream.set_nodelay(true)?;
    let peer = canonical(stream.peer_addr()?);
    let mut connection = Connection::new(stream);
    while let Some(request) = connection.next()? {
        busy.set_busy(true);
        let Reply { status, content_type, body } = answer(&request, peer, &busy.server);
        connection.answer(&request, status, content_type, &body)?;
        if !request.keep_alive {
            break;
        }
        busy.set_busy(false);
    }
    Ok(())
}

struct Reply {
    status: &'static str,
    content_type: &'static str,
    body: String,
}

impl Reply {
    fn text(status: &'static str, body: String) -> Self {
        Self { status, content_type: "text/plain; charset=utf-8", body }
    }
}

fn answer(request: &Request, peer: SocketAddr, server: &Server) -> Reply {
    let (path, query) = request.target.split_once('?').unwrap_or((&request.target, ""));
    let number = |name: &str| query.split('&').find_map(|p| p.strip_prefix(name)).and_then(|n| n.parse().ok());
    match path {
        "/health" => {
            if let Some(status @ (200 | 503)) = number("status=") {
                server.health_override.store(u16::try_from(status).unwrap_or_default(), Ordering::Relaxed);
            }
            match server.health() {
                200 => Reply::text("200 OK", "ok\n".to_owned()),
                _ => Reply::text("503 Service Unavailable", "unhealthy\n".to_owned()),
            }
        }
        "/json" => {
            Reply { status: "200 OK", content_type: "application/json", body: json(request, peer, &server.options) }
        }
        "/visits" => match server.options.visits.as_deref().map(count_visit) {
            Some(Ok(number)) => Reply::text("200 OK", format!("visit {number}\n")),
            Some(Err(error)) => Reply::text("500 Internal Server Error", format!("{error}\n")),
            None => Reply::text("404 Not Found", "it needs --visits\n".to_owned()),
        },
        "/sleep" => {
            std::thread::sleep(Duration::from_millis(number("ms=").unwrap_or(0).min(60_000)));
            Reply::text("200 OK", "awake\n".to_owned())
        }
        "/load" => {
            let wanted = number("ms=").unwrap_or(0);
            let rounds = load(Duration::from_millis(wanted).min(Duration::from_secs(60)));
            Reply::text("200 OK", format!("{rounds} rounds in {wanted} ms\n"))
        }
        "/" if (server.requests.fetch_add(1, Ordering::Relaxed) + 1).is_multiple_of(server.options.fail_every) => {
            Reply::text("500 Internal Server Error", "failed on purpose\n".to_owned())
        }
        "/" => Reply::text("200 OK", text(request, peer, &server.options)),
        _ => Reply::text("404 Not Found", "not found\n".to_owned()),
    }
}

fn count_visit(path: &str) -> io::Result<u64> {
    let mut file = std::fs::File::options().create(true).append(true).open(path)?;
    file.write_all(b".")?;
    file.sync_data()?;
    Ok(file.metadata()?.len())
}

fn text(request: &Request, peer: SocketAddr, options: &Options) -> String {
    let mut text = String::new();
    if !options.name.is_empty() {
        text += &format!("Name: {}\n", options.name);
    }
    text += &format!("Hostname: {}\n", hostname());
    for ip in addresses() {
        text += &format!("IP: {ip}\n");
    }
    text += &format!("RemoteAddr: {peer}\n{} {} HTTP/1.1\n", request.method, request.target);
    for (name, value) in &request.headers {
        text += &format!("{name}: {value}\n");
    }
    text
}

fn json(request: &Request, peer: SocketAddr, options: &Options) -> String {
    let env = |name: &str| std::env::var(name).unwrap_or_default();
    let headers: serde_json::Map<_, _> =
        request.headers.iter().map(|(n, v)| (n.clone(), serde_json::Value::from(v.as_str()))).collect();
    let value = serde_json::json!({
        "name": options.name,
        "hostname": hostname(),
        "ips": addresses(),
        "client": peer.ip().to_string(),
        "remoteAddr": peer.to_string(),
        "task": env("SKEP_TASK"),
        "service": env("SKEP_SERVICE"),
        "node": env("SKEP_NODE"),
        "method": request.method,
        "url": request.target,
        "headers": headers,
    });
    format!("{value}\n")
}

fn load(wanted: Duration) -> u64 {
    let since = Instant::now();
    let mut rounds = 0u64;
    while since.elapsed() < wanted {
        for n in 0..10_000u64 {
            rounds = std::hint::black_box(rounds.wrapping_add(n & 1));
        }
    }
    rounds
}

fn hostname() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

/// The addresses of this network namespace, from the kernel's tables.
fn addresses() -> Vec<String> {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let mut all = local_ipv4(&read("/proc/net/fib_trie"));
    all.extend(local_ipv6(&read("/proc/net/if_inet6")));
    all
}

/// A leaf of the trie is a line with an address, followed by lines with its type.
fn local_ipv4(trie: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut leaf = "";
    for line in trie.lines().map(str::trim) {
        if let Some(address) = line.strip_prefix("|-- ") {
            leaf = address;
        } else if line.starts_with("/32 host LOCAL") && !found.iter().any(|f| f == leaf) {
            found.push(leaf.to_owned());
        }
    }
    found
}

fn local_ipv6(list: &str) -> Vec<String> {
    let address = |line: &str| u128::from_str_radix(line.get(..32)?, 16).ok().map(|n| Ipv6Addr::from(n).to_string());
    list.lines().filter_map(address).collect()
}

/// Shows the IPv4 address of a client that connected to an IPv6 socket.
fn canonical(peer: SocketAddr) -> SocketAddr {
    SocketAddr::new(peer.ip().to_canonical(), peer.port())
}

fn accept_echo(listener: &TcpListener) {
    for stream in listener.incoming().flatten() {
        let _ = spawn("echo", move || drop(echo(stream)));
    }
}

fn echo(mut stream: TcpStream) -> io::Result<()> {
    let mut buffer = [0; 8192];
    loop {
        let len = stream.read(&mut buffer)?;
        if len == 0 {
            return Ok(());
        }
        stream.write_all(&buffer[..len])?;
    }
}

fn echo_datagrams(socket: &UdpSocket) {
    let mut buffer = [0; 16 * 1024];
    loop {
        if let Ok((len, peer)) = socket.recv_from(&mut buffer) {
            // Datagrams may be lost.
            let _ = socket.send_to(&buffer[..len], peer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(options: Options) -> Arc<Server> {
        Arc::new(Server {
            options,
            started: Instant::now(),
            health_override: AtomicU16::default(),
            busy: AtomicUsize::default(),
            requests: AtomicUsize::default(),
        })
    }

    #[test]
    fn health_follows_the_options_unless_a_request_sets_it() {
        let well = |options| server(options).health();
        assert_eq!(well(Options::default()), 200);
        assert_eq!(well(Options { healthy_after: Duration::from_secs(60), ..Options::default() }), 503);
        assert_eq!(well(Options { unhealthy_after: Some(Duration::ZERO), ..Options::default() }), 503);
        let server = server(Options::default());
        let ask = |target: &str| {
            let request = Request {
                method: "GET".into(),
                target: target.into(),
                headers: Vec::new(),
                keep_alive: false,
                head: false,
            };
            answer(&request, "10.1.2.3:40".parse().unwrap(), &server).status
        };
        assert_eq!(ask("/health?status=503"), "503 Service Unavailable");
        assert_eq!(ask("/health"), "503 Service Unavailable");
        assert_eq!(ask("/health?status=200"), "200 OK");
    }

    #[test]
    fn addresses_are_parsed_from_the_kernels_tables() {
        let trie = "Main:\n  +-- 0.0.0.0/0 3 0 5\n     |-- 10.0.0.0\n        /24 link UNICAST\n     |-- 10.0.0.5\n        /32 host LOCAL\n\
            Local:\n     |-- 10.0.0.5\n        /32 host LOCAL\n     |-- 127.0.0.1\n        /32 host LOCAL\n     |-- 10.0.0.255\n        /32 link BROADCAST\n";
        assert_eq!(local_ipv4(trie), ["10.0.0.5", "127.0.0.1"]);
        assert_eq!(local_ipv6("fe800000000000000000000000000001 02 40 20 80 eth0\n"), ["fe80::1"]);
    }

    #[test]
    fn the_text_has_the_documented_lines() {
        let request = Request {
            method: "GET".into(),
            target: "/".into(),
            headers: vec![("Host".into(), "x".into())],
            keep_alive: true,
            head: false,
        };
        let got = text(&request, "10.1.2.3:40".parse().unwrap(), &Options::default());
        assert!(got.starts_with("Hostname: "), "{got}");
        assert!(got.contains("\nRemoteAddr: 10.1.2.3:40\nGET / HTTP/1.1\nHost: x\n"), "{got}");
    }

    #[test]
    fn a_connection_serves_several_requests() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let server = server(Options::default());
        std::thread::spawn(move || accept(&listener, &server));
        let mut client = TcpStream::connect(address).unwrap();
        client
            .write_all(b"GET /health HTTP/1.1\r\nHost: a\r\n\r\nPOST /nope HTTP/1.1\r\nContent-Length: 3\r\n\r\nabc")
            .unwrap();
        client.write_all(b"GET /json HTTP/1.1\r\nConnection: close\r\n\r\n").unwrap();
        let mut got = String::new();
        client.read_to_string(&mut got).unwrap();
        assert!(got.starts_with("HTTP/1.1 200 OK\r\n"), "{got}");
        assert!(got.contains("HTTP/1.1 404 Not Found\r\n"), "{got}");
        assert!(got.contains("\"client\":\"127.0.0.1\""), "{got}");
    }
}

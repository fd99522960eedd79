//! Sends the same requests through the gateway and through Traefik, and compares what the task and the client see.
//!
//! Each case changes one part of an ordinary exchange. A case that differs names a row of the manual's table. The others
//! are also combined at random.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::sync::{mpsc, watch};

use super::*;

const MANUAL: &str = include_str!("../../../../docs/reference/routes.md");
const CASES: &str = include_str!("traefik.txt");
const COMBINATIONS: usize = 500;
/// The row `added-headers`.
const ADDED: [&str; 6] =
    ["Accept-Encoding: gzip", "X-Forwarded-Port:", "X-Forwarded-Server:", "Server: skep", "Date:", "Proxy-Status:"];

#[derive(Debug, Clone, Copy)]
struct Case {
    part: &'static str,
    /// Empty if both proxies do the same.
    row: &'static str,
    text: &'static str,
}

/// A message without its framing. Its headers are sorted.
#[derive(Debug, PartialEq, Eq)]
struct Message {
    first_line: String,
    headers: Vec<String>,
    body: String,
}

/// The tasks behind both proxies. They give the answer that is set, and pass each request on with their number.
struct Tasks {
    answer: watch::Sender<String>,
    requests: mpsc::Receiver<(u8, Message)>,
}

fn cases() -> Vec<Case> {
    let read = |line: &'static str| {
        let (key, text) = line.split_once(' ').unwrap_or((line, ""));
        let (part, row) = key.split_once(':').unwrap_or((key, ""));
        Case { part, row, text }
    };
    CASES.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(read).collect()
}

/// The request and the answer.
fn exchange(cases: &[Case]) -> (String, String) {
    let part = |name: &str, default: &str| {
        let text = cases.iter().find(|case| case.part == name).map_or(default, |case| case.text);
        let many: String = (0..120).map(|number| format!("X-{number}: 1|")).collect();
        text.replace("MANY", &many).replace("LONG", &"x".repeat(8000)).replace('|', "\r\n")
    };
    let method = part("method", "GET");
    let path = part("path", "/x");
    let version = part("version", "HTTP/1.1");
    let request =
        format!("{method} {path} {version}\r\n{}{}{}", part("host", "Host: a|"), part("header", ""), part("body", "|"));
    let answer = format!(
        "{}\r\n{}{}",
        part("status", "HTTP/1.1 200 OK"),
        part("field", ""),
        part("content", "Content-Length: 2||ok")
    );
    (request, answer)
}

/// Whether both proxies must treat a combination alike, if they do so with each of its cases.
fn is_comparable(cases: &[Case]) -> bool {
    let has = |part: &str, text: &str| cases.iter().any(|case| case.part == part && case.text.contains(text));
    // The row `http-1.0` (RFC 9112 section 6.1, RFC 9110 section 7.8).
    let needs_more = has("body", "Transfer-Encoding") || has("header", "Upgrade");
    let exceeds_version =
        has("version", "1.0") && needs_more || has("status", "1.0") && has("content", "Transfer-Encoding");
    // Traefik has a race. Once it has sent a body of known length, it may close the connection to the task while it
    // still reads an answer that ends with that connection. Under load, its client then loses one answer in seventy.
    let ends_with_connection = cases.iter().any(|case| case.part == "content" && case.text.starts_with('|'));
    !(exceeds_version || ends_with_connection && has("body", "Content-Length"))
}

/// `has_body` is false for the answer to HEAD.
async fn read(stream: &mut BufReader<TcpStream>, has_body: bool) -> Option<Message> {
    async fn line(stream: &mut BufReader<TcpStream>) -> Option<String> {
        let mut bytes = Vec::new();
        stream.read_until(b'\n', &mut bytes).await.ok().filter(|count| *count > 0)?;
        Some(String::from_utf8_lossy(&bytes).trim_end_matches("\r\n").to_owned())
    }
    let first_line = line(stream).await?;
    let mut headers = Vec::new();
    let mut body = Vec::new();
    while let Some(header) = line(stream).await.filter(|line| !line.is_empty()) {
        headers.push(header);
    }
    let length = headers.iter().find_map(|header| header.strip_prefix("Content-Length: ")?.parse().ok());
    let is_chunked = headers.iter().any(|header| header == "Transfer-Encoding: chunked");
    let code = first_line.starts_with("HTTP/").then(|| status(&first_line));
    if !has_body || matches!(code, Some(100..200 | 204 | 304)) {
    } else if is_chunked {
        while let size @ 1.. = u64::from_str_radix(&line(stream).await?, 16).ok()? {
            (&mut *stream).take(size).read_to_end(&mut body).await.ok()?;
            line(stream).await?;
        }
        while line(stream).await.is_some_and(|trailer| !trailer.is_empty()) {}
    } else {
        let size = length.unwrap_or(if code.is_some() { u64::MAX } else { 0 });
        (&mut *stream).take(size).read_to_end(&mut body).await.ok()?;
    }
    // A proxy chooses the framing and the life of each connection itself. A request's lack of a length counts.
    let is_framing = |header: &str| {
        ["Transfer-Encoding: chunked", "Connection: close", "Connection: keep-alive"].contains(&header)
            || (header.starts_with("Content-Length:") && (code.is_some() && has_body || !body.is_empty()))
    };
    headers.retain(|header| !is_framing(header) && !ADDED.iter().any(|added| header.starts_with(added)));
    headers.sort_by_key(|header| header.split(':').next().map(str::to_owned));
    let first_line = code.map_or(first_line, |code| code.to_string());
    Some(Message { first_line, headers, body: String::from_utf8_lossy(&body).into_owned() })
}

impl Tasks {
    async fn start(node: &mut Node) -> Self {
        let (answer, set) = watch::channel(String::new());
        let (seen, requests) = mpsc::channel(16);
        for task in [1, 2] {
            node.offer(task, task);
            let listener = node.listen(task).await;
            let set = set.clone();
            let seen = seen.clone();
            tokio::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    let mut stream = BufReader::new(stream);
                    let Some(request) = read(&mut stream, true).await else { continue };
                    let mut answer = set.borrow().replacen("\r\n", "\r\nConnection: close\r\n", 1);
                    if request.first_line.starts_with("HEAD") {
                        answer.truncate(answer.find("\r\n\r\n").map_or(0, |end| end + 4));
                    }
                    seen.send((task, request)).await.unwrap();
                    _ = stream.write_all(answer.as_bytes()).await;
                }
            });
        }
        Self { answer, requests }
    }

    /// What a task gets, and then the client. Of a proxy's own error only the status counts.
    async fn observe(&mut self, port: u16, cases: &[Case]) -> (Option<(u8, Message)>, Option<Message>) {
        let (request, answer) = exchange(cases);
        self.answer.send_replace(answer);
        let Ok(stream) = TcpStream::connect(("127.0.0.1", port)).await else { return (None, None) };
        let mut stream = BufReader::new(stream);
        let has_body = !request.starts_with("HEAD");
        _ = stream.write_all(request.as_bytes()).await;
        let mut answer = read(&mut stream, has_body).await;
        while answer.as_ref().is_some_and(|answer| answer.first_line == "100") {
            answer = read(&mut stream, has_body).await;
        }
        let seen = std::iter::from_fn(|| self.requests.try_recv().ok()).last();
        if let Some(own) = answer.as_mut().filter(|answer| seen.is_none() || answer.first_line == "502") {
            own.headers = Default::default();
            own.body = Default::default();
        }
        (seen, answer)
    }
}

fn start_traefik(node: &Node, port: u16) -> tokio::process::Child {
    let server = |task: u8| serde_json::json!({"loadBalancer": {"servers": [{"url": format!("http://127.0.1.{task}:{}", node.ports[2])}]}});
    let routes = serde_json::json!({"http": {"services": {"one": server(1), "two": server(2)}, "routers": {
        "one": {"rule": "Host(`a`)", "service": "one"},
        "two": {"rule": "Host(`a`) && (Path(`/api`) || PathPrefix(`/api/`))", "service": "two"},
    }}});
    let file = node.dir.path().join("routes.yml");
    std::fs::write(&file, routes.to_string()).unwrap();
    let program = std::env::var_os("TRAEFIK").expect("deploy/test names Traefik in $TRAEFIK");
    let mut command = tokio::process::Command::new(program);
    command.args(["--global.checkNewVersion=false", "--global.sendAnonymousUsage=false"]);
    command.arg(format!("--entryPoints.web.address=127.0.0.1:{port}"));
    command.arg(format!("--providers.file.filename={}", file.display()));
    command.stdout(Stdio::null()).kill_on_drop(true).spawn().unwrap()
}

#[tokio::test]
#[ignore = "needs Traefik"]
async fn the_gateway_differs_from_traefik_only_as_the_manual_says() {
    let mut node = Node::new();
    let port = free_port();
    let cases = cases();
    node.route(1, "http://a", "");
    node.route(2, "http://a/api", "");
    let mut tasks = Tasks::start(&mut node).await;
    node.apply().await;
    let mut traefik = start_traefik(&node, port);
    while tasks.observe(port, &[]).await.0.is_none() {
        assert_eq!(traefik.try_wait().unwrap(), None);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    let mut alike = BTreeMap::<_, Vec<Case>>::new();
    for case in cases.iter().filter(|case| case.row.is_empty()) {
        // Which of several mistakes a proxy refuses first is its own choice.
        if tasks.observe(port, &[*case]).await.0.is_some() {
            alike.entry(case.part).or_default().push(*case);
        }
    }
    let mut rng = StdRng::seed_from_u64(1);
    let mut draw = |of: &Vec<Case>| of.choose(&mut rng).copied().take_if(|_| rng.random_bool(0.6));
    let mut combinations: Vec<Vec<Case>> =
        (0..COMBINATIONS).map(|_| alike.values().filter_map(&mut draw).collect()).collect();
    combinations.retain(|chosen| is_comparable(chosen));
    let mut faults = Vec::new();
    for chosen in cases.iter().map(|case| vec![*case]).chain(combinations) {
        let ours = tasks.observe(node.ports[0], &chosen).await;
        let theirs = tasks.observe(port, &chosen).await;
        if (ours == theirs) != chosen.iter().all(|case| case.row.is_empty()) {
            faults.push(format!(
                "{chosen:?}\n   skep: {:.900}\nTraefik: {:.900}",
                format!("{ours:?}"),
                format!("{theirs:?}")
            ));
        }
    }
    assert!(faults.is_empty(), "{} faults:\n{}", faults.len(), faults[..faults.len().min(10)].join("\n\n"));

    let table = MANUAL.split("\n## ").find(|part| part.starts_with("What differs from Traefik")).unwrap();
    let rows: BTreeSet<_> =
        table.lines().filter_map(|line| Some(line.strip_prefix("| `")?.split_once('`')?.0)).collect();
    let named = cases.iter().map(|case| case.row).filter(|row| !row.is_empty());
    assert_eq!(rows, named.chain(["added-headers", "http-1.0"]).collect());
}

//! The gateway between real sockets on the loopback interface, driven by its client. Its "processes" are tasks.

mod canary;
mod connections;
mod continuity;
mod fairness;
mod filters;
mod forward_auth;
mod guards;
mod rules;
mod silence;
mod traefik;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use skep_proto::model::gateway::{GatewayChange, GatewayOrders, NodeGateway, RoutedService};
use skep_proto::model::view::{EndpointView, NetworkView};
use skep_proto::model::{NodeId, ServiceId, TaskId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UnixListener};

use crate::client::Client;

/// A node with a gateway. Task N has the address 127.0.1.N.
struct Node {
    dir: tempfile::TempDir,
    client: Client,
    orders: GatewayOrders,
    view: NetworkView,
    /// Of HTTP, of HTTPS, and of all tasks.
    ports: [u16; 3],
    /// So that no other test gets the tasks' port.
    _reserved: std::net::TcpListener,
}

fn client(dir: &tempfile::TempDir, program: &str) -> Client {
    let spawn = |socket: std::os::unix::net::UnixListener| {
        socket.set_nonblocking(true)?;
        tokio::spawn(crate::serve(UnixListener::from_std(socket)?));
        Ok(())
    };
    Client::new(dir.path().join("gateway"), program.into(), Box::new(spawn))
}

/// The kernel never picks these itself, so a port stays free between this check and its use.
fn free_port() -> u16 {
    static TAKEN: std::sync::atomic::AtomicU16 = std::sync::atomic::AtomicU16::new(0);
    let first = 10_000 + (std::process::id() % 200) as u16 * 100;
    let ports = std::iter::repeat_with(|| first + TAKEN.fetch_add(1, std::sync::atomic::Ordering::Relaxed));
    { ports }.find(|port| std::net::TcpListener::bind((Ipv4Addr::UNSPECIFIED, *port)).is_ok()).unwrap()
}

impl Node {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        // The kernel could choose a port that the tasks of an earlier node still have on their own addresses.
        let ports = [free_port(), free_port(), free_port()];
        let reserved = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, ports[2])).unwrap();
        let client = client(&dir, "first");
        let orders = GatewayOrders::default();
        let view = NetworkView::default();
        let mut node = Self { dir, client, orders, view, ports, _reserved: reserved };
        node.set(|_| {});
        node
    }

    fn set(&mut self, change: impl FnOnce(&mut NodeGateway)) {
        let mut settings = NodeGateway { http_port: self.ports[0], https_port: self.ports[1], ..Default::default() };
        change(&mut settings);
        self.orders.apply(GatewayChange::Set(Arc::new(settings)));
    }

    /// `options` are like `exact=true`, with spaces between them. A `~` stands for a space, and `|` for a new line.
    fn route(&mut self, id: u8, route: &str, options: &str) -> &mut RoutedService {
        let port = format!("port={}", self.ports[2]);
        let options = options.split_whitespace().chain([&*port]).map(|option| option.split_once('=').unwrap());
        let labels =
            options.map(|(name, value)| (format!("skep.route.{name}"), value.replace('~', " ").replace('|', "\n")));
        let labels = labels.chain([("skep.route".into(), route.into())]).collect();
        skep_proto::model::route::read(&labels).unwrap();
        let id = ServiceId(id.into());
        let service = RoutedService { labels, ..RoutedService::new(id, "web".into()) };
        self.orders.apply(GatewayChange::PutService(Arc::new(service)));
        Arc::make_mut(&mut self.orders.services[&id])
    }

    fn offer(&mut self, service: u8, task: u8) -> &mut EndpointView {
        let endpoint = EndpointView {
            task: TaskId(task.into()),
            service: Some(ServiceId(service.into())),
            node: NodeId(1),
            name: String::new(),
            addresses: Vec::new(),
            mesh: Some(IpAddr::from([127, 0, 1, task])),
            serving: true,
            is_canary: false,
            is_starting: false,
            spec_version: 0,
        };
        self.view.endpoints.insert(endpoint.task, endpoint);
        &mut self.view.endpoints[&TaskId(task.into())]
    }

    async fn listen(&self, task: u8) -> TcpListener {
        TcpListener::bind((Ipv4Addr::new(127, 0, 1, task), self.ports[2])).await.unwrap()
    }

    /// Starts and offers a task that answers with its number and the request. Aborting it ends its connections.
    async fn start(&mut self, service: u8, task: u8) -> tokio::task::JoinHandle<()> {
        self.start_with(service, task, move |request| echo(task, request)).await
    }

    async fn start_with<F, B>(
        &mut self,
        service: u8,
        task: u8,
        answer: impl Fn(Request<Incoming>) -> F + Clone + Send + 'static,
    ) -> tokio::task::JoinHandle<()>
    where
        F: Future<Output = Result<Response<B>, !>> + Send + 'static,
        B: hyper::body::Body<Data = Bytes, Error = !> + Send + 'static,
    {
        self.offer(service, task);
        let listener = self.listen(task).await;
        tokio::spawn(async move {
            let mut connections = tokio::task::JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let service = hyper::service::service_fn(answer.clone());
                connections.spawn(async move {
                    let builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
                    _ = builder.serve_connection(TokioIo::new(stream), service).await;
                });
            }
        })
    }

    /// Service N with its task N.
    async fn serve(&mut self, id: u8, route: &str, options: &str) {
        self.route(id, route, options);
        self.start(id, id).await;
        self.apply().await;
    }

    async fn apply(&mut self) {
        self.client.apply(&self.orders, &self.view).await.unwrap();
    }

    /// As the managers do: it waits until the gateway no longer reports requests on the task.
    async fn withdraw(&mut self, task: u8) {
        self.view.endpoints.remove(&TaskId(task.into()));
        self.apply().await;
        while !self.client.busy().is_empty() {
            self.client.next().await;
        }
    }

    async fn get(&self, host: &str, path: &str, headers: &str) -> String {
        send(self.ports[0], format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n{headers}Connection: close\r\n\r\n")).await
    }
}

/// All that the gateway sends until it closes the connection.
async fn send(port: u16, request: impl AsRef<[u8]>) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    let mut answer = Vec::new();
    _ = stream.write_all(request.as_ref()).await;
    _ = stream.read_to_end(&mut answer).await;
    String::from_utf8(answer).unwrap()
}

async fn echo(task: u8, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, !> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.map_or(0, |body| body.to_bytes().len());
    if let Some(millis) = head.uri.path().strip_prefix("/sleep/") {
        tokio::time::sleep(Duration::from_millis(millis.parse().unwrap())).await;
    }
    let headers = head.headers.iter().map(|(name, value)| format!("> {name}: {}\n", value.to_str().unwrap()));
    let first = format!("task {task}: {} {} {:?}, {body} bytes\n", head.method, head.uri, head.version);
    Ok(Response::new(Full::from(first + &headers.into_iter().collect::<String>())))
}

fn status(answer: &str) -> u16 {
    answer.split(' ').nth(1).and_then(|code| code.parse().ok()).unwrap_or(0)
}

/// The task that has answered, or else the status.
fn outcome(answer: &str) -> u16 {
    let task = answer.split_once("\r\n\r\ntask ").and_then(|(_, rest)| rest.split_once(':')?.0.parse().ok());
    task.unwrap_or_else(|| status(answer))
}

/// The values of a header of the response.
fn header<'a>(answer: &'a str, name: &str) -> Vec<&'a str> {
    let head = answer.lines().take_while(|line| !line.is_empty());
    let fields = head.filter_map(|line| line.split_once(": "));
    fields.filter(|(own, _)| own.eq_ignore_ascii_case(name)).map(|(_, value)| value).collect()
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in {text}");
}

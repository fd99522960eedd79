//! DNS queries that `skep doctor` sends from containers' namespaces, as a container would.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddrV4};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, UdpSocket};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use crate::dns::forward::frame;
use crate::dns::message::Transport;
use crate::dns::resolve::{Found, find};
use crate::dns::server::ADDRESS;
use crate::dns::zone::{ZoneKey, Zones};
use crate::doctor::{DnsProbe, Reply};
use crate::error::{NetworkError, Step};
use crate::kernel::probes::LOCK_TIMEOUT;
use crate::kernel::{Inner, blocking};
use crate::plan::names::{LocalName, ZoneIndex};
use crate::spec::DnsPorts;
use crate::spec::SandboxId;
use crate::sys::netns::Netns;

/// Containers that are probed at most. They share one name server, and their rules are compared separately.
const MAX_CONTAINERS: usize = 32;
/// Timeout for an answer. The name server is on the same host.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
const PORT: u16 = 53;

/// A container to probe, with the names to query.
struct ProbeTarget {
    id: SandboxId,
    netns: Netns,
    ports: DnsPorts,
    names: Vec<(String, Wanted)>,
}

/// The expected answer, and the record type to ask for.
#[derive(Clone)]
struct Wanted {
    kind: RecordType,
    reply: Reply,
}

#[derive(Default)]
pub(crate) struct Answers {
    pub asked: Vec<DnsProbe>,
    /// Containers that were probed, and containers that could have been.
    pub containers: usize,
    pub total: usize,
}

impl Inner {
    /// Sends queries from up to [`MAX_CONTAINERS`] containers at once: the name of a service, the name of its tasks,
    /// and a name that does not exist. The first one is also sent over TCP. Takes three seconds at most.
    pub(crate) async fn ask_in_sandboxes(self: &Arc<Self>) -> Result<Answers, NetworkError> {
        let mut there = Vec::new();
        let until = Instant::now() + LOCK_TIMEOUT;
        for (id, cell) in self.live.all() {
            // A sandbox without zones does not use the name server.
            let Ok(live) = timeout_at(until, cell.lock()).await else { continue };
            let zones = self.state().records.get(&id).map(|record| record.dns(&self.config).zones);
            if let (Some(live), Some(zones)) = (live.as_ref(), zones.filter(|zones| !zones.is_empty())) {
                there.push((id, live.netns.clone(), live.dns, zones));
            }
        }
        let total = there.len();
        // Spread over all sandboxes, with a different selection each time.
        let first = usize::from(rand::random::<u16>());
        let chosen: Vec<_> = (0..total.min(MAX_CONTAINERS))
            .map(|n| there[(first + n * total / total.min(MAX_CONTAINERS)) % total].clone())
            .collect();
        let inner = self.clone();
        let targets = blocking(move || {
            let sources = inner.state().name_sources();
            let view = sources.view.clone();
            let local = sources.local.values().flatten().cloned().collect::<Vec<_>>();
            let index = ZoneIndex::of(sources);
            let target = |(turn, (id, netns, ports, order)): (usize, (SandboxId, Netns, DnsPorts, Vec<ZoneKey>))| {
                let services = view.services.values().map(|service| service.name.as_str());
                let names = names(services, &local, &order, index.zones(), first + turn);
                ProbeTarget { id, netns, ports, names }
            };
            Ok::<_, NetworkError>(chosen.into_iter().enumerate().map(target).collect::<Vec<_>>())
        });
        let targets = targets.await?;
        let containers = targets.len();
        let mut asking = JoinSet::new();
        for target in targets {
            for (at, (name, wanted)) in target.names.into_iter().enumerate() {
                for transport in [Transport::Udp, Transport::Tcp] {
                    if transport == Transport::Tcp && at > 0 {
                        continue;
                    }
                    let netns = target.netns.clone();
                    let ports = target.ports;
                    let sandbox = target.id.to_string();
                    let name = name.clone();
                    let wanted = wanted.clone();
                    asking.spawn(ask(netns, ports, sandbox, name, wanted, transport));
                }
            }
        }
        let mut asked = Vec::new();
        while let Some(done) = asking.join_next().await {
            asked.push(done.unwrap_or(Err(NetworkError::Stopped))?);
        }
        // Sorted, so that the order does not depend on which answer came first.
        asked.sort_by(|a, b| (&a.sandbox, &a.name).cmp(&(&b.sandbox, &b.name)));
        Ok(Answers { asked, containers, total })
    }
}

/// The names to query in a container with these zones, with the expected answers.
fn names<'a>(
    services: impl Iterator<Item = &'a str>,
    local: &[LocalName],
    order: &[ZoneKey],
    zones: &Zones,
    turn: usize,
) -> Vec<(String, Wanted)> {
    let wanted = |name: &str| {
        let lower = name.to_ascii_lowercase();
        match find(&lower, order, zones) {
            Found::Known(known) if known.v4.is_empty() && !known.v6.is_empty() => {
                let all = known.v6.iter().copied().map(IpAddr::V6).collect();
                Some(Wanted { kind: RecordType::AAAA, reply: Reply::Addresses { all, cut: false } })
            }
            Found::Known(known) => {
                let all = known.v4.iter().copied().map(IpAddr::V4).collect();
                Some(Wanted { kind: RecordType::A, reply: Reply::Addresses { all, cut: false } })
            }
            Found::NoSuchName => Some(Wanted { kind: RecordType::A, reply: Reply::NoSuchName }),
            Found::Other | Found::Elsewhere => None,
        }
    };
    let is_known = |name: &&str| {
        wanted(name).is_some_and(|wanted| matches!(wanted.reply, Reply::Addresses { all, .. } if !all.is_empty()))
    };
    let services: Vec<&str> = services.filter(is_known).collect();
    let own = local.iter().filter(|own| order.contains(&own.zone)).flat_map(|own| own.names.iter().map(String::as_str));
    let mut names = Vec::new();
    match services.is_empty() {
        false => {
            let service = services[turn % services.len()];
            names.extend([service.to_owned(), format!("tasks.{service}")]);
        }
        true => names.extend(own.filter(is_known).take(1).map(str::to_owned)),
    }
    names.push(format!("tasks.skep_doctor-{:08x}", rand::random::<u32>()));
    names.into_iter().filter_map(|name| wanted(&name).map(|wanted| (name, wanted))).collect()
}

/// Queries port 53 as a container does. If the answer is wrong, also queries the name server's own port, to find out
/// which part is broken.
async fn ask(
    netns: Netns,
    ports: DnsPorts,
    sandbox: String,
    name: String,
    wanted: Wanted,
    transport: Transport,
) -> Result<DnsProbe, NetworkError> {
    let port = match transport {
        Transport::Udp => ports.udp,
        Transport::Tcp => ports.tcp,
    };
    let received = ask_at(&netns, PORT, &name, wanted.kind, transport).await?;
    let mut asked = DnsProbe { sandbox, name, transport, ports, wanted: wanted.reply, received, own: None };
    if !asked.is_right() {
        asked.own = Some(ask_at(&netns, port, &asked.name, wanted.kind, transport).await?);
    }
    Ok(asked)
}

async fn ask_at(
    netns: &Netns,
    port: u16,
    name: &str,
    kind: RecordType,
    transport: Transport,
) -> Result<Reply, NetworkError> {
    let id: u16 = rand::random();
    let question = question(name, kind, id).step("write a question")?;
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let sort = match transport {
        Transport::Udp => SocketType::DGRAM,
        Transport::Tcp => SocketType::STREAM,
    };
    let socket = netns.enter(|| socket_with(AddressFamily::INET, sort, flags, None).map_err(io::Error::from));
    let socket = socket.flatten().step("open a socket in a sandbox")?;
    let to = SocketAddrV4::new(ADDRESS, port);
    let answer = async {
        match transport {
            Transport::Udp => over_udp(socket, to, &question, id).await,
            Transport::Tcp => over_tcp(socket, to, &question).await,
        }
    };
    let received = match timeout(ANSWER_TIMEOUT, answer).await {
        Ok(Ok(reply)) => reply,
        Ok(Err(error)) => return Ok(Reply::Silence(error.kind().to_string())),
        Err(_) => return Ok(Reply::Silence(format!("none within {} s", ANSWER_TIMEOUT.as_secs()))),
    };
    Ok(read(&received, id))
}

fn question(name: &str, kind: RecordType, id: u16) -> io::Result<Vec<u8>> {
    let mut message = Message::new(id, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    let mut name = Name::from_ascii(name).map_err(io::Error::other)?;
    name.set_fqdn(true);
    message.add_query(Query::query(name, kind));
    let mut edns = Edns::new();
    edns.set_max_payload(4096);
    message.set_edns(edns);
    message.to_vec().map_err(io::Error::other)
}

async fn over_udp(socket: OwnedFd, to: SocketAddrV4, question: &[u8], id: u16) -> io::Result<Vec<u8>> {
    let socket = UdpSocket::from_std(socket.into())?;
    socket.connect(to).await?;
    socket.send(question).await?;
    let mut buffer = vec![0; 4096];
    loop {
        let length = socket.recv(&mut buffer).await?;
        if buffer[..length].starts_with(&id.to_be_bytes()) {
            buffer.truncate(length);
            return Ok(buffer);
        }
    }
}

async fn over_tcp(socket: OwnedFd, to: SocketAddrV4, question: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpSocket::from_std_stream(socket.into()).connect(to.into()).await?;
    stream.write_all(&frame(question)).await?;
    let mut reply = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut reply).await?;
    Ok(reply)
}

fn read(bytes: &[u8], id: u16) -> Reply {
    let Ok(message) = Message::from_vec(bytes) else { return Reply::Refusal("not a DNS message".into()) };
    if message.metadata.id != id || message.metadata.message_type != MessageType::Response {
        return Reply::Refusal("not a reply to the query".into());
    }
    match message.metadata.response_code {
        ResponseCode::NoError => {
            let all: BTreeSet<IpAddr> = message.answers.iter().filter_map(|record| record.data.ip_addr()).collect();
            Reply::Addresses { all, cut: message.metadata.truncation }
        }
        ResponseCode::NXDomain => Reply::NoSuchName,
        code => Reply::Refusal(format!("refused: {code}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dns::zone::Zone;

    #[test]
    fn queries_cover_names_in_the_zones_with_the_answers_expected_from_them() {
        let net = ZoneKey::Bridge("net".into());
        let bridge = ZoneKey::Bridge("bridge".into());
        let mut zone = Zone::new("net");
        for (name, last) in [("Web", 2), ("tasks.web", 10), ("tasks.web", 11), ("six", 0)] {
            match last {
                0 => zone.add(name, std::net::Ipv6Addr::LOCALHOST),
                last => zone.add(name, std::net::Ipv4Addr::new(10, 0, 1, last)),
            }
        }
        let mut other = Zone::new("bridge");
        other.add("own", std::net::Ipv4Addr::new(172, 20, 0, 2));
        let zones = Zones::from([(net.clone(), zone), (bridge.clone(), other)]);
        let own = LocalName { zone: bridge.clone(), names: vec!["own".into()], addresses: Vec::new() };
        let asked = |services: &[&str], order: &ZoneKey, turn| {
            let all =
                names(services.iter().copied(), std::slice::from_ref(&own), std::slice::from_ref(order), &zones, turn);
            let texts = all.iter().map(|(name, wanted)| match &wanted.reply {
                Reply::Addresses { all, .. } => format!("{name} {} {}", wanted.kind, all.len()),
                _ => "nobody".to_owned(),
            });
            texts.collect::<Vec<_>>()
        };
        assert_eq!(asked(&["gone", "Web"], &net, 0), ["Web A 1", "tasks.Web A 2", "nobody"]);
        assert_eq!(asked(&["Web", "six"], &net, 1), ["six AAAA 1", "nobody"]);
        assert_eq!(asked(&["Web"], &bridge, 0), ["own A 1", "nobody"]);
        assert_eq!(asked(&[], &net, 3), ["nobody"]);
    }

    #[test]
    fn answers_are_classified_by_response_code() {
        let mut message = Message::new(7, MessageType::Response, OpCode::Query);
        let bytes = |message: &Message| message.to_vec().unwrap();
        assert_eq!(read(&bytes(&message), 7), Reply::Addresses { all: BTreeSet::new(), cut: false });
        assert!(matches!(read(&bytes(&message), 8), Reply::Refusal(_)));
        message.metadata.response_code = ResponseCode::NXDomain;
        assert_eq!(read(&bytes(&message), 7), Reply::NoSuchName);
        message.metadata.response_code = ResponseCode::ServFail;
        assert!(matches!(read(&bytes(&message), 7), Reply::Refusal(_)));
        assert!(matches!(read(b"x", 7), Reply::Refusal(_)));
        assert!(matches!(read(&question("web", RecordType::A, 7).unwrap(), 7), Reply::Refusal(_)));
    }
}

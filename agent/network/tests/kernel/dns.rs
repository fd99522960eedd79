//! `skep net` as a name server in real network namespaces.
#![expect(clippy::unwrap_used, reason = "a test")]

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use skep_network::dns::zone::{Zone, ZoneKey, Zones};
use skep_network::netd::{Client, ClientConfig};
use skep_network::{DnsPorts, SandboxDns, SandboxId};
use skep_test_support::eventually;
use skep_test_support::namespaces::Namespace;
use skep_test_support::programs;

/// An IPv6 address in the zones.
const SIX: Ipv6Addr = Ipv6Addr::new(0xfd00, 1, 0, 0, 0, 0, 0, 6);
const SERVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

fn ask_in(namespace: &Namespace, port: u16, name: &str, kind: RecordType) -> Message {
    let name = name.to_owned();
    namespace.run(move || ask(&client(port), &name, kind, 1).expect("no answer")).join().unwrap()
}

/// A folder of `skep net`; the process is killed when the value is dropped, even if the test fails.
struct Folder(tempfile::TempDir);

impl Folder {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn config(&self) -> ClientConfig {
        ClientConfig::new(self.0.path(), programs::netd())
    }

    /// Running processes of this folder.
    fn processes(&self) -> Vec<i32> {
        let dir = self.0.path().to_str().unwrap().as_bytes();
        let entries = std::fs::read_dir("/proc").unwrap().flatten();
        entries
            .filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok())
            .filter(|pid| {
                let words = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
                words.split(|b| *b == 0).any(|word| word == dir)
            })
            .collect()
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        for pid in self.processes() {
            kill(pid);
        }
    }
}

fn kill(pid: i32) {
    let pid = rustix::process::Pid::from_raw(pid).unwrap();
    let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
}

fn client(port: u16) -> UdpSocket {
    let socket = UdpSocket::bind((SERVER, 0)).unwrap();
    socket.connect((SERVER, port)).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    socket
}

fn question(name: &str, kind: RecordType, id: u16) -> Vec<u8> {
    let mut message = Message::new(id, MessageType::Query, OpCode::Query);
    message.add_query(Query::query(Name::from_str(name).unwrap(), kind));
    message.to_vec().unwrap()
}

fn ask(socket: &UdpSocket, name: &str, kind: RecordType, id: u16) -> std::io::Result<Message> {
    socket.send(&question(name, kind, id))?;
    let mut buffer = [0; 4096];
    let length = socket.recv(&mut buffer)?;
    let reply = Message::from_vec(&buffer[..length]).unwrap();
    assert_eq!(reply.metadata.id, id);
    Ok(reply)
}

fn addresses(reply: &Message) -> BTreeSet<IpAddr> {
    reply.answers.iter().filter_map(|record| record.data.ip_addr()).collect()
}

fn key(name: &str) -> ZoneKey {
    ZoneKey::Bridge(name.into())
}

fn address(network: u8, last: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, network, last)
}

fn zones() -> Zones {
    let mut red = Zone::new("red");
    red.add("web", address(1, 1));
    red.add("web", SIX);
    red.add("six", SIX);
    for last in 0..200 {
        red.add("many", address(2, last));
    }
    let mut blue = Zone::new("blue");
    blue.add("web", address(3, 1));
    Zones::from([(key("red"), red), (key("blue"), blue)])
}

fn sandbox(id: &str, namespace: &Namespace, zone: &str) -> SandboxDns {
    SandboxDns {
        id: SandboxId::new(id).unwrap(),
        netns: namespace.path(),
        zones: vec![key(zone)],
        servers: vec![IpAddr::from([127, 0, 0, 11])],
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn each_sandbox_gets_answers_from_its_own_zones() {
    let folder = Folder::new();
    let red = Namespace::new("a1");
    let blue = Namespace::new("a2");
    let netd = Client::start(folder.config()).await.unwrap();
    netd.put_zones(zones()).await.unwrap();
    let red_ports = netd.put_sandbox(sandbox("red", &red, "red")).await.unwrap();
    let blue_ports = netd.put_sandbox(sandbox("blue", &blue, "blue")).await.unwrap();
    assert_eq!(netd.put_sandbox(sandbox("red", &red, "red")).await.unwrap(), red_ports);

    assert_eq!(addresses(&ask_in(&red, red_ports.udp, "web.", RecordType::A)), [address(1, 1).into()].into());
    assert_eq!(addresses(&ask_in(&blue, blue_ports.udp, "WEB.blue.", RecordType::A)), [address(3, 1).into()].into());
    for name in ["web.", "six.red."] {
        assert_eq!(addresses(&ask_in(&red, red_ports.udp, name, RecordType::AAAA)), [SIX.into()].into());
    }
    let six = ask_in(&red, red_ports.udp, "six.", RecordType::A);
    assert_eq!((six.metadata.response_code, six.answers.len()), (ResponseCode::NoError, 0));
    let reverse = format!("6.{}1.0.0.0.0.0.d.f.ip6.arpa.", "0.".repeat(23));
    assert_eq!(ask_in(&red, red_ports.udp, &reverse, RecordType::PTR).answers[0].data.to_string(), "web.red.");
    let code = |name, kind| ask_in(&blue, blue_ports.udp, name, kind).metadata.response_code;
    assert_eq!(code("many.", RecordType::A), ResponseCode::NXDomain);
    assert_eq!(code("web.", RecordType::AAAA), ResponseCode::NoError);
    // The only server is our own address, which is never queried.
    assert_eq!(code("example.org.", RecordType::A), ResponseCode::ServFail);
    let pointer = ask_in(&blue, blue_ports.udp, "1.3.0.10.in-addr.arpa.", RecordType::PTR);
    assert_eq!(pointer.answers[0].data.to_string(), "web.blue.");

    let cut = ask_in(&red, red_ports.udp, "many.", RecordType::A);
    assert!(cut.metadata.truncation && cut.answers.len() < 200);
    let whole = red.run(move || {
        let mut stream = TcpStream::connect(SocketAddr::from((SERVER, red_ports.tcp))).unwrap();
        let packet = question("many.", RecordType::A, 9);
        stream.write_all(&u16::try_from(packet.len()).unwrap().to_be_bytes()).unwrap();
        stream.write_all(&packet).unwrap();
        let mut length = [0; 2];
        stream.read_exact(&mut length).unwrap();
        let mut reply = vec![0; usize::from(u16::from_be_bytes(length))];
        stream.read_exact(&mut reply).unwrap();
        Message::from_vec(&reply).unwrap()
    });
    assert_eq!(addresses(&whole.join().unwrap()).len(), 200);

    // New settings keep the ports; a removed sandbox is not served any longer.
    assert_eq!(netd.put_sandbox(sandbox("red", &red, "blue")).await.unwrap(), red_ports);
    assert_eq!(addresses(&ask_in(&red, red_ports.udp, "web.", RecordType::A)), [address(3, 1).into()].into());
    // An open stream must not keep a removed sandbox's namespace alive.
    let open = red.run(move || {
        let stream = TcpStream::connect(SocketAddr::from((SERVER, red_ports.tcp))).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        stream
    });
    let mut open = open.join().unwrap();
    netd.remove_sandbox(&SandboxId::new("red").unwrap()).await.unwrap();
    assert_eq!(netd.served().await.unwrap(), [(sandbox("blue", &blue, "blue"), blue_ports)]);
    match open.read(&mut [0]) {
        Ok(length) => assert_eq!(length, 0),
        Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset),
    }
    let closed = red.run(move || ask(&client(red_ports.udp), "web.", RecordType::A, 1).unwrap_err().kind());
    assert_eq!(closed.join().unwrap(), std::io::ErrorKind::ConnectionRefused);
    netd.stop().await.unwrap();
    eventually("the process ends", || folder.processes().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn simultaneous_queries_are_all_answered() {
    const COUNT: u16 = 100;
    let folder = Folder::new();
    let inside = Namespace::new("e1");
    let netd = Client::start(folder.config()).await.unwrap();
    netd.put_zones(zones()).await.unwrap();
    let ports = netd.put_sandbox(sandbox("one", &inside, "red")).await.unwrap();
    let server = rustix::process::Pid::from_raw(netd.process_id().await.unwrap().cast_signed()).unwrap();
    let asking = inside.run(move || {
        let socket = client(ports.udp);
        let ask = |id: u16| match id % 3 {
            0 => question("web.", RecordType::A, id),
            1 => question("six.", RecordType::AAAA, id),
            // This query is not on the fast path.
            _ => question("nobody.", RecordType::MX, id),
        };
        // Queries wait until there are more than one batch of them.
        rustix::process::kill_process(server, rustix::process::Signal::STOP).unwrap();
        for id in 0..COUNT {
            socket.send(&ask(id)).unwrap();
        }
        rustix::process::kill_process(server, rustix::process::Signal::CONT).unwrap();
        let mut buffer = [0; 4096];
        let mut receive = || {
            let length = socket.recv(&mut buffer).expect("a query was lost");
            let reply = Message::from_vec(&buffer[..length]).unwrap();
            (reply.metadata.id, (reply.queries[0].name.to_string(), addresses(&reply)))
        };
        (0..COUNT).map(|_| receive()).collect::<BTreeMap<_, _>>()
    });
    let replies = asking.join().unwrap();
    assert_eq!(replies.keys().copied().collect::<Vec<_>>(), (0..COUNT).collect::<Vec<_>>());
    let expected = [
        ("web.".to_owned(), BTreeSet::from([IpAddr::V4(address(1, 1))])),
        ("six.".to_owned(), BTreeSet::from([IpAddr::V6(SIX)])),
        ("nobody.".to_owned(), BTreeSet::new()),
    ];
    assert!(replies.iter().all(|(id, reply)| *reply == expected[usize::from(id % 3)]), "{replies:?}");
    netd.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn external_names_are_queried_from_the_sandboxs_server_inside_the_sandbox() {
    let folder = Folder::new();
    let inside = Namespace::new("d1");
    // An address on its loopback link, which the node cannot reach.
    let server = Ipv4Addr::new(127, 66, 0, 1);
    let outside = inside.run(move || UdpSocket::bind((server, 53)).unwrap()).join().unwrap();
    outside.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    let netd = Client::start(folder.config()).await.unwrap();
    let asked = SandboxDns { servers: vec![server.into()], ..sandbox("out", &inside, "red") };
    let ports = netd.put_sandbox(asked).await.unwrap();
    let serving = std::thread::spawn(move || {
        let mut buffer = [0; 512];
        let (length, client) = outside.recv_from(&mut buffer).unwrap();
        let mut reply = Message::from_vec(&buffer[..length]).unwrap();
        reply.metadata.message_type = MessageType::Response;
        let name = reply.queries[0].name.clone();
        reply.add_answer(Record::from_rdata(name, 60, RData::A(Ipv4Addr::new(192, 0, 2, 7).into())));
        outside.send_to(&reply.to_vec().unwrap(), client).unwrap();
    });
    let reply = ask_in(&inside, ports.udp, "example.org.", RecordType::A);
    assert_eq!(addresses(&reply), [Ipv4Addr::new(192, 0, 2, 7).into()].into());
    serving.join().unwrap();
    netd.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_killed_process_is_replaced_within_a_second_with_the_same_ports_and_without_removed_sandboxes() {
    let folder = Folder::new();
    let stays = Namespace::new("b1");
    let goes = Namespace::new("b2");
    let netd = Client::start(folder.config()).await.unwrap();
    netd.put_zones(zones()).await.unwrap();
    let ports = netd.put_sandbox(sandbox("stays", &stays, "red")).await.unwrap();
    netd.put_sandbox(sandbox("goes", &goes, "red")).await.unwrap();
    let pid = netd.process_id().await.unwrap();
    drop(goes);
    kill(i32::try_from(pid).unwrap());
    let answer = stays.run(move || {
        let socket = client(ports.udp);
        // Queries that the dying process had received are lost.
        socket.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
        loop {
            // Until the new process runs, the kernel reports a closed port.
            if let Ok(reply) = ask(&socket, "web.", RecordType::A, 3) {
                return addresses(&reply);
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    });
    assert_eq!(answer.join().unwrap(), [address(1, 1).into()].into());
    assert_eq!(addresses(&ask_in(&stays, ports.udp, "six.", RecordType::AAAA)), [SIX.into()].into());
    assert_ne!(netd.process_id().await.unwrap(), pid);
    assert_eq!(netd.served().await.unwrap(), [(sandbox("stays", &stays, "red"), ports)]);
    netd.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_successor_takes_over_under_load_without_losing_a_query() {
    let folder = Folder::new();
    let inside = Namespace::new("c1");
    let netd = Client::start(folder.config()).await.unwrap();
    netd.put_zones(zones()).await.unwrap();
    let ports: DnsPorts = netd.put_sandbox(sandbox("one", &inside, "red")).await.unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let askers: Vec<_> = (0..3)
        .map(|_| {
            let stop = stop.clone();
            inside.run(move || {
                let socket = client(ports.udp);
                let mut count = 0u32;
                let start = Instant::now();
                while !stop.load(Ordering::Relaxed) {
                    let id = u16::try_from(count & 0xffff).unwrap();
                    let reply = ask(&socket, "web.", RecordType::A, id).expect("a query was lost");
                    assert_eq!(reply.answers.len(), 1);
                    count += 1;
                }
                f64::from(count) / start.elapsed().as_secs_f64()
            })
        })
        .collect();
    let mut pids = BTreeSet::from([netd.process_id().await.unwrap()]);
    for _ in 0..3 {
        pids.insert(netd.replace().await.unwrap());
    }
    assert_eq!(pids.len(), 4);
    assert_eq!(addresses(&ask_in(&inside, ports.udp, "six.", RecordType::AAAA)), [SIX.into()].into());
    // Changes reach the successor.
    netd.put_sandbox(sandbox("one", &inside, "blue")).await.unwrap();
    eventually("the predecessors end", || folder.processes().len() == 1);
    stop.store(true, Ordering::Relaxed);
    let rates: Vec<f64> = askers.into_iter().map(|asker| asker.join().unwrap()).collect();
    println!("questions per second of each client: {rates:.0?}");
    assert_eq!(addresses(&ask_in(&inside, ports.udp, "web.", RecordType::A)), [address(3, 1).into()].into());
    netd.stop().await.unwrap();
}

//! A TCP segment outside the window, as congestion causes them, must not reset its connection. By default conntrack
//! leaves it untranslated, and the host that then gets it answers with a reset (Kubernetes issue 74839).
#![expect(clippy::unwrap_used, reason = "a test")]

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketType, ipproto, recv, sendto, socket, sockopt};
use skep_proto::model::service::Protocol;

use crate::world::{World, within};

const TIMEOUT: Duration = Duration::from_secs(10);
const ACK: u8 = 16;

/// One end of a connection, with its namespace.
type End<'a> = (&'a Path, &'a TcpStream);

fn pass_byte(mut from: &TcpStream, mut to: &TcpStream) -> std::io::Result<()> {
    from.write_all(b"x")?;
    to.set_read_timeout(Some(TIMEOUT))?;
    to.read_exact(&mut [0])
}

/// RFC 9293 section 3.1.
fn segment(from: SocketAddrV4, to: SocketAddrV4, sequence: u32, acknowledged: u32) -> Vec<u8> {
    let ports = [from.port().to_be_bytes(), to.port().to_be_bytes()].concat();
    let rest = [5 << 4, ACK, 0xff, 0xff, 0, 0, 0, 0, b'?', b'?'];
    let mut segment = [&ports[..], &sequence.to_be_bytes(), &acknowledged.to_be_bytes(), &rest].concat();
    let covered = [&from.ip().octets()[..], &to.ip().octets(), &[0, 6, 0, 22], &segment].concat();
    let sum: u32 = covered.chunks(2).map(|word| u32::from(u16::from_be_bytes([word[0], word[1]]))).sum();
    segment[16..18].copy_from_slice(&(!u16::try_from(sum % 0xffff).unwrap()).to_be_bytes());
    segment
}

/// Sends a segment of `own` that is far ahead of the window.
fn send_stray_segment((netns, own): End<'_>, other: &TcpStream) {
    let open = || socket(AddressFamily::INET, SocketType::RAW, Some(ipproto::TCP)).unwrap();
    let raw = within(netns, open).join().unwrap();
    sockopt::set_socket_timeout(&raw, sockopt::Timeout::Recv, Some(TIMEOUT)).unwrap();
    let (Ok(SocketAddr::V4(from)), Ok(SocketAddr::V4(to))) = (own.local_addr(), own.peer_addr()) else {
        panic!("IPv6")
    };
    pass_byte(other, own).unwrap();
    let mut packet = [0; 128];
    // The segment with that byte, behind a header of 20 bytes.
    loop {
        let (length, _) = recv(&raw, &mut packet[..], RecvFlags::empty()).unwrap();
        if packet[22..24] == from.port().to_be_bytes() && length == 20 + usize::from(packet[32] >> 4) * 4 + 1 {
            break;
        }
    }
    let number = |at: usize| u32::from_be_bytes(packet[at..at + 4].try_into().unwrap());
    let stray = segment(from, to, number(28).wrapping_add(1 << 30), number(24).wrapping_add(1));
    sendto(&raw, &stray, SendFlags::empty(), &to).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn connections_to_virtual_addresses_and_published_ports_survive_a_segment_outside_the_window() {
    let mut w = World::new(2);
    let net = w.network(1);
    let service = w.service(1, net, "10.0.1.200/24", &[(Protocol::Tcp, 8080, 80)]);
    w.apply().await;
    let task = w.task(1, 1, Some(service), net, "10.0.1.10/24").await.netns;
    let neighbour = w.task(2, 0, None, net, "10.0.1.11/24").await.netns;
    w.apply().await;
    let listener = within(&task, || TcpListener::bind((Ipv4Addr::UNSPECIFIED, 80)).unwrap()).join().unwrap();

    let published = w.nodes.iter().map(|node| (w.hub(), format!("{}:8080", node.address)));
    let mut lost = Vec::new();
    for (netns, to) in published.chain([(neighbour, "10.0.1.200:80".into())]) {
        let address = to.parse().unwrap();
        for sender in ["client", "server"] {
            let client = within(&netns, move || TcpStream::connect_timeout(&address, TIMEOUT).unwrap()).join().unwrap();
            let server = listener.accept().unwrap().0;
            match sender {
                "client" => send_stray_segment((&netns, &client), &server),
                _ => send_stray_segment((&task, &server), &client),
            }
            // A reset would be ignored once the connection has moved on.
            std::thread::sleep(Duration::from_millis(100));
            let passed = pass_byte(&client, &server).and_then(|()| pass_byte(&server, &client));
            lost.extend(passed.err().map(|error| format!("{to}, from the {sender}: {error}")));
        }
    }
    assert_eq!(lost, [""; 0]);
}

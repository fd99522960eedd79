//! Attacks in real network namespaces: recorded, modified, truncated, reflected and forged messages must not reach the
//! inner network, and must not cause much work.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use boringtun::noise::{Tunn, TunnResult};
use boringtun::x25519::{PublicKey as Point, StaticSecret};
use parking_lot::Mutex;
use skep_wireguard::{Counters, PrivateKey, PublicKey, Tuning};

use crate::world::{PORT, Stream, World, echo, eventually, inner, run, short, within};

/// The recorded messages, with the node that sent them.
type Seen = Arc<Mutex<Vec<(usize, Vec<u8>)>>>;

/// An attacker between two nodes: each node has the attacker's address as the endpoint of the other.
struct Attacker {
    sockets: [UdpSocket; 2],
    nodes: [SocketAddr; 2],
    seen: Seen,
    stop: Arc<AtomicBool>,
    threads: Vec<thread::JoinHandle<()>>,
}

impl Attacker {
    fn new(world: &World) -> Attacker {
        let made = within(&world.hub(), || [5001, 5002].map(|port| UdpSocket::bind(("10.98.0.9", port)).unwrap()));
        let sockets = made.join().unwrap();
        let nodes = [0, 1].map(|node| SocketAddr::new(world.nodes[node].outer, PORT));
        let seen = Seen::default();
        let stop = Arc::new(AtomicBool::new(false));
        let threads = [0, 1].map(|from| {
            // Receives from node `from`, and forwards through the other socket.
            let own = sockets[from].try_clone().unwrap();
            let other = sockets[1 - from].try_clone().unwrap();
            own.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
            let seen = seen.clone();
            let stop = stop.clone();
            let to = nodes[1 - from];
            thread::spawn(move || {
                let mut buffer = vec![0; 1 << 16];
                while !stop.load(Ordering::Relaxed) {
                    let Ok((len, _)) = own.recv_from(&mut buffer) else { continue };
                    seen.lock().push((from, buffer[..len].to_vec()));
                    other.send_to(&buffer[..len], to).unwrap();
                }
            })
        });
        for node in [0, 1] {
            let mut config = world.config(node);
            config.peers[0].endpoint = Some(SocketAddr::from(([10, 98, 0, 9], 5001 + node as u16)));
            world.nodes[node].device().configure(config).unwrap();
        }
        Attacker { sockets, nodes, seen, stop, threads: threads.into() }
    }

    /// Sends a message to a node with the source address of the other node.
    fn inject(&self, to: usize, message: &[u8]) {
        self.sockets[to].send_to(message, self.nodes[to]).unwrap();
    }
}

impl Drop for Attacker {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().unwrap();
        }
    }
}

/// The number of datagrams that were checked and refused.
fn refused(counters: &Counters) -> u64 {
    counters.forged
        + counters.replayed
        + counters.unknown
        + counters.handshakes_wrong_mac1
        + counters.handshakes_refused
}

#[test]
#[ignore = "needs root"]
fn recorded_and_modified_messages_do_not_reach_the_inner_network() {
    let world = World::new(2, Tuning::default(), false);
    let attacker = Attacker::new(&world);
    let a = &world.nodes[0].netns;
    let b = &world.nodes[1].netns;
    echo(a, b, inner(1, false), &[100, 1300, 3000, 100, 1, 500]);
    let recorded = attacker.seen.lock().clone();
    assert!(recorded.iter().any(|(_, message)| message[0] == 1) && recorded.iter().any(|(_, message)| message[0] == 2));

    let plain: Vec<u8> = (0..64u64).map(|at| (at.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8).collect();
    assert!(
        recorded.iter().all(|(_, message)| !message.windows(16).any(|part| part == &plain[..16])),
        "plaintext on the wire"
    );

    let before = [0, 1].map(|node| world.status(node).counters);
    let mut sent = [0; 2];
    for to in [0, 1] {
        // An empty message, the shortest one with a valid type, and the largest possible datagram.
        attacker.inject(to, &[]);
        attacker.inject(to, &[4]);
        attacker.inject(to, &vec![4; 65_507]);
        sent[to] += 2;
    }
    for (from, message) in &recorded {
        for to in [0, 1] {
            // The original message (to its receiver, and back to its sender), versions with one modified byte,
            // truncated versions, and one with an additional byte.
            let mut variants = vec![message.clone()];
            for at in [0, 4, 8, 15, 16, message.len() / 2, message.len() - 20, message.len() - 1] {
                let mut changed = message.clone();
                changed[at] ^= 0x80;
                variants.push(changed);
            }
            variants
                .extend([1, 15, 16, 31, 32, message.len() - 1].map(|len| message[..len.min(message.len())].to_vec()));
            variants.push([message.as_slice(), &[0]].concat());
            for variant in variants {
                // The sender index of an initiation is not authenticated, but the modification invalidates mac1.
                attacker.inject(to, &variant);
                sent[to] += 1;
            }
        }
        let _ = from;
    }
    for node in [0, 1] {
        eventually("all injected messages were checked", || {
            refused(&world.status(node).counters) >= refused(&before[node]) + sent[node]
        });
        let after = world.status(node).counters;
        assert_eq!(after.packets_received, before[node].packets_received, "{after:?}");
        assert_eq!(after.malformed_peer + after.wrong_source, 0);
    }
    // The existing sessions continue to work.
    echo(a, b, inner(1, false), &[100, 1300]);
}

#[test]
#[ignore = "needs root"]
fn unknown_keys_and_source_addresses_of_other_nodes_are_refused() {
    let world = World::new(3, Tuning { timers: short(), ..Tuning::default() }, false);
    // A node with an unknown key that claims the addresses of node 2.
    let mut config = world.config(2);
    config.private_key = PrivateKey::generate();
    world.nodes[2].device().configure(config).unwrap();
    assert_eq!(world.ping(2, inner(0, false), 1, 56), 0);
    let counters = world.status(0).counters;
    assert!(counters.handshakes_refused > 0 && counters.packets_received == 0, "{counters:?}");

    // A valid node that sends from the address of another one.
    world.nodes[2].device().configure(world.config(2)).unwrap();
    eventually("packets of the node are accepted", || world.ping(2, inner(0, false), 1, 56) == 1);
    let ns = world.ns(2);
    let received = world.status(0).counters.packets_received;
    run(&format!("ip -n {ns} addr add {}/32 dev wg0", inner(1, false)));
    let from = inner(1, false);
    within(&world.nodes[2].netns, move || {
        let socket = UdpSocket::bind((from, 0)).unwrap();
        socket.send_to(b"I am node 1", (inner(0, false), 9)).unwrap();
    })
    .join()
    .unwrap();
    eventually("the packet is refused", || world.status(0).counters.wrong_source == 1);
    assert_eq!(world.status(0).counters.packets_received, received);
}

/// Stops the flood when it goes out of scope, even if the test fails.
struct Stop(Arc<AtomicBool>);

impl Drop for Stop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "needs root"]
fn a_flood_of_initiations_causes_little_work() {
    let tuning = Tuning { timers: short(), ..Tuning::default() };
    let limit = u64::from(tuning.limits.handshakes_per_second);
    let mut world = World::new(2, tuning, false);
    let victim = PublicKey::from(&world.nodes[0].key).to_bytes();
    let a = &world.nodes[0].netns;
    let b = &world.nodes[1].netns;
    let streams = [Stream::start(a, b, inner(1, false)), Stream::start(b, a, inner(0, false))];
    for stream in &streams {
        stream.more(1 << 20);
    }

    let target = SocketAddr::new(world.nodes[0].outer, PORT);
    let stop = Stop(Arc::new(AtomicBool::new(false)));
    let should_stop = stop.0.clone();
    let before = world.status(0).counters;
    let started = Instant::now();
    let flood = within(&world.hub(), move || {
        let own = StaticSecret::from([9; 32]);
        let mut tunn = Tunn::new(own, Point::from(victim), None, None, 1, None);
        let mut buffer = [0; 2048];
        let TunnResult::WriteToNetwork(message) = tunn.format_handshake_initiation(&mut buffer, true) else {
            panic!("no initiation");
        };
        let socket = UdpSocket::bind("10.98.0.9:0").unwrap();
        let mut sent = 0u64;
        while !should_stop.load(Ordering::Relaxed) {
            sent += u64::from(socket.send_to(message, target).is_ok());
        }
        sent
    });
    eventually("cookies are sent", || world.status(0).counters.cookies_sent > 1000);
    // The nodes still replace their session, with the help of cookies, and their connections continue.
    let handshakes = || world.status(1).counters.handshakes_tried;
    for _ in 0..2 {
        let done = handshakes();
        eventually("a new session under the flood", || handshakes() > done);
        for stream in &streams {
            stream.more(1 << 20);
        }
    }
    for stream in streams {
        stream.finish();
    }
    let after = world.status(0).counters;
    let seconds = started.elapsed().as_secs() + 2;
    // A device can be stopped even if it is never idle.
    world.nodes[0].device.take().unwrap().stop();
    drop(stop);
    let sent = flood.join().unwrap();
    let tried = after.handshakes_tried - before.handshakes_tried;
    // Those before the load was detected, and those of the valid peer with its cookie.
    assert!(tried <= limit * seconds + 100, "{tried} of {sent} in {seconds} s");
    assert!(sent > tried * 4, "the flood was too small: {sent}");
}

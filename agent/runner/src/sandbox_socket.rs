//! Sockets in the network namespaces of containers.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::net::TcpSocket;

/// A socket in the node's own namespace.
pub fn open(is_v4: bool) -> io::Result<TcpSocket> {
    if is_v4 { TcpSocket::new_v4() } else { TcpSocket::new_v6() }
}

/// A socket belongs to the network namespace of the thread that creates it. This thread is made for one socket, so that
/// it need not return to the node's namespace.
pub async fn open_in(netns: &Path, is_v4: bool) -> io::Result<TcpSocket> {
    let netns = netns.to_owned();
    let (sender, receiver) = tokio::sync::oneshot::channel();
    std::thread::Builder::new().name("socket".into()).spawn(move || {
        let made = File::open(&netns).and_then(|file| {
            move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))?;
            open(is_v4)
        });
        // Without a receiver the socket is closed.
        let _ = sender.send(made);
    })?;
    receiver.await.map_err(|_| io::Error::other("the thread ended"))?
}

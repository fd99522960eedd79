//! Direct calls to the kernel: namespaces, netlink sockets, passing of file descriptors, batches of datagrams.
#![expect(
    unsafe_code,
    reason = "unshare(2) may change what other threads rely on; recvmmsg(2) and sendmmsg(2) have no safe wrapper"
)]

pub mod changes;
pub mod datagrams;
pub mod detach;
pub mod neighbours;
pub mod netlink;
pub mod netns;
pub mod transparent;

pub use skep_io::fds;

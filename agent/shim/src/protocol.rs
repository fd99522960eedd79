//! Messages on a shim's socket and files in its run directory, encoded with prost.
//!
//! A frame consists of its length (32 bits, big endian) and a [`Request`] or [`Reply`]. A connection processes one
//! request at a time. [`Attach`] and an attached [`Exec`] turn the connection into a stream: the client sends [`Stdin`]
//! and [`CloseStdin`], and the shim sends [`Output`] and finally [`Exited`]. [`Watch`] turns the connection into a list
//! of events. Every request has the protocol's version, because a shim may be older than the daemon.

mod freeze;

use std::io;

use prost::Message;
use prost::bytes::Bytes;

pub use self::freeze::{Freeze, FrozenFor, FrozenSince, Leases, Pause, Thaw, UNSUPPORTED};

/// Version of this protocol. A daemon adopts the shims of every release, so it has never changed.
pub const VERSION: u32 = 1;
/// Format of [`Params`] and [`ExitRecord`].
pub const FORMAT: u32 = 1;
/// Limit on a frame in bytes; a longer one means that the peer is broken.
pub const MAX_FRAME: usize = 1 << 20;

pub const SOCKET: &str = "shim.sock";
/// File with the [`Params`] in the run directory.
pub const PARAMS: &str = "params";
/// File with the OCI configuration in the run directory.
pub const SPEC: &str = "spec.json";
/// File with the [`ExitRecord`] in the run directory.
pub const EXIT: &str = "exit";

/// The only directory in the namespace of [`Params::empty_mounts`].
pub const ROOT_MOUNT_POINT: &str = "/scratch";

/// Files of `/proc` that may be replaced, as lxcfs does (runc `libcontainer/rootfs_linux.go`).
pub const REPLACEABLE: [&str; 11] = [
    "cpuinfo",
    "diskstats",
    "loadavg",
    "meminfo",
    "net/dev",
    "slabinfo",
    "stat",
    "swaps",
    "sys/crypto/fips_enabled",
    "sys/kernel/ns_last_pid",
    "uptime",
];

/// Names of resource limits in the kernel's order (asm-generic/resource.h).
pub const RLIMITS: [&str; 16] = [
    "cpu",
    "fsize",
    "data",
    "stack",
    "core",
    "rss",
    "nproc",
    "nofile",
    "memlock",
    "as",
    "locks",
    "sigpending",
    "msgqueue",
    "nice",
    "rtprio",
    "rttime",
];

/// Parameters of a shim, written by the daemon to [`PARAMS`].
#[derive(Clone, PartialEq, Message)]
pub struct Params {
    /// [`FORMAT`].
    #[prost(uint32, tag = "1")]
    pub format: u32,
    #[prost(string, tag = "2")]
    pub id: String,
    /// Variables of the first process whose values must not reach a disk, as `NAME=PATH` of files in memory.
    #[prost(string, repeated, tag = "40")]
    pub secret_env: Vec<String>,
    #[prost(bool, tag = "3")]
    pub tty: bool,
    /// Keep standard input open; otherwise it is `/dev/null`.
    #[prost(bool, tag = "4")]
    pub open_stdin: bool,
    /// Close standard input when the first client that attached to it disconnects.
    #[prost(bool, tag = "5")]
    pub stdin_once: bool,
    /// The json-file log; empty for none.
    #[prost(string, tag = "6")]
    pub log_path: String,
    /// Bytes after which the log is rotated; 0 for never.
    #[prost(uint64, tag = "7")]
    pub log_max_size: u64,
    /// Number of log files, including the current one.
    #[prost(uint32, tag = "8")]
    pub log_max_files: u32,
    /// Load the default seccomp profile into the container's processes.
    #[prost(bool, tag = "9")]
    pub seccomp: bool,
    /// The container's capabilities (`CAP_CHOWN`).
    #[prost(string, repeated, tag = "10")]
    pub capabilities: Vec<String>,
    /// Directories of the container's cgroup, one for each hierarchy.
    #[prost(string, repeated, tag = "11")]
    pub cgroups: Vec<String>,
    /// File whose `oom_kill` line counts processes killed because memory ran out; empty for none.
    #[prost(string, tag = "12")]
    pub oom_file: String,
    /// The container's cgroup directory for a device program; empty on cgroup version 1, which has a controller for
    /// devices.
    #[prost(string, tag = "13")]
    pub device_cgroup: String,
    #[prost(int32, tag = "14")]
    pub oom_score_adj: i32,
    /// The container's processes never gain privileges (prctl(2), `PR_SET_NO_NEW_PRIVS`).
    #[prost(bool, tag = "15")]
    pub no_new_privileges: bool,
    /// AppArmor profile of the container's processes; empty for none.
    #[prost(string, tag = "16")]
    pub apparmor: String,
    /// Cgroup directory to which the shim itself moves; empty to stay in the daemon's cgroup.
    #[prost(string, tag = "17")]
    pub own_cgroup: String,
    // Tag 18 is reserved.
    /// Limits of the container, in the order in which they are set.
    #[prost(message, repeated, tag = "19")]
    pub limits: Vec<CgroupValue>,
    /// A seccomp profile in place of the default one: `linux.seccomp` of the runtime-spec as JSON. Empty for none.
    #[prost(string, tag = "20")]
    pub seccomp_profile: String,
    /// Attributes of each log entry, a JSON object; empty for none.
    #[prost(string, tag = "21")]
    pub log_attributes: String,
    /// Compress rotated log files.
    #[prost(bool, tag = "22")]
    pub log_compress: bool,
    /// Number the log's lines in `LOG_PATH.lines`.
    #[prost(bool, tag = "23")]
    pub log_line_numbers: bool,
    /// Program of the OCI runtime that runs the container, and its arguments; empty if the shim does that itself.
    #[prost(string, repeated, tag = "24")]
    pub runtime: Vec<String>,
    /// The shim's standard input is a mount namespace with nothing but the directory [`ROOT_MOUNT_POINT`].
    #[prost(bool, tag = "25")]
    pub empty_mounts: bool,
    /// Initial rows of the terminal; 0 for the default.
    #[prost(uint32, tag = "26")]
    pub rows: u32,
    #[prost(uint32, tag = "27")]
    pub columns: u32,
    /// Log entries that are not UTF-8 also have their bytes.
    #[prost(bool, tag = "28")]
    pub log_bytes: bool,
}

/// A value for a file of a cgroup.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct CgroupValue {
    #[prost(string, tag = "1")]
    pub path: String,
    #[prost(string, tag = "2")]
    pub value: String,
    /// Skipped if the file does not exist.
    #[prost(bool, tag = "3")]
    pub optional: bool,
}

/// How the container ended. The shim writes it to [`EXIT`] before it notifies clients.
#[derive(Clone, PartialEq, Message)]
pub struct ExitRecord {
    /// [`FORMAT`].
    #[prost(uint32, tag = "1")]
    pub format: u32,
    /// Exit code; 128 + signal if a signal killed the process.
    #[prost(int32, tag = "2")]
    pub code: i32,
    /// The kernel killed a process because memory ran out.
    #[prost(bool, tag = "3")]
    pub oom: bool,
    /// Nanoseconds since the Unix epoch.
    #[prost(uint64, tag = "4")]
    pub at_nanos: u64,
    /// Some output could not be written to the log.
    #[prost(bool, tag = "5")]
    pub is_log_incomplete: bool,
}

/// A message from the daemon.
#[derive(Clone, PartialEq, Message)]
pub struct Request {
    /// [`VERSION`].
    #[prost(uint32, tag = "1")]
    pub version: u32,
    #[prost(oneof = "Op", tags = "2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15")]
    pub op: Option<Op>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Op {
    /// Starts the created container. Answer: [`Started`].
    #[prost(message, tag = "2")]
    Start(Start),
    /// Subscribes to exits. Answer: [`Status`], then an [`Exited`] for each process.
    #[prost(message, tag = "3")]
    Watch(Watch),
    /// Sends a signal. Answer: [`Done`].
    #[prost(message, tag = "4")]
    Kill(Kill),
    /// Runs another process in the container. Answer: [`Started`], then a stream if attached.
    #[prost(message, tag = "5")]
    Exec(Exec),
    /// Connects to the container's streams. Answer: [`Done`], then a stream.
    #[prost(message, tag = "6")]
    Attach(Attach),
    /// Sets a terminal's size. Answer: [`Done`].
    #[prost(message, tag = "7")]
    Resize(Resize),
    /// Closes standard input; only on a stream, without an answer.
    #[prost(message, tag = "8")]
    CloseStdin(CloseStdin),
    /// Kills the container and ends the shim. Answer: end of file.
    #[prost(message, tag = "9")]
    Shutdown(Shutdown),
    /// Bytes for standard input; only on a stream, without an answer.
    #[prost(message, tag = "10")]
    Stdin(Stdin),
    /// Pauses or unpauses the container. Answer: [`Done`], for a pause when it is frozen.
    #[prost(message, tag = "11")]
    Pause(Pause),
    /// Freezes the container until [`Thaw`], the end of this connection or the time limit. Answer: [`Done`], when it is
    /// frozen.
    #[prost(message, tag = "12")]
    Freeze(Freeze),
    /// Ends this connection's freeze. Answer: [`Done`], only if the container has not run since.
    #[prost(message, tag = "13")]
    Thaw(Thaw),
    /// Sets the leases without which the container is frozen. Answer: [`Done`].
    #[prost(message, tag = "14")]
    Leases(Leases),
    /// Asks how long freezes and expired leases have stopped the container. Answer: [`FrozenFor`].
    #[prost(message, tag = "15")]
    FrozenSince(FrozenSince),
}

#[derive(Clone, PartialEq, Message)]
pub struct Start {}

#[derive(Clone, PartialEq, Message)]
pub struct Watch {}

#[derive(Clone, PartialEq, Message)]
pub struct Kill {
    /// Exec session; empty for the container's init.
    #[prost(string, tag = "1")]
    pub exec: String,
    #[prost(int32, tag = "2")]
    pub signal: i32,
    /// The signal is meant to end the container: it ends freezes, and becomes SIGKILL while a lease is expired.
    #[prost(bool, tag = "3")]
    pub is_stop: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct Exec {
    /// The session's id, chosen by the daemon.
    #[prost(string, tag = "1")]
    pub id: String,
    /// The command, at least one word.
    #[prost(string, repeated, tag = "2")]
    pub args: Vec<String>,
    /// The complete environment.
    #[prost(string, repeated, tag = "3")]
    pub env: Vec<String>,
    #[prost(string, tag = "4")]
    pub dir: String,
    #[prost(uint32, tag = "5")]
    pub uid: u32,
    #[prost(uint32, tag = "6")]
    pub gid: u32,
    #[prost(uint32, repeated, tag = "7")]
    pub groups: Vec<u32>,
    #[prost(string, repeated, tag = "8")]
    pub capabilities: Vec<String>,
    #[prost(message, repeated, tag = "9")]
    pub limits: Vec<Rlimit>,
    #[prost(bool, tag = "10")]
    pub tty: bool,
    /// Connect standard input; otherwise it is `/dev/null`.
    #[prost(bool, tag = "11")]
    pub stdin: bool,
    /// Turn this connection into the process's stream.
    #[prost(bool, tag = "12")]
    pub attach: bool,
    /// Initial rows of the terminal; 0 for the default.
    #[prost(uint32, tag = "13")]
    pub rows: u32,
    #[prost(uint32, tag = "14")]
    pub columns: u32,
    /// Kill the process group if this connection ends before the process does.
    #[prost(bool, tag = "15")]
    pub kill_on_leave: bool,
    /// Nobody has set `HOME`, so the shim looks it up. The value in `env` is for shims up to 0.4.0.
    #[prost(bool, tag = "30")]
    pub has_default_home: bool,
}

/// A resource limit (setrlimit(2)).
#[derive(Clone, PartialEq, Message)]
pub struct Rlimit {
    /// The kernel's number of the limit (`RLIMIT_*`).
    #[prost(uint32, tag = "1")]
    pub resource: u32,
    /// The largest number stands for no limit.
    #[prost(uint64, tag = "2")]
    pub soft: u64,
    #[prost(uint64, tag = "3")]
    pub hard: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct Attach {
    #[prost(bool, tag = "1")]
    pub stdin: bool,
    #[prost(bool, tag = "2")]
    pub stdout: bool,
    #[prost(bool, tag = "3")]
    pub stderr: bool,
    /// The container waits for this client as long as it takes.
    #[prost(bool, tag = "4")]
    pub is_owner: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct Resize {
    /// Exec session; empty for the container's init.
    #[prost(string, tag = "1")]
    pub exec: String,
    #[prost(uint32, tag = "2")]
    pub rows: u32,
    #[prost(uint32, tag = "3")]
    pub columns: u32,
}

#[derive(Clone, PartialEq, Message)]
pub struct CloseStdin {}

#[derive(Clone, PartialEq, Message)]
pub struct Shutdown {}

#[derive(Clone, PartialEq, Message)]
pub struct Stdin {
    #[prost(bytes = "vec", tag = "1")]
    pub bytes: Vec<u8>,
}

/// A message from the shim.
#[derive(Clone, PartialEq, Message)]
pub struct Reply {
    #[prost(oneof = "Answer", tags = "1, 2, 3, 4, 5, 6, 7")]
    pub answer: Option<Answer>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Answer {
    #[prost(message, tag = "1")]
    Done(Done),
    #[prost(message, tag = "2")]
    Refused(Refused),
    #[prost(message, tag = "3")]
    Started(Started),
    #[prost(message, tag = "4")]
    Status(Status),
    /// Output of the stream's process.
    #[prost(message, tag = "5")]
    Output(Output),
    /// A process has ended.
    #[prost(message, tag = "6")]
    Exited(Exited),
    #[prost(message, tag = "7")]
    FrozenFor(FrozenFor),
}

#[derive(Clone, PartialEq, Message)]
pub struct Done {}

#[derive(Clone, PartialEq, Message)]
pub struct Refused {
    /// The reason, as an OCI runtime's message.
    #[prost(string, tag = "1")]
    pub text: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct Started {
    /// Pid in the shim's pid namespace.
    #[prost(uint32, tag = "1")]
    pub pid: u32,
    /// Nanoseconds since the Unix epoch.
    #[prost(uint64, tag = "2")]
    pub at_nanos: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct Status {
    /// Pid of the container's init; 0 if it could not be created.
    #[prost(uint32, tag = "1")]
    pub pid: u32,
    #[prost(bool, tag = "2")]
    pub started: bool,
    /// Nanoseconds since the Unix epoch.
    #[prost(uint64, tag = "3")]
    pub started_at_nanos: u64,
    /// Running exec sessions.
    #[prost(string, repeated, tag = "4")]
    pub execs: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Output {
    /// Whether this is standard error.
    #[prost(bool, tag = "1")]
    pub stderr: bool,
    #[prost(bytes = "bytes", tag = "2")]
    pub bytes: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub struct Exited {
    /// Exec session; empty for the container's init.
    #[prost(string, tag = "1")]
    pub exec: String,
    #[prost(message, optional, tag = "2")]
    pub exit: Option<ExitRecord>,
}

impl Request {
    /// Creates a request with the current version.
    pub fn new(op: Op) -> Self {
        Self { version: VERSION, op: Some(op) }
    }
}

impl From<Answer> for Reply {
    fn from(answer: Answer) -> Self {
        Self { answer: Some(answer) }
    }
}

/// The extended attribute of a log file that holds its [`log_file_number`], little endian.
pub const LOG_FILE_NUMBER: &str = "user.skep.number";

/// How often the log was rotated before this file began; 0 if that is not known.
pub fn log_file_number(file: &std::fs::File) -> u64 {
    let mut number = [0; 8];
    rustix::fs::fgetxattr(file, LOG_FILE_NUMBER, &mut number).map_or(0, |_| u64::from_le_bytes(number))
}

/// Appends `message` as a frame.
pub fn put_frame(out: &mut Vec<u8>, message: &impl Message) {
    let len = u32::try_from(message.encoded_len()).expect("messages are bounded by the sizes of our buffers");
    out.reserve(4 + len as usize);
    out.extend_from_slice(&len.to_be_bytes());
    message.encode(out).expect("a Vec grows as needed");
}

/// Removes the first frame from `buffer`; `None` while it is incomplete.
///
/// # Errors
/// `InvalidData` for a frame above [`MAX_FRAME`] and for an invalid message; the connection is unusable then.
pub fn take_frame<M: Message + Default>(buffer: &mut Vec<u8>) -> io::Result<Option<M>> {
    let Some(head) = buffer.first_chunk::<4>() else { return Ok(None) };
    let len = u32::from_be_bytes(*head) as usize;
    if len > MAX_FRAME {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("the frame has {len} bytes, but the limit is {MAX_FRAME}"),
        ));
    }
    let Some(body) = buffer.get(4..4 + len) else { return Ok(None) };
    let message = M::decode(body).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))?;
    buffer.drain(..4 + len);
    Ok(Some(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_removed_only_when_it_is_complete() {
        let request = Request::new(Op::Kill(Kill { exec: String::new(), signal: 15, is_stop: true }));
        let mut bytes = Vec::new();
        put_frame(&mut bytes, &request);
        let whole = bytes.clone();
        for cut in 0..whole.len() {
            let mut part = whole[..cut].to_vec();
            assert_eq!(take_frame::<Request>(&mut part).unwrap(), None);
            assert_eq!(part.len(), cut);
        }
        bytes.extend_from_slice(&[0, 0]);
        assert_eq!(take_frame(&mut bytes).unwrap(), Some(request));
        assert_eq!(bytes, [0, 0]);
    }

    #[test]
    fn too_long_frames_and_invalid_messages_are_errors() {
        assert!(take_frame::<Request>(&mut vec![0xff; 8]).is_err());
        assert!(take_frame::<Request>(&mut vec![0, 0, 0, 2, 0xff, 0xff]).is_err());
    }
}

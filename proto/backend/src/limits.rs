//! The limits that a node's kernel supports.

/// By the names of Docker's options. Clients warn of those that are missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[allow(clippy::struct_excessive_bools, reason = "the kernel has each of them or not")]
pub struct LimitSupport {
    pub memory: bool,
    pub swap: bool,
    pub no_oom_kill: bool,
    pub cpu_shares: bool,
    /// Quota and period.
    pub cpu_quota: bool,
    pub cpuset: bool,
    pub pids: bool,
}

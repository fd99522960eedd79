//! Divides a node's memory and processes between the host, containers and builds. Pure; sizes are in bytes.

const MIB: u64 = 1 << 20;
/// Limits are multiples of this, so that they seldom change.
const STEP: u64 = 8 * MIB;
/// Between what a cgroup needs and a lower limit for it.
const MARGIN: u64 = 32 * MIB;
/// Enough for a shell and a package manager.
const LEAST_FOR_BUILDS: u64 = 64 * MIB;

/// What is kept from containers for the host and skep.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Reserve {
    /// What they use, and some more.
    #[default]
    Measured,
    Bytes(u64),
}

/// The memory of a cgroup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Demand {
    /// The kernel cannot drop it.
    pub held: u64,
    /// Pages of programs and other mapped files. Without them processes live, but wait for the disk.
    pub mapped: u64,
    /// It is charged, but not yet in the kernel's statistics, which lag by up to two seconds.
    pub recent: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Memory {
    pub total: u64,
    /// `MemAvailable`.
    pub available: u64,
    /// With the builds.
    pub containers: Demand,
    pub builds: Demand,
}

impl Memory {
    /// What the kernel, skep and the host's programs hold.
    pub fn of_host(&self) -> u64 {
        self.total.saturating_sub(self.available).saturating_sub(self.containers.held)
    }

    /// The next limit of all containers; `None` for none.
    pub fn for_containers(&self, reserve: Reserve, present: Option<u64>) -> Option<u64> {
        let reserved = match reserve {
            Reserve::Bytes(0) => return None,
            Reserve::Bytes(bytes) => bytes,
            // Bounded, so that neither a leak on the host nor the cache of ZFS, which counts as used, starves tasks.
            Reserve::Measured => {
                self.of_host().min(self.total / 3).min(1024 * MIB) + 48 * MIB + (self.total / 128).min(512 * MIB)
            }
        };
        approach(
            self.total.saturating_sub(reserved) / STEP * STEP,
            present,
            self.need(self.containers) + self.containers.recent + MARGIN,
        )
    }

    /// The next limit of all builds: what the other containers leave of their `limit`.
    pub fn for_builds(&self, limit: Option<u64>, present: Option<u64>) -> Option<u64> {
        let others = self.need(Demand {
            held: self.containers.held.saturating_sub(self.builds.held),
            mapped: self.containers.mapped.saturating_sub(self.builds.mapped),
            recent: 0,
        });
        let all = limit.unwrap_or(self.available + self.containers.held);
        let left = all.saturating_sub(others + MARGIN / 2).max(LEAST_FOR_BUILDS);
        approach(left / STEP * STEP, present, self.builds.held + self.builds.recent + MARGIN)
    }

    /// A database may map all of its files.
    fn need(&self, demand: Demand) -> u64 {
        demand.held + demand.mapped.min(self.total / 16)
    }
}

/// The limit of all containers' processes and threads, if the kernel allows `most`.
pub fn processes_of_all(most: u64) -> u64 {
    most - (most / 10).max(1024).min(most / 2)
}

/// The default limit of one container. Two replicas that leak leave the others a third.
pub fn processes_of_one(all: u64) -> u64 {
    all / 3
}

/// A limit is never lowered to less than is needed now: that would kill what has been running.
pub fn approach(wanted: u64, present: Option<u64>, needed: u64) -> Option<u64> {
    if wanted >= needed { Some(wanted) } else { present.map(|present| present.max(wanted)) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// In MiB.
    fn node(total: u64, host: u64, tasks: u64) -> Memory {
        let containers = Demand { held: tasks * MIB, ..Demand::default() };
        Memory {
            total: total * MIB,
            available: total.saturating_sub(host + tasks) * MIB,
            containers,
            builds: Demand::default(),
        }
    }

    #[test]
    fn a_build_gets_what_the_host_and_the_database_leave() {
        let memory = node(958, 190, 430);
        let all = memory.for_containers(Reserve::Measured, None);
        assert_eq!([all, memory.for_builds(all, None)], [Some(712 * MIB), Some(264 * MIB)]);
    }

    #[test]
    fn a_node_that_is_full_at_its_upgrade_gets_its_limit_when_there_is_room() {
        let limits = [750, 600].map(|tasks| node(958, 190, tasks).for_containers(Reserve::Measured, None));
        assert_eq!(limits, [None, Some(712 * MIB)]);
    }

    #[test]
    fn a_large_cache_of_the_host_is_not_reserved() {
        assert_eq!(node(65_536, 32_768, 0).for_containers(Reserve::Measured, None), Some(63_952 * MIB));
    }

    #[test]
    fn a_reserve_of_nothing_removes_the_limit() {
        assert_eq!(node(958, 190, 0).for_containers(Reserve::Bytes(0), Some(MIB)), None);
    }

    proptest! {
        #[test]
        fn no_change_of_the_limit_kills(total in 0..4096u64, host in 0..4096u64, tasks in 0..4096u64, room in prop::option::of(0..512u64)) {
            for reserve in [Reserve::Measured, Reserve::Bytes(host * MIB)] {
                let next = node(total, host, tasks).for_containers(reserve, room.map(|room| (tasks + room) * MIB));
                prop_assert!(next.is_none_or(|next| next >= tasks * MIB));
            }
        }
    }
}

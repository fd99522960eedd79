//! `--volumes-on-xfs`: what a server needs for it. The daemon's flag of that name does the work.

use std::str::FromStr;

use skep_proto::quantity::bytes;
use skep_proto::units::parse_size;

use super::server::{Facts, Server, run};

const MIN_SIZE: u64 = 1 << 30;
/// The 2 GiB that the daemon leaves free, and room for the programs.
const RESERVE: u64 = 3 << 30;

/// The file for a server's volumes, by its size in bytes.
#[derive(Debug, Clone, Copy)]
pub struct XfsFile(u64);

impl FromStr for XfsFile {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse_size(text).filter(|size| *size >= MIN_SIZE).map(Self).ok_or("expected a size of at least 1G, such as 40G")
    }
}

impl XfsFile {
    pub fn obstacle(self, facts: &Facts, is_member: bool) -> Option<String> {
        let free = facts.get("free").parse().map_or(0, |kib: u64| kib.saturating_mul(1024));
        if !is_needed(facts) {
            None
        } else if is_member {
            Some(
                "it is a node already: run `skep daemon --volumes-on-xfs SIZE` there, which restarts its containers"
                    .into(),
            )
        } else if facts.get("xfs").is_empty() {
            Some("--volumes-on-xfs needs a kernel with XFS and loop devices, and losetup".into())
        } else if facts.get("xfsprogs").is_empty() {
            Some("--volumes-on-xfs needs mkfs.xfs: install the package xfsprogs".into())
        } else if free.saturating_sub(RESERVE) < self.0 {
            let [free, size, reserve] = [free, self.0, RESERVE].map(bytes);
            Some(format!("it has {free} free in /var/lib, and needs {size} for the volumes and {reserve} beside them"))
        } else {
            None
        }
    }

    /// For the plan.
    pub fn step(self, facts: &Facts) -> Option<String> {
        let install = if lacks_programs(facts) { "install xfsprogs, " } else { "" };
        let restart = if facts.swarm().is_some() { " (restarts its containers)" } else { "" };
        is_needed(facts).then(|| format!("{install}put volumes on {} of XFS{restart}", bytes(self.0)))
    }

    pub async fn create(self, server: &Server) -> anyhow::Result<()> {
        if !is_needed(&server.facts) {
            return Ok(());
        }
        server.report("putting the volumes on XFS");
        if lacks_programs(&server.facts) {
            run(&server.destination, &["install_programs", "xfsprogs"], &[]).await?;
        }
        run(&server.destination, &["skep", "daemon", "--volumes-on-xfs", &self.0.to_string()], &[]).await.map(drop)
    }
}

fn is_needed(facts: &Facts) -> bool {
    !["xfs", "btrfs"].contains(&facts.get("volumes"))
}

fn lacks_programs(facts: &Facts) -> bool {
    facts.get("xfsprogs") != "installed"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_needs_room_and_support_unless_it_has_clones() {
        let is_refused = |fact: &str, is_member| {
            let facts = Facts::read(&format!("volumes=ext2/ext3\nxfs=yes\nxfsprogs=available\nfree=14000000\n{fact}"));
            XfsFile(10 << 30).obstacle(&facts, is_member).is_some()
        };
        assert_eq!(["xfs=", "xfsprogs=", "free=13000000"].map(|fact| is_refused(fact, false)), [true; 3]);
        assert!(!is_refused("", false) && is_refused("", true));
        assert!(!is_refused("volumes=xfs\nfree=1", true));
    }
}

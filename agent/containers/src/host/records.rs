//! The check of the node's own records: what the daemon could not read at its start, and now lacks.

use std::path::{Path, PathBuf};

use skep_engine::images::CATALOG;
use skep_io::file::damaged_path;
use skep_proto::model::doctor::Check;

use crate::{NodeEngine, networks};

/// Losses that the check names. The next ones appear when these are dealt with.
const NAMED: usize = 3;

/// Something that the node lacks. It is reported as long as its path exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Loss {
    Images(PathBuf),
    Networks(PathBuf),
    Container(PathBuf),
    Volume(PathBuf),
}

impl NodeEngine {
    /// Blocks.
    pub(super) fn losses(&self) -> Vec<Loss> {
        let root = &self.inner.facts.root;
        let mut losses = vec![
            Loss::Images(damaged_path(&root.join(CATALOG))),
            Loss::Networks(damaged_path(&root.join(networks::RECORD))),
        ];
        losses.extend(self.runner.volumes.unreadable().into_iter().map(Loss::Volume));
        losses.extend(self.runner.containers.unreadable().into_iter().map(Loss::Container));
        losses.retain(|loss| loss.path().exists());
        losses
    }
}

impl Loss {
    pub fn path(&self) -> &Path {
        match self {
            Self::Images(path) | Self::Networks(path) | Self::Container(path) | Self::Volume(path) => path,
        }
    }

    fn subject(&self) -> String {
        let name = self.path().file_name().unwrap_or_default().to_string_lossy();
        match self {
            Self::Images(_) => "the images".to_owned(),
            Self::Networks(_) => "the local networks".to_owned(),
            Self::Container(_) => format!("the container {name:.12}"),
            Self::Volume(_) => format!("the volume {name}"),
        }
    }

    fn advice(&self) -> String {
        let path = self.path().display();
        match self {
            Self::Images(_) => format!("pull, load or build the images again, then run `rm {path}` on the node"),
            Self::Networks(_) => format!("create the networks again, then run `rm {path}` on the node"),
            Self::Container(_) => {
                format!(
                    "create the container again, save what you need of {path}/upper, then run `rm -r {path}` on the node"
                )
            }
            Self::Volume(_) => format!(
                "move {path}/_data to another place, run `rm -r {path}` on the node, then create the volume again and \
                 copy the data into it"
            ),
        }
    }
}

pub fn judge_losses(losses: &[Loss]) -> Option<Check> {
    if losses.is_empty() {
        return None;
    }
    let subjects: Vec<String> = losses.iter().take(NAMED).map(Loss::subject).collect();
    let advice: Vec<String> = losses.iter().take(NAMED).map(Loss::advice).collect();
    let mut seen = format!("the daemon has started without the damaged records of {}", subjects.join(", "));
    if losses.len() > NAMED {
        seen += &format!(" and {} more", losses.len() - NAMED);
    }
    Some(Check::failed("records", seen, advice.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_losses_are_named_with_the_commands_that_end_them() {
        assert_eq!(judge_losses(&[]), None);
        let losses = [
            Loss::Images("/r/content/images.redb.damaged".into()),
            Loss::Volume("/r/volumes/db".into()),
            Loss::Container("/r/containers/0123456789abcdef".into()),
            Loss::Container("/r/containers/f".into()),
        ];
        let check = judge_losses(&losses).unwrap();
        assert!(
            check.seen.ends_with("of the images, the volume db, the container 0123456789ab and 1 more"),
            "{check:?}"
        );
        assert!(check.advice.contains("`rm /r/content/images.redb.damaged`"), "{check:?}");
        assert!(check.advice.contains("`rm -r /r/containers/0123456789abcdef`"), "{check:?}");
    }
}

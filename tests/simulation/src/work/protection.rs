//! `skep stack protect`, `backup` and `restore`.

use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;
use serde_json::json;
use skep_proto::labels::BACKUP_LABEL;
use skep_proto::model::backup::BackupList;
use skep_proto::model::stack::points::{Restore, Work};
use skep_proto::model::transfer::MoveRequest;
use skep_stack::{StackError, protection};
use tokio::time::sleep;

use super::{Client, specs, stacks};
use crate::machine::containers::Program;

pub const PROTECTED: &str = "shop";

impl Client {
    /// Even a yearly backup is tried again every few minutes after a failure.
    pub(super) async fn end_stack_schedule(&self) -> Result<(), StackError> {
        let Some(mut policy) = self.control.state().policy(PROTECTED)? else { return Ok(()) };
        policy.settings.insert(BACKUP_LABEL.into(), "never".into());
        protection::set_policy(self.control.protect()?.points(), Some(PROTECTED), policy).await
    }

    pub(super) async fn protect_stack(&mut self) -> Result<(), StackError> {
        self.add_target().await?;
        if self.stacks().revisions(PROTECTED).await?.is_empty() {
            let image = specs::image(Program::GOOD[0], &mut self.rng);
            let service = |volume: &str| json!({"image": image, "restart": "always", "volumes": [volume]});
            let worker = json!({"image": image, "restart": "always", "depends_on": ["db"]});
            let file = json!({
                "services": {"db": service("rows:/data"), "web": service("./uploads:/data"), "worker": worker},
                "volumes": {"rows": null},
                "x-protect": {"standbys": self.rng.random_range(0..2), "backup": "@yearly", "keep": "last=1"},
            });
            self.announce(&file["x-protect"]);
            self.stacks().apply(stacks::request(PROTECTED, "/home/shop", file.to_string(), None)).await?;
        }
        for _ in 0..4 {
            sleep(Duration::from_millis(self.rng.random_range(0..15_000))).await;
            let BackupList { target, backups, .. } =
                protection::list(self.control.protect()?.points(), PROTECTED, "").await?;
            if self.ledger.lock().is_recovering {
                break;
            }
            if self.control.state().points(PROTECTED)?.running().is_some() {
                continue;
            }
            let work = match (backups.choose(&mut self.rng), self.rng.random_range(0..3)) {
                (Some(point), 0) => Work::Restore(Restore { target, point: point.id.clone(), ..Restore::default() }),
                (_, choice) => {
                    // Without a standby the volumes may part, and a point then has several nodes.
                    if choice == 1 && self.control.state().volumes().iter().any(|record| record.name() == "shop_rows") {
                        let node = self.any_node().await?.id.to_string();
                        self.control.move_volume("shop_rows", MoveRequest { node, ..MoveRequest::default() }).await?;
                    }
                    Work::Backup { target, is_scheduled: true }
                }
            };
            crate::trace::note(format_args!("{}: {work:?}", self.label));
            protection::begin(self.control.protect()?.points(), PROTECTED, work).await?;
        }
        Ok(())
    }
}

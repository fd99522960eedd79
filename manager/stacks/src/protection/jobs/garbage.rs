//! Removes recovery points: first the point, then its parts. Only what is recorded as garbage is removed, so a target
//! that leaves something out of a listing causes no loss.

use std::collections::{BTreeMap, BTreeSet};

use skep_core::volumes::protection::points::forget_backup;
use skep_proto::model::backup::RepositoryAccess;
use skep_proto::model::repository::{Backup, Catalog, Removal};
use skep_proto::model::stack::points::{Garbage, Points, REPOSITORY, Summary};

use super::Run;
use crate::StackError;
use crate::protection::failed;

/// Backups in the record. Further points expire again at the next run.
const MAX_BACKUPS: usize = 2000;

pub fn add(points: &mut Points, garbage: Garbage) {
    let has_room = points.garbage.iter().map(|known| known.parts.len() + 1).sum::<usize>() < MAX_BACKUPS;
    if has_room && !points.garbage.contains(&garbage) && (garbage.point.is_some() || !garbage.parts.is_empty()) {
        points.garbage.push(garbage);
    }
}

pub fn add_point(points: &mut Points, target: &str, point: &Backup) {
    add(
        points,
        Garbage {
            target: target.to_owned(),
            point: Some(point.id.clone()),
            parts: Summary::of(point).unwrap_or_default().parts,
        },
    );
}

impl Run {
    pub async fn remove(&self, target: &str, id: &str) -> Result<(), StackError> {
        let _shared = self.keeper.shared.lock().await;
        let work = self.work()?;
        let all = work.repositories().list(&work.access(target, REPOSITORY)?, id).await.map_err(failed)?.backups;
        // The parts of a damaged one are not known.
        let point = all
            .into_iter()
            .find(|point| point.id == id)
            .unwrap_or_else(|| Backup { id: id.to_owned(), ..Backup::default() });
        self.update(|points| {
            add_point(points, target, &point);
            points.history.last.take_if(|last| last.id == id);
        })
        .await?;
        self.collect(&BTreeMap::new()).await
    }

    /// `latest` has the parts of the newest point. The caller holds the lock of the shared repositories.
    pub async fn collect(&self, latest: &BTreeMap<String, String>) -> Result<(), StackError> {
        let state = self.control.current_state().await?;
        let work = self.work()?;
        let Points { garbage, history, .. } = state.points(&self.stack)?;
        let last = history.last.unwrap_or_default().id;
        for one in garbage {
            // A target that was removed from the cluster keeps what it has.
            if let Ok(access) = work.access(&one.target, REPOSITORY) {
                if let Some(id) = one.point.clone() {
                    self.remove_backup(&access, Removal { id, latest: last.clone() }).await?;
                }
                // A point may have been written although its job did not learn that.
                let points = work.repositories().list(&access, &last).await.map_err(failed)?.backups;
                let needed: BTreeSet<_> =
                    points.iter().filter_map(Summary::of).flat_map(|summary| summary.parts.into_values()).collect();
                for (repository, id) in one.parts.clone().into_iter().filter(|(_, id)| !needed.contains(id)) {
                    let removal = Removal { id, latest: latest.get(&repository).cloned().unwrap_or_default() };
                    self.remove_backup(&work.access(&one.target, &repository)?, removal).await?;
                }
            }
            self.update(|points| points.garbage.retain(|other| *other != one)).await?;
        }
        Ok(())
    }

    /// It may be gone already.
    async fn remove_backup(&self, access: &RepositoryAccess, removal: Removal) -> Result<(), StackError> {
        let work = self.work()?;
        let id = removal.id.clone();
        let Catalog { backups, damaged } = work.repositories().list(access, &id).await.map_err(failed)?;
        if backups.iter().any(|backup| backup.id == id) || damaged.iter().any(|backup| backup.id == id) {
            work.repositories().remove(access, removal).await.map_err(failed)?;
        }
        Ok(work.commit(&|state, _| Ok(forget_backup(state, &id))).await?)
    }
}

//! A recovery point in the target has all its parts, and there was a moment in which all of them were frozen.

use anyhow::{bail, ensure};
use skep_proto::model::stack::points::{Points, REPOSITORY, Stage, Summary};

use super::Invariant;
use crate::machine::bucket::{self, Data};
use crate::observed::Observed;
use crate::situation::Situation;
use crate::trace;
use crate::work::protection::PROTECTED;
use crate::world::World;

#[derive(Default)]
pub struct WholePoints {
    points: usize,
}

impl Invariant for WholePoints {
    fn name(&self) -> &'static str {
        "a recovery point is whole and of one moment"
    }

    fn on_state(&mut self, _: &World, _: &Observed, state: &Observed) -> anyhow::Result<()> {
        let points =
            state.documents().named(&Points::path(PROTECTED)).map(|stored| stored.read::<Points>()).transpose()?;
        if points.and_then(|points| points.job).is_some_and(|job| job.stage == Stage::Starting) {
            trace::reach(Situation::PointRestored);
        }
        Ok(())
    }

    fn on_tick(&mut self, _: &World) -> anyhow::Result<()> {
        let points = bucket::all(REPOSITORY);
        match points.len().cmp(&std::mem::replace(&mut self.points, points.len())) {
            std::cmp::Ordering::Less => trace::reach(Situation::PointRemoved),
            std::cmp::Ordering::Greater => trace::reach(Situation::PointSaved),
            std::cmp::Ordering::Equal => {}
        }
        for point in points.into_iter().map(|one| one.backup) {
            let mut freezes = Vec::new();
            for (repository, id) in Summary::of(&point).unwrap_or_default().parts {
                let part = bucket::all(&repository).into_iter().find(|one| one.backup.id == id);
                let Some(Data::Volume { frozen, .. }) = part.map(|one| one.data) else {
                    bail!("{} lacks {id}", point.id)
                };
                freezes.push(frozen);
            }
            ensure!(
                freezes.iter().all(|one| freezes.iter().all(|other| one.start() <= other.end())),
                "{} has parts of {freezes:?}",
                point.id
            );
            if freezes.iter().any(|one| one.start() < one.end()) {
                trace::reach(Situation::PointOfSeveralNodes);
            }
        }
        Ok(())
    }
}

//! A slot with a live task, and how far its update has come.

use skep_proto::model::Service;

use super::irreplaceable::is_standby;
use super::slot::{Occupied, Slot};
use super::{Input, disruption, must_move};
use crate::placement::columns::Cache;
use crate::placement::succession::Succession;
use crate::store::TaskRow;

/// A slot with a live task.
pub(super) struct OccupiedSlot<'a> {
    /// 0 for a global service.
    pub number: u32,
    pub occupant: Occupied,
    pub slot: Slot<'a>,
    pub room: Room,
}

/// Whether the newest task of a slot has a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Room {
    /// It has one, or may still get one.
    Found,
    /// It fits only in the place of the older task with this handle.
    Of(u32),
    Lacking,
}

impl<'a> OccupiedSlot<'a> {
    pub(super) fn new(input: &Input<'_>, number: u32, occupant: Occupied, slot: Slot<'a>, cache: &mut Cache) -> Self {
        let mut occupied = Self { number, occupant, slot, room: Room::Found };
        if let Some(next) = occupied.newest().filter(|next| disruption::waits_for_room(input.state, next)) {
            occupied.room = occupied.room_for(input, next, cache);
        }
        occupied
    }

    fn room_for(&self, input: &Input<'_>, next: &TaskRow, cache: &mut Cache) -> Room {
        // An order that skep has chosen gives way where there is no spare room.
        let is_order_free = input.service.spec.update.as_ref().is_some_and(|update| update.is_of_apply());
        let may_stop_first = !input.waits && (is_order_free || is_standby(input, self.occupant.newest, next));
        let mut older = self.tasks().filter(|(handle, _)| self.occupant.older.contains(handle));
        let needed = older.find(|&(earlier_handle, earlier)| {
            earlier.spec_version != next.spec_version
                && Succession { next, earlier, earlier_handle, may_stop_first }.needs_room(input.state, cache)
        });
        needed.map_or(Room::Lacking, |(handle, _)| Room::Of(handle))
    }

    /// Whether its update is under way, and counts against the service's budget.
    pub(super) fn uses_budget(&self, service: &Service) -> bool {
        self.is_updating(service) && self.room == Room::Found
    }

    pub(super) fn tasks(&self) -> impl Iterator<Item = (u32, &'a TaskRow)> + '_ {
        self.slot.tasks()
    }

    pub(super) fn newest(&self) -> Option<&'a TaskRow> {
        self.tasks().find(|(handle, _)| *handle == self.occupant.newest).map(|(_, row)| row)
    }

    pub(super) fn is_outdated(&self, service: &Service) -> bool {
        self.occupant.spec_version != service.spec_version
    }

    /// Whether the new task does not run yet, or an older one is not being stopped yet.
    pub(super) fn is_updating(&self, service: &Service) -> bool {
        !self.is_outdated(service) && (!self.occupant.is_running || !self.occupant.older.is_empty())
    }

    /// The new task, if it waits for the stop of an old one that could keep running.
    pub(super) fn waiting_successor(&self, input: &Input<'_>) -> Option<&'a TaskRow> {
        let next = self.newest().filter(|next| is_standby(input, self.occupant.newest, next))?;
        let stays = |row: &TaskRow| {
            row.is_running() && row.spec_version != next.spec_version && must_move(input.state, row).is_none()
        };
        (!self.is_outdated(input.service) && self.tasks().any(|(_, row)| stays(row))).then_some(next)
    }
}

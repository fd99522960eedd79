use std::sync::Arc;

use skep_core::world::World;
use skep_proto::model::NodeId;

use super::*;
use crate::raft::machine::Machine;

/// A store with all entries of the world's log, the later ones too.
pub(crate) fn publish(world: &mut World) -> Arc<Store> {
    let (mut replica, store) = Replica::new();
    world.follow(move |index, entry| {
        replica.apply(index, entry).unwrap();
        replica.publish();
    });
    store
}

#[tokio::test]
async fn a_watch_reports_changes_after_its_view() {
    let mut world = World::new().nodes(1);
    let store = publish(&mut world);
    let (view, mut watch) = store.view_and_watch();
    world.add_node("a", |_| {});
    world.add_node("b", |_| {});
    let (seen, Changes::Some(past)) = watch.next().await.unwrap() else { panic!("the past is known") };
    assert_eq!((view.nodes().len(), seen.nodes().len()), (1, 3), "the held view did not change");
    assert_eq!(past.iter().map(|t| t.objects.len()).sum::<usize>(), 2);
}

#[tokio::test]
async fn a_change_is_kept_until_every_watch_has_read_it_or_ended() {
    let mut world = World::new().nodes(1);
    let store = publish(&mut world);
    let [mut quick, mut slow, idle] = [(); 3].map(|()| store.view_and_watch().1);
    world.add_node("a", |_| {});
    let (_, Changes::Some(past)) = quick.next().await.unwrap() else { panic!("the past is known") };
    let change = std::sync::Arc::downgrade(&past[0]);
    assert_eq!(slow.next().await.unwrap().1, Changes::Some(past));
    assert_eq!(change.strong_count(), 1);
    drop(idle);
    assert_eq!(change.strong_count(), 0);
}

#[test]
fn an_entry_of_another_format_stops_the_node() {
    let (mut replica, _) = Replica::new();
    let good = Entry { at_ms: 1, proposer: NodeId(0), groups: Vec::new() }.encode();
    assert!(replica.apply(1, &good).is_ok());
    for bad in [&b""[..], &[FORMAT + 1, 0, 0, 0], &[FORMAT], &[FORMAT, 1, 0, 1, 0, 1, 200]] {
        assert!(replica.apply(2, bad).is_err(), "{bad:?}");
    }
}

use super::*;

fn at(start: u64, end: u64, step: Step) -> Operation {
    Operation { step, by: "c".into(), start, end: Some(end) }
}

fn lost(start: u64, step: Step) -> Operation {
    Operation { step, by: "c".into(), start, end: None }
}

fn create(value: u64) -> Step {
    Step::Create { value, id: Some("a".into()) }
}

fn seen(version: u64, value: u64) -> Step {
    Step::Seen { id: "a".into(), version, value }
}

fn update(version: u64, value: u64) -> Step {
    Step::Update { id: "a".into(), version, value }
}

fn stale(version: u64) -> Step {
    Step::UpdateStale { id: "a".into(), version }
}

fn delete() -> Step {
    Step::Delete { id: "a".into() }
}

fn holds(history: &[Operation]) -> bool {
    check(history, None, Versions::Exact) == Verdict::Linearizable
}

#[test]
fn a_sequential_history_is_linearizable() {
    let history = [
        at(0, 1, create(1)),
        at(2, 3, seen(7, 1)),
        at(4, 5, update(7, 2)),
        at(6, 7, stale(7)),
        at(8, 9, seen(9, 2)),
        at(10, 11, delete()),
        at(12, 13, Step::SeenAbsent),
        at(14, 15, Step::NoSuchId { id: "a".into() }),
        at(16, 17, Step::Create { value: 3, id: Some("b".into()) }),
    ];
    assert!(holds(&history));
}

#[test]
fn a_stale_read_after_an_acknowledged_write_is_detected() {
    assert!(!holds(&[at(0, 1, create(1)), at(2, 3, seen(7, 1)), at(4, 5, update(7, 2)), at(6, 7, seen(7, 1))]));
    assert!(!holds(&[at(0, 1, create(1)), at(2, 3, Step::SeenAbsent)]));
    // During the write, both values are valid.
    let beside = [at(0, 1, create(1)), at(2, 3, seen(7, 1)), at(4, 9, update(7, 2)), at(5, 6, seen(7, 1))];
    assert!(holds(&beside));
}

#[test]
fn a_read_of_an_older_value_after_a_newer_one_is_detected() {
    let history = [
        at(0, 1, create(1)),
        at(2, 3, seen(7, 1)),
        at(4, 20, update(7, 2)),
        at(5, 6, seen(9, 2)),
        at(7, 8, seen(7, 1)),
    ];
    assert!(!holds(&history));
}

#[test]
fn only_one_of_two_updates_with_the_same_version_succeeds() {
    let begin = [at(0, 1, create(1)), at(2, 3, seen(7, 1))];
    let both = [begin.clone().to_vec(), vec![at(4, 8, update(7, 2)), at(5, 9, update(7, 3))]].concat();
    assert!(!holds(&both));
    assert_eq!(
        check(&both, None, Versions::MayGrow),
        Verdict::Broken(vec![at(5, 9, update(7, 3))]),
        "also where the cluster increases versions"
    );
    let one = [begin.to_vec(), vec![at(4, 8, update(7, 2)), at(5, 9, stale(7))]].concat();
    assert!(holds(&one));
}

#[test]
fn a_write_without_an_answer_takes_effect_once_or_never() {
    let begin = vec![at(0, 1, create(1)), at(2, 3, seen(7, 1)), lost(4, update(7, 2))];
    let with = |more: &[Operation]| holds(&[begin.clone(), more.to_vec()].concat());
    assert!(with(&[at(50, 51, seen(7, 1))]));
    assert!(with(&[at(50, 51, seen(7, 1)), at(60, 61, seen(9, 2))]));
    assert!(!with(&[at(50, 51, seen(9, 2)), at(60, 61, seen(7, 1))]));
    // After another change, the version that the lost update names is outdated forever.
    assert!(!with(&[at(50, 51, update(7, 3)), at(60, 61, seen(9, 3)), at(70, 71, seen(11, 2))]));
}

#[test]
fn an_object_is_created_only_once() {
    assert!(!holds(&[at(0, 5, create(1)), at(1, 6, Step::Create { value: 1, id: Some("b".into()) })]));
    assert!(holds(&[at(0, 5, create(1)), at(1, 6, Step::CreateRefused)]));
    assert!(!holds(&[at(0, 1, Step::CreateRefused)]), "the object did not exist");
    assert!(holds(&[lost(0, Step::Create { value: 1, id: None }), at(1, 6, Step::CreateRefused)]));
}

#[test]
fn a_deleted_object_does_not_come_back() {
    let history = [at(0, 1, create(1)), at(2, 3, delete()), at(4, 5, seen(7, 1))];
    assert!(!holds(&history));
    let unknown = [at(0, 1, create(1)), lost(2, delete()), at(4, 5, Step::SeenAbsent), at(6, 7, seen(7, 1))];
    assert!(!holds(&unknown));
}

#[test]
fn versions_may_increase_by_the_cluster_but_never_decrease() {
    let history = |last| [at(0, 1, create(1)), at(2, 3, seen(7, 1)), at(4, 5, seen(9, 1)), at(6, 7, seen(last, 1))];
    assert_eq!(check(&history(9), None, Versions::MayGrow), Verdict::Linearizable);
    assert!(matches!(check(&history(8), None, Versions::MayGrow), Verdict::Broken(_)));
    assert!(matches!(check(&history(9), None, Versions::Exact), Verdict::Broken(_)));
}

#[test]
fn an_update_conflicts_only_with_changes_by_clients() {
    let history = |named| {
        [
            at(0, 1, create(1)),
            at(2, 3, seen(7, 1)),
            at(4, 5, seen(9, 1)),
            at(6, 7, update(named, 2)),
            at(8, 9, update(7, 3)),
        ]
    };
    assert_eq!(check(&history(7)[..4], None, Versions::MayGrow), Verdict::Linearizable);
    assert!(
        matches!(check(&history(7), None, Versions::MayGrow), Verdict::Broken(_)),
        "a client has changed the object since"
    );
}

#[test]
fn a_history_may_start_with_an_existing_object() {
    let before = Some(("a".to_owned(), 7, 1));
    assert_eq!(check(&[at(0, 1, update(7, 2))], before.clone(), Versions::Exact), Verdict::Linearizable);
    assert!(matches!(check(&[at(0, 1, Step::SeenAbsent)], before, Versions::Exact), Verdict::Broken(_)));
}

/// Overlapping requests to a register on one thread, some without an answer, are always linearizable. A forged answer
/// among them is detected.
#[test]
fn long_histories_of_a_real_register_are_linearizable_and_a_forged_answer_is_detected() {
    let mut random = crate::chaos::Random::new(5);
    for round in 0..20 {
        let mut history = Vec::new();
        let mut object = None::<(String, u64, u64)>;
        let mut version = 0;
        let mut made = 0;
        for tick in 0..300_u64 {
            // The operation takes effect at 100 × tick; the request starts and ends around that.
            let start = 100 * tick + 500 - random.below(400);
            let end = 100 * tick + 501 + random.below(400);
            version += 1;
            let step = match (random.below(10), object.clone()) {
                (0..4, Some((id, version, value))) => Step::Seen { id, version, value },
                (0..4, None) => Step::SeenAbsent,
                (4..8, Some((id, old, _))) => {
                    object = Some((id.clone(), version, tick));
                    Step::Update { id, version: old, value: tick }
                }
                (8, Some((id, ..))) => {
                    object = None;
                    Step::Delete { id }
                }
                (_, Some(_)) => Step::CreateRefused,
                (_, None) => {
                    made += 1;
                    let id = format!("id{made}");
                    object = Some((id.clone(), version, tick));
                    Step::Create { value: tick, id: Some(id) }
                }
            };
            let is_lost = random.below(30) == 0 && !matches!(step, Step::Create { .. });
            history.push(Operation { step, by: "c".into(), start, end: (!is_lost).then_some(end) });
        }
        // Here, clients know versions without reading them, which only `MayGrow` allows.
        assert_eq!(check(&history, None, Versions::MayGrow), Verdict::Linearizable, "round {round}");
        let Some(Operation { step: Step::Seen { value, .. }, .. }) =
            history.iter_mut().rev().find(|o| matches!(o.step, Step::Seen { .. }) && o.end.is_some())
        else {
            panic!("a history without reads");
        };
        *value = 1_000_000;
        assert!(matches!(check(&history, None, Versions::MayGrow), Verdict::Broken(_)), "round {round}");
    }
}

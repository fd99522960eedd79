use async_trait::async_trait;
use parking_lot::Mutex;
use serde_json::json;
use skep_proto::digest::Digest;
use skep_proto::model::NodeId;
use skep_proto::model::sent_files::{Content, Entry, Listing, Sample, SentPart, Tracking, VolumeAnswer};
use skep_proto::model::stack::wanted::checkout::{Checkout, ClientPath, PathKind};

use super::*;
use crate::testing::{Cluster, STACK};

/// A cluster with one volume, and a client.
struct World {
    known: Known,
    images: BTreeMap<String, Listing>,
    volume: Result<VolumeAnswer, String>,
    set_data: Mutex<Option<bool>>,
    /// The texts of the files in each path that the client has.
    client: BTreeMap<&'static str, Vec<&'static str>>,
    node: Option<NodeId>,
    /// The client's answer to [`Need::History`].
    history: bool,
    /// What the client was asked for in the last apply.
    asked: Vec<(String, Need)>,
}

#[async_trait]
impl Nodes for World {
    async fn ask(&self, tree: &Tree, ask: &Ask) -> Vec<Result<VolumeAnswer, String>> {
        if let Ask::SetData(is_data) = ask {
            *self.set_data.lock() = Some(*is_data);
        }
        tree.places.iter().filter(|place| place.location == "content/data").map(|_| self.volume.clone()).collect()
    }

    async fn fetch(&self, image: &str) -> bool {
        self.images.contains_key(image)
    }

    async fn listing(&self, image: &str) -> Option<Listing> {
        self.images.get(image).cloned()
    }

    async fn replicate(&self, _: &str) -> Result<(), String> {
        Ok(())
    }
}

fn listing(texts: &[&str]) -> Listing {
    let entry = |content| Entry { content, mode: 0o644, uid: 0, gid: 0, mtime: 0, tracking: Tracking::Untracked };
    let file = |(name, text): (usize, &&str)| {
        let content = Content::File { size: text.len() as u64, digest: Digest::of(text.as_bytes()) };
        let tracking = match *text {
            "key" => Tracking::Ignored,
            "tracked" => Tracking::Tracked,
            _ => Tracking::Untracked,
        };
        (name.to_string().into_bytes(), Entry { tracking, ..entry(content) })
    };
    Listing(texts.iter().enumerate().map(file).chain([(Vec::new(), entry(Content::Directory))]).collect())
}

impl World {
    async fn applied() -> Self {
        let client = [("./app", vec!["code"]), ("./app/data", vec!["a", "b"]), ("./conf", vec!["on"])].into();
        let known = Known::default();
        let images = BTreeMap::new();
        let volume = Ok(VolumeAnswer::default());
        let mut world = Self {
            known,
            images,
            volume,
            set_data: Mutex::default(),
            client,
            node: None,
            history: false,
            asked: vec![],
        };
        assert_eq!(world.apply(|_| {}).await.1, ["app", "db", "web"]);
        world
    }

    fn request(&self) -> Request {
        let services = [
            ("app", "./app", json!({"Type": "volume", "Source": "vol", "VolumeOptions": {"Subpath": "content"}})),
            (
                "db",
                "./app/data",
                json!({"Type": "volume", "Source": "vol", "VolumeOptions": {"Subpath": "content/data"}}),
            ),
            ("media", "./app/media", json!({"Type": "bind", "Source": "/p/app/media"})),
            ("web", "./conf", json!({"Type": "volume", "ReadOnly": true})),
        ];
        let mut request = Request::default();
        let mut checkout = Checkout { node: self.node, ..Checkout::default() };
        for (name, path, mut mount) in services {
            mount["Target"] = json!("/m");
            let task = json!({"ContainerSpec": {"Image": "x", "Mounts": [mount]}});
            let spec =
                json!({"Name": name, "TaskTemplate": task, "Storage": {"Relative": [{"Target": "/m", "Path": path}]}});
            request.wanted.services.insert(name.into(), skep_docker_json::requests::read_service_spec(spec).unwrap());
            let kind =
                if self.client.contains_key(path) || name == "media" { PathKind::Directory } else { PathKind::Missing };
            checkout.paths.insert(
                path.into(),
                ClientPath { absolute: format!("/p{}", &path[1..]), kind, ..ClientPath::default() },
            );
        }
        request.wanted.name = "shop".into();
        request.wanted.checkout = Some(checkout);
        request
    }

    /// Plays the client. Returns the last result, and the services that have changed.
    async fn apply(&mut self, change: impl FnOnce(&mut Request)) -> (Attached, Vec<String>) {
        let mut given = self.request();
        change(&mut given);
        self.asked.clear();
        let (attached, request) = loop {
            let mut request = given.clone();
            let mounts = layout::mounts(&given.wanted);
            let attached = attach_with(self, &mut request, &mounts, &self.known, 7).await.unwrap();
            let needs = attached.question().map_or_else(|| attached.needs.clone(), |answer| answer.needs);
            if needs.is_empty() || (attached.question().is_none() && !attached.refusals.is_empty()) {
                break (attached, request);
            }
            assert!(request.dry_run);
            for (path, need) in needs {
                let listing = listing(&self.client[&*path]);
                let offer = given.offers.paths.entry(path.clone()).or_default();
                match &need {
                    Need::Id { .. } => offer.id = listing.id().to_string(),
                    Need::Tracked { base: None } => offer.listing = Some(listing),
                    Need::Tracked { base: Some((image, outline)) } => {
                        offer.patch = Some((image.clone(), outline.patch(&listing)))
                    }
                    Need::History { .. } => offer.were_tracked = Some(self.history),
                    Need::Upload { .. } => {
                        offer.image = format!("{}@{}", repository("shop"), Digest::of(&listing.encode()));
                        self.images.insert(offer.image.clone(), listing);
                    }
                }
                self.asked.push((path, need));
            }
        };
        let mut changed = Vec::new();
        if request.dry_run {
            return (attached, changed);
        }
        for (service, spec) in &request.wanted.services {
            for (target, files) in in_spec(spec) {
                self.known.earlier.splice(..0, files.parts.clone());
                let mount = super::known::ServiceMount { service: service.clone(), target };
                if self.known.present.insert(mount, files.clone()) != Some(files) {
                    changed.push(service.clone());
                }
            }
        }
        (attached, changed)
    }

    fn files(&self, service: &str) -> &SentFiles {
        self.known.of_mount(service, "/m").unwrap()
    }

    fn uploads(&self) -> Vec<(&str, &[usize])> {
        let uploads = self.asked.iter().filter_map(|(path, need)| match need {
            Need::Upload { positions, .. } => Some((path.as_str(), &positions[..])),
            Need::Id { .. } | Need::Tracked { .. } | Need::History { .. } => None,
        });
        uploads.collect()
    }
}

fn one(path: &str) -> Sample {
    Sample { count: 1, paths: vec![path.into()] }
}

#[tokio::test]
async fn unchanged_files_cost_their_ids_and_binds_are_not_read() {
    let mut world = World::applied().await;
    assert_eq!(world.apply(|_| {}).await, (Attached::default(), vec![]));
    let id = |path: &str, nested: &[&str]| {
        (path.into(), Need::Id { nested: nested.iter().map(|at| (*at).into()).collect() })
    };
    assert_eq!(world.asked, [id("./app", &["data", "media"]), id("./app/data", &[]), id("./conf", &[])]);
}

#[tokio::test]
async fn a_changed_file_is_uploaded_alone_and_rolls_the_services_that_see_it() {
    let mut world = World::applied().await;
    world.client.insert("./app/data", vec!["a", "new"]);
    let (planned, changed) = world.apply(|request| request.dry_run = true).await;
    assert_eq!(planned.notes, ["./app/data: 1 file changed (1); 3 B to send"]);
    assert!(changed.is_empty() && world.uploads().is_empty());
    assert_eq!(world.apply(|_| {}).await, (planned, vec!["app".into(), "db".into()]));
    assert_eq!(world.uploads(), [("./app/data", &[1][..])]);

    world.client.insert("./app/data", vec!["a", "b"]);
    assert_eq!(world.apply(|_| {}).await.1, ["app", "db"]);
    assert!(world.uploads().is_empty(), "a revision has them");
}

#[tokio::test]
async fn a_fresh_clone_changes_nothing_and_lost_files_are_sent_again() {
    let mut world = World::applied().await;
    world.client.retain(|path, _| *path == "./app");
    assert_eq!(world.apply(|_| {}).await.1, [""; 0]);
    world.client.insert("./conf", vec!["on"]);
    let lost = world.files("web").parts[0].image.clone();
    world.images.remove(&lost);
    world.apply(|_| {}).await;
    assert_eq!(world.uploads(), [("./conf", &[0][..])]);
}

#[tokio::test]
async fn a_conflict_stops_the_plan_before_any_upload_and_has_two_ways_out() {
    let mut world = World::applied().await;
    world.client.extend([("./app/data", vec!["a", "new"]), ("./conf", vec!["off"])]);
    world.volume = Ok(VolumeAnswer { conflicts: one("1"), ..VolumeAnswer::default() });
    let (refused, changed) = world.apply(|_| {}).await;
    assert_eq!(refused.refusals, [Refusal { about: "db".into(), message: text::conflict("./app/data", &one("1")) }]);
    assert!(changed.is_empty() && world.uploads().is_empty());

    let (_, changed) = world.apply(|request| request.offers.keep = ["./app/data".into()].into()).await;
    assert_eq!((changed, *world.set_data.lock()), (vec!["web".into()], Some(true)));
    world.volume.as_mut().unwrap().is_data = true;
    assert_eq!(world.apply(|_| {}).await.0.notes, [text::data("./app/data")]);
    assert!(world.asked.iter().all(|(path, _)| path != "./app/data"));

    let (_, changed) = world.apply(|request| request.offers.send = ["./app/data".into()].into()).await;
    assert_eq!((changed, *world.set_data.lock()), (vec!["app".into(), "db".into()], Some(false)));
    assert_eq!(world.files("db").parts[0].overwrite, Some(7));
    world.volume = Ok(VolumeAnswer::default());
    assert_eq!(world.apply(|_| {}).await.1, [""; 0]);
}

#[tokio::test]
async fn a_folder_that_containers_changed_gets_no_untracked_files_and_a_node_that_is_down_is_named() {
    let mut world = World::applied().await;
    world.client.insert("./app/data", vec!["a", "b", "c"]);
    world.volume = Ok(VolumeAnswer { changes: 1, modified: one("0"), ..VolumeAnswer::default() });
    let (held, changed) = world.apply(|_| {}).await;
    assert_eq!((&held.refusals[0].message, changed), (&text::modified("./app/data", &one("0")), vec![]));

    world.volume = Err("its node n2 is down".into());
    assert_eq!(world.apply(|_| {}).await.0.warnings, [text::not_compared("./app/data", "its node n2 is down")]);
    assert_eq!(world.files("db").parts[0].overwrite, None);
    world.volume = Ok(VolumeAnswer { is_withheld: true, conflicts: one("2"), ..VolumeAnswer::default() });
    assert_eq!(world.apply(|_| {}).await.0.refusals.len(), 1, "the node has kept what containers wrote");
}

#[tokio::test]
async fn files_that_a_failed_release_has_replaced_are_written_again() {
    let mut world = World::applied().await;
    world.volume =
        Ok(VolumeAnswer { replaced: vec![listing(&["a", "b"]).id().to_string()], ..VolumeAnswer::default() });
    assert_eq!(world.apply(|_| {}).await.1, ["app", "db"]);
    assert!(world.uploads().is_empty());
}

#[tokio::test]
async fn a_node_binds_its_original_until_another_checkout_changes_the_content() {
    let mut world = World::applied().await;
    world.node = Some(NodeId(1));
    world.client.insert("./conf", vec!["off"]);
    assert_eq!(world.apply(|_| {}).await.1, ["web"]);
    assert_eq!((world.files("web").node, &*world.files("web").original), (Some(NodeId(1)), "/p/conf"));
    world.node = None;
    assert_eq!(world.apply(|_| {}).await.1, [""; 0]);
    world.client.insert("./conf", vec!["on"]);
    world.apply(|_| {}).await;
    assert_eq!(world.files("web").node, None);
}

#[test]
fn a_limited_token_names_neither_the_files_of_other_stacks_nor_paths_of_nodes() {
    let cluster = Cluster::new();
    let check = |files: SentFiles| {
        let mut request = cluster.request("services: {web: {image: x, volumes: [/m]}}");
        request.wanted.services.values_mut().for_each(|spec| layout::set(spec, "/m", &files));
        let limit = crate::StackLimit::of_token([STACK.to_owned()]);
        limit.check_request(&request, &cluster.state()).map_err(|error| error.to_string())
    };
    let of = |stack: &str| {
        let image = format!("{}@{}", repository(stack), Digest::of(b""));
        SentFiles { parts: vec![SentPart { image, ..SentPart::default() }], ..SentFiles::default() }
    };
    assert_eq!(check(of(STACK)), Ok(()));
    for (files, part) in [
        (of("other"), "the files of another stack"),
        (SentFiles { node: Some(NodeId(1)), original: "/srv".into(), ..of(STACK) }, "the path /srv of a node"),
        (SentFiles { import: "/srv".into(), ..of(STACK) }, "the path /srv of a node"),
    ] {
        let error = check(files).unwrap_err();
        assert!(error.contains(part), "{error}");
    }
}

#[tokio::test]
async fn a_large_tree_is_sent_as_its_changes() {
    let mut world = World::applied().await;
    world.client.insert("./conf", vec!["on"; 600]);
    world.apply(|_| {}).await;
    world.client.get_mut("./conf").unwrap()[0] = "off";
    let (attached, changed) = world.apply(|_| {}).await;
    assert_eq!((attached.notes, changed), (vec!["./conf: 1 file changed (0); 3 B to send".into()], vec!["web".into()]));
    let Some((_, Need::Upload { changes: Some(changes), .. })) = world.asked.last() else {
        panic!("{:?}", world.asked)
    };
    assert!(changes.entries.0.keys().eq([b"0"]) && changes.removed.is_empty());
}

#[tokio::test]
async fn untracked_files_leave_a_writable_folder_only_with_consent_and_can_be_kept_for_good() {
    let mut world = World::applied().await;
    world.client.insert("./app", vec!["code", "a", "b", "c"]);
    world.apply(|_| {}).await;
    world.client.extend([("./app", vec!["code", "a", "b"]), ("./conf", vec![])]);
    let (asked, changed) = world.apply(|_| {}).await;
    let loss = Loss::new(LossKind::Data, "./app", "app", text::lost("./app", &one("3"), false));
    assert_eq!((asked.losses, changed), (vec![loss], vec![]));

    let decision = |world: &World| (world.files("app").parts[0].keeps_untracked, world.files("app").parts[0].discard);
    assert_eq!(world.apply(|request| request.offers.keep_files = ["./app".into()].into()).await.1, ["app", "web"]);
    world.client.insert("./app", vec!["new", "a"]);
    let notes = world.apply(|_| {}).await.0.notes;
    assert_eq!(notes, ["./app: 1 file changed (0), 1 file kept in the cluster (2); 3 B to send"]);
    assert_eq!(decision(&world), (true, None));
    world.client.insert("./app", vec!["new"]);
    world.apply(|request| request.accepted_losses = ["./app".into()].into()).await;
    assert_eq!(decision(&world), (false, Some(7)));
}

#[tokio::test]
async fn a_commit_keeps_ignored_files_or_asks_where_it_cannot() {
    let mut world = World::applied().await;
    world.client.extend([("./app", vec!["code", "key"]), ("./conf", vec!["on", "key"])]);
    world.apply(|_| {}).await;
    world.client.extend([("./app", vec!["code"]), ("./conf", vec!["on"])]);
    let (asked, _) = world.apply(|request| request.wanted.checkout.as_mut().unwrap().is_commit = true).await;
    let loss = Loss::new(LossKind::Data, "./conf", "web", text::not_in_clone("./conf", &one("1")));
    assert_eq!((asked.losses, &*asked.notes[0]), (vec![loss], "./app: 1 file kept in the cluster (1); 0 B to send"));
}

#[tokio::test]
async fn a_file_without_recorded_tracking_is_removed_if_git_had_it() {
    // Whether it is a commit, whether a commit sent the files, the client's history; whether the file goes, and asks.
    for (is_commit, is_of_commit, history, expected) in [
        (true, true, false, (true, false)),
        (true, false, false, (false, false)),
        (false, false, true, (true, false)),
        (false, false, false, (false, true)),
    ] {
        let mut world = World::applied().await;
        world.client.insert("./app", vec!["index.php", "install.php"]);
        world.apply(|request| request.accepted_losses = ["./app".into()].into()).await;
        if is_of_commit {
            world.known.of_commits.insert(listing(&world.client["./app"]).id().to_string());
        }
        world.history = history;
        _ = world.client.insert("./app", vec!["tracked"]);
        let (answer, _) = world.apply(|request| request.wanted.checkout.as_mut().unwrap().is_commit = is_commit).await;
        let part = &world.files("app").parts[0];
        assert_eq!((part.discard.is_some() && !part.keeps_untracked, !answer.losses.is_empty()), expected);
    }
}

#[tokio::test]
async fn a_damaged_record_and_a_blocked_file_are_warnings() {
    let mut world = World::applied().await;
    world.client.insert("./app/data", vec!["a", "new"]);
    world.volume = Ok(VolumeAnswer { damaged: one("state"), blocked: one("1"), ..VolumeAnswer::default() });
    let expected = [text::damaged("./app/data"), text::blocked("./app/data", &one("1"))];
    assert_eq!(world.apply(|_| {}).await.0.warnings, expected);
}

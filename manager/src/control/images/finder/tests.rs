use async_trait::async_trait;
use skep_backend::image_transfer::Archive;
use skep_control::RemoteError;
use skep_core::world::World;

use super::*;

/// What nodes answer when they are asked for an image.
#[derive(Default)]
struct Nodes(Mutex<HashMap<NodeId, Answer>>);

#[derive(Clone, Copy, PartialEq)]
enum Answer {
    Has,
    /// Its own architecture's part of an image for several.
    HasPart,
    Pulls,
    Lacks,
}

impl Nodes {
    fn set(&self, node: NodeId, answer: Answer) {
        self.0.lock().insert(node, answer);
    }
}

#[async_trait]
impl RemoteImages for Nodes {
    async fn image(&self, node: NodeId, _: &str, _: Option<&str>) -> Result<NodeImage, RemoteError> {
        let answer = self.0.lock().get(&node).copied().unwrap_or(Answer::Lacks);
        let has = [Answer::Has, Answer::HasPart].contains(&answer);
        let index = "sha256:1".to_owned();
        let index = (answer == Answer::HasPart).then_some(index);
        Ok(NodeImage {
            manifest: has.then(|| SharedManifest { manifest: "{}".into(), index, ..Default::default() }),
            address: has.then(|| SocketAddr::from(([100, 127, 192, 1], 2378))),
            is_pulling: answer == Answer::Pulls,
        })
    }

    async fn image_blob(&self, _: NodeId, digest: &str, _: u64) -> Result<Archive, RemoteError> {
        Err(RemoteError::NotFound(digest.into()))
    }
}

/// Three nodes that need an image of a registry.
struct Need {
    finder: Finder,
    nodes: Nodes,
    state: Arc<State>,
    ids: Vec<NodeId>,
}

impl Need {
    fn new() -> Self {
        let state = World::new().nodes(3).view();
        let mut ids: Vec<NodeId> = state.nodes().values().map(|node| node.id).collect();
        ids.sort_unstable();
        Self { finder: Finder::default(), nodes: Nodes::default(), state, ids }
    }

    fn of_architectures(names: &[&str]) -> Self {
        let mut world = World::new();
        let add = |name: &&str| world.add_node(name, |node| node.description.platform.architecture = (*name).into());
        let ids = names.iter().map(add).collect();
        Self { finder: Finder::default(), nodes: Nodes::default(), state: world.view(), ids }
    }

    /// The nodes that have the image for one that needs it; `None` if it is to ask the registry.
    async fn find(&self, node: usize) -> Option<Vec<NodeId>> {
        let found = self.finder.find(&self.nodes, &self.state, "web@sha256:1", self.ids[node], true).await;
        found.map(|found| found.holders)
    }
}

#[tokio::test(start_paused = true)]
async fn one_node_pulls_an_image_and_the_others_get_it_from_there() {
    let need = Need::new();
    assert_eq!(need.find(0).await, None);
    need.nodes.set(need.ids[0], Answer::Pulls);
    let registry_answers = async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        need.nodes.set(need.ids[0], Answer::Has);
    };
    let (second, third, ()) = tokio::join!(need.find(1), need.find(2), registry_answers);
    assert_eq!((second, third), (Some(vec![need.ids[0]]), Some(vec![need.ids[0]])));
}

#[tokio::test(start_paused = true)]
async fn the_next_node_asks_the_registry_when_the_first_one_fails() {
    let need = Need::new();
    let begun = Instant::now();
    assert_eq!(need.find(0).await, None);
    // It has no credentials, so its pull ended at once.
    assert_eq!(need.find(1).await, None);
    assert!(begun.elapsed() < BEGIN + INTERVAL * 3, "{:?}", begun.elapsed());
    need.nodes.set(need.ids[1], Answer::Has);
    assert_eq!(need.find(2).await, Some(vec![need.ids[1]]));
}

#[tokio::test(start_paused = true)]
async fn no_node_waits_long_for_a_registry_that_does_not_answer_another() {
    let need = Need::new();
    let begun = Instant::now();
    assert_eq!(need.find(0).await, None);
    need.nodes.set(need.ids[0], Answer::Pulls);
    assert_eq!(tokio::join!(need.find(1), need.find(2)), (None, None));
    assert!(begun.elapsed() < PULL + INTERVAL * 3, "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_part_of_an_image_is_offered_to_nodes_of_its_architecture_alone() {
    let need = Need::of_architectures(&["x86_64", "amd64", "aarch64", "arm64"]);
    need.nodes.set(need.ids[0], Answer::HasPart);
    assert_eq!(need.find(1).await, Some(vec![need.ids[0]]));
    assert_eq!(need.find(2).await, None);
    need.nodes.set(need.ids[2], Answer::HasPart);
    assert_eq!(need.find(3).await, Some(vec![need.ids[2]]));
    assert_eq!(need.find(1).await, Some(vec![need.ids[0]]));
}

#[tokio::test(start_paused = true)]
async fn no_node_waits_for_the_pull_of_another_architecture() {
    let need = Need::of_architectures(&["x86_64", "aarch64"]);
    let begun = Instant::now();
    assert_eq!(need.find(0).await, None);
    need.nodes.set(need.ids[0], Answer::Pulls);
    assert_eq!((need.find(1).await, begun.elapsed()), (None, Duration::ZERO));
}

#[test]
fn a_node_is_offered_those_with_the_image_first_and_never_itself() {
    let ids = |numbers: &[u128]| numbers.iter().copied().map(NodeId).collect::<Vec<_>>();
    let address = |id: NodeId| (id, SocketAddr::from(([100, 127, 192, 1], u16::try_from(id.0).unwrap())));
    let found = Found {
        manifest: "{}".into(),
        index: String::new(),
        holders: ids(&[1, 2, 9]),
        ticket: "t".into(),
        // Node 9 is older and has none.
        addresses: ids(&[1, 2, 3, 4, 5]).into_iter().map(address).collect(),
    };
    let offered = found.offer(NodeId(3), ids(&[2, 3, 4]), None);
    let mut peers: Vec<u16> = offered.peers.iter().map(|peer| peer.address.port()).collect();
    assert_eq!(peers.pop(), Some(4));
    peers.sort_unstable();
    assert_eq!(peers, [1, 2]);
    assert_eq!((offered.manifest.as_str(), offered.ticket.as_str()), ("{}", "t"));
    let limited = found.offer(NodeId(3), ids(&[2, 3, 4]), Some(&[NodeId(2), NodeId(5)].into()));
    assert_eq!(limited.peers.iter().map(|peer| peer.address.port()).collect::<Vec<_>>(), [2]);
}

#[tokio::test(start_paused = true)]
async fn in_a_large_cluster_all_nodes_are_asked_only_for_an_image_without_a_digest() {
    let need = Need::of_architectures(&["amd64"; FULL_MESH + 1]);
    need.nodes.set(need.ids[1], Answer::Has);
    assert_eq!(need.find(0).await, None);
    let built = need.finder.find(&need.nodes, &need.state, "web", need.ids[0], true).await;
    assert_eq!(built.map(|found| found.holders), Some(vec![need.ids[1]]));
}

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use tokio_util::sync::CancellationToken;

use super::super::fixture::{Sample, upload, world};
use super::*;

/// Another node, whose connection breaks after some bytes.
struct Peer {
    images: Images,
    /// Bytes of each answer.
    limit: usize,
    requests: AtomicUsize,
    nodes: Vec<Arc<dyn PeerNode>>,
}

impl Peer {
    fn new(images: &Images, limit: usize, nodes: Vec<Arc<dyn PeerNode>>) -> Self {
        Self { images: images.clone(), limit, requests: AtomicUsize::new(0), nodes }
    }
}

const TICKET: &str = "ticket";

/// What a direct connection to a node does.
enum Conduct {
    /// It sends nothing until the token is cancelled.
    StartsAt(CancellationToken),
    /// It breaks after so many parts, and cancels the token.
    EndsAfter(usize, CancellationToken),
    /// The node's disk has damaged the content.
    Damaged,
}

struct Direct {
    images: Images,
    conduct: Conduct,
    sent: AtomicUsize,
}

impl Direct {
    fn new(images: &Images, conduct: Conduct) -> Arc<Self> {
        Arc::new(Self { images: images.clone(), conduct, sent: AtomicUsize::new(0) })
    }
}

#[async_trait]
impl PeerNode for Direct {
    fn name(&self) -> String {
        "another node".into()
    }

    async fn parts(&self, digest: &Digest, count: usize) -> Result<PartSet, ImageError> {
        let parts = self.images.shared_parts(TICKET, digest)?;
        Ok(PartSet::from_bits(count, parts.bits()))
    }

    async fn part(&self, digest: &Digest, part: usize) -> Result<Bytes, ImageError> {
        let sent = self.sent.fetch_add(1, Ordering::SeqCst);
        match &self.conduct {
            Conduct::StartsAt(start) => start.cancelled().await,
            Conduct::EndsAfter(most, broken) if sent >= *most => {
                broken.cancel();
                return Err(ImageError::Registry("the connection broke".into()));
            }
            Conduct::EndsAfter(..) | Conduct::Damaged => {}
        }
        let mut bytes = self.images.shared_part(TICKET, *digest, part).await?;
        // Documents are small.
        if matches!(self.conduct, Conduct::Damaged) && bytes.len() > 10_000 {
            bytes[0] ^= 1;
        }
        Ok(bytes.into())
    }
}

#[async_trait]
impl ImagePeers for Peer {
    async fn find(&self, reference: &str) -> Result<Option<PeerImage>, ImageError> {
        match self.images.share(reference, Some(TICKET)).await {
            Err(ImageError::NotFound(_)) => Ok(None),
            found => found
                .map(|found| Some(PeerImage { ticket: TICKET.into(), nodes: self.nodes.clone(), ..found.documents })),
        }
    }

    fn open(&self, _: OfferedImage) -> Result<PeerImage, ImageError> {
        unreachable!("these tests offer nothing")
    }

    async fn blob(&self, _: &str, digest: &Digest, offset: u64) -> Result<Download, ImageError> {
        self.requests.fetch_add(1, Ordering::SeqCst);
        let parts = self.images.read_blob(&digest.to_string(), offset).await?;
        let bytes = parts.map(Result::unwrap).collect::<Vec<_>>().await.concat();
        let part = Bytes::copy_from_slice(&bytes[..bytes.len().min(self.limit)]);
        let end = std::io::Error::other("the connection broke");
        Ok(futures_util::stream::iter([Ok(part), Err(end)]).take(if bytes.len() > self.limit { 2 } else { 1 }).boxed())
    }
}

#[tokio::test(start_paused = true)]
async fn an_image_comes_from_another_node_as_it_is_there() {
    let here = world().await;
    let there = world().await;
    let sample = Sample::new("run", &[&[("etc/a", "lower")], &[("etc/a", "upper")]]);
    there.images.load(upload(sample.docker_archive(&["app:1"]))).await.unwrap();
    let pinned = Digest::of(&there.images.share("app:1", None).await.unwrap().documents.manifest);
    let peer = Peer::new(&there.images, 1 << 20, Vec::new());

    assert!(!here.images.fetch_from_peers(&peer, "other:1").await.unwrap());
    let reference = format!("app:1@{pinned}");
    assert!(here.images.fetch_from_peers(&peer, &reference).await.unwrap());
    let image = here.images.resolve(&reference, super::super::PullPolicy::Never, None).await.unwrap();
    assert_eq!(image.id, sample.id());
    assert_eq!(std::fs::read_to_string(image.layers[1].join("etc/a")).unwrap(), "upper");
    // The node that built it finds it by the same reference, also after a newer build took the name.
    let newer = Sample::new("run", &[&[("etc/a", "newer")]]);
    there.images.load(upload(newer.docker_archive(&["app:1"]))).await.unwrap();
    assert_eq!(there.images.get(&reference).unwrap().id, sample.id());
}

#[tokio::test(start_paused = true)]
async fn a_broken_transfer_continues_where_it_was() {
    let here = world().await;
    let there = world().await;
    let text = "x".repeat(5000);
    let sample = Sample::new("run", &[&[("a", &text)]]);
    there.images.load(upload(sample.docker_archive(&["app:1"]))).await.unwrap();
    // The configuration fits one answer, the layer of 7168 bytes does not.
    let peer = Peer::new(&there.images, 2000, Vec::new());
    assert!(here.images.fetch_from_peers(&peer, "app:1").await.unwrap());
    assert_eq!(here.images.get("app:1").unwrap().id, sample.id());
    assert!(peer.requests.load(Ordering::SeqCst) > 3);
}

/// An image whose only layer has seven parts.
fn large() -> Sample {
    let text: String = (0..u32::try_from(6 * PART / 8).unwrap()).map(|line| format!("{line:07}\n")).collect();
    Sample::new("run", &[&[("a", &text), ("b", "more")]])
}

#[tokio::test]
async fn a_layer_comes_from_several_nodes_of_which_one_breaks_off() {
    let here = world().await;
    let one = world().await;
    let two = world().await;
    let sample = large();
    for there in [&one, &two] {
        there.images.load(upload(sample.docker_archive(&["app:1"]))).await.unwrap();
        there.images.share("app:1", Some(TICKET)).await.unwrap();
    }
    // The faster node is asked more often: the good one waits, or it might send everything.
    let broken = CancellationToken::new();
    let nodes = [
        Direct::new(&one.images, Conduct::StartsAt(broken.clone())),
        Direct::new(&two.images, Conduct::EndsAfter(3, broken)),
    ];
    let peer = Peer::new(&one.images, 0, nodes.iter().map(|node| node.clone() as Arc<dyn PeerNode>).collect());
    assert!(here.images.fetch_from_peers(&peer, "app:1").await.unwrap());
    assert_eq!(here.images.get("app:1").unwrap().id, sample.id());
    let sent = nodes.each_ref().map(|node| node.sent.load(Ordering::SeqCst));
    assert!(sent[0] >= 5 && sent[1] > 3, "both sent some: {sent:?}");
    assert_eq!(peer.requests.load(Ordering::SeqCst), 0, "no manager forwards what nodes send");
}

#[tokio::test]
async fn damaged_content_is_fetched_again_through_a_manager() {
    let here = world().await;
    let there = world().await;
    let sample = large();
    there.images.load(upload(sample.docker_archive(&["app:1"]))).await.unwrap();
    let peer = Peer::new(&there.images, usize::MAX, vec![Direct::new(&there.images, Conduct::Damaged)]);
    assert!(here.images.fetch_from_peers(&peer, "app:1").await.unwrap());
    assert_eq!(here.images.get("app:1").unwrap().id, sample.id());
    assert_eq!(peer.requests.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn only_a_ticket_opens_an_image_and_no_other() {
    let there = world().await;
    let app = Sample::new("run", &[&[("a", "a")]]);
    let other = Sample::new("run", &[&[("b", "b")]]);
    there.images.load(upload(app.docker_archive(&["app:1"]))).await.unwrap();
    there.images.load(upload(other.docker_archive(&["other:1"]))).await.unwrap();
    there.images.share("app:1", Some(TICKET)).await.unwrap();
    let [allowed, denied] = [&app, &other].map(|sample| Digest::of(&sample.layers[0]));
    assert!(there.images.shared_parts(TICKET, &allowed).unwrap().is_all());
    assert_eq!(there.images.shared_part(TICKET, allowed, 0).await.unwrap(), app.layers[0]);
    for (ticket, digest) in [(TICKET, denied), ("another", allowed), ("", allowed)] {
        assert!(matches!(there.images.shared_parts(ticket, &digest), Err(ImageError::AccessDenied(_))));
        assert!(matches!(there.images.shared_part(ticket, digest, 0).await, Err(ImageError::AccessDenied(_))));
    }
}

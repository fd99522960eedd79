//! Trees that skep never writes, sealed with the right key.

use serde_json::{Value, json};

use super::*;
use crate::format::{Index, Node, Snapshot, Summary, TreeBuilder};
use crate::save::upload::{Uploader, upload};

fn tree(uploader: &mut Uploader<'_>, nodes: &[Value]) -> Id {
    let mut tree = TreeBuilder::new();
    nodes.iter().for_each(|node| tree.add(&serde_json::from_value::<Node>(node.clone()).unwrap()).unwrap());
    uploader.add_tree(tree).unwrap().unwrap()
}

fn node(name: &str, kind: &str, mut fields: Value) -> Value {
    let uid = rustix::process::geteuid().as_raw();
    let gid = rustix::process::getegid().as_raw();
    for (key, value) in json!({"name": name, "type": kind, "mode": 0o700, "uid": uid, "gid": gid}).as_object().unwrap()
    {
        fields.as_object_mut().unwrap().entry(key).or_insert(value.clone());
    }
    fields
}

fn folder(uploader: &mut Uploader<'_>, name: &str, nodes: &[Value]) -> Value {
    node(name, "dir", json!({"subtree": tree(uploader, nodes)}))
}

fn restore(world: &World, nodes: impl FnOnce(&mut Uploader<'_>) -> Vec<Value>) -> Result<Outcome, Error> {
    let session = world.session();
    let (root, _) = upload(&session, &Index::load(&session).unwrap(), |uploader| {
        let nodes = nodes(uploader);
        let data = folder(uploader, "_data", &nodes);
        let top = folder(uploader, "data", &[data]);
        Ok(tree(uploader, &[top]))
    })
    .unwrap();
    let snapshot = Snapshot::new(&world.request(2), None, root, Summary::default()).unwrap();
    world.restore(&session.write(Kind::Snapshot, &snapshot).unwrap().to_string())
}

#[test]
fn an_invalid_tree_is_an_error_and_writes_nothing_outside() {
    let world = World::new();
    world.save(1);
    let file = |name| node(name, "file", json!({}));
    let link = node("a", "symlink", json!({"linktarget": world.at("source")}));
    let refused = |nodes: &dyn Fn(&mut Uploader<'_>) -> Vec<Value>| {
        let result = restore(&world, nodes);
        assert!(matches!(result, Err(Error::Damaged { .. })), "{result:?}");
        assert!(!world.at("restored").exists());
        assert_eq!(fs::read_dir(world.at("source")).unwrap().count(), 0);
    };
    for name in ["", ".", "..", "../source/x", r"..\x2fsource\x2fx", r"a\x00"] {
        refused(&|_| vec![file(name)]);
    }
    refused(&|_| vec![file("a"), file(r"\x61")]);
    refused(&|_| vec![link.clone(), file("a/x")]);
    refused(&|uploader| vec![link.clone(), folder(uploader, "a", &[file("x")])]);
    refused(&|_| vec![node("a", "dir", json!({}))]);
    refused(&|_| vec![node("a", "dir", json!({"subtree": Id::of(b"missing")}))]);
    refused(&|_| vec![node("a", "file", json!({"uid": u32::MAX}))]);
    refused(&|_| vec![node("a", "file", json!({"size": u64::MAX}))]);
    refused(&|uploader| vec![node("a", "file", json!({"size": 2, "content": [uploader.add_data(b"abc").unwrap()]}))]);
    refused(&|uploader| (0..300).fold(Vec::new(), |nodes, _| vec![folder(uploader, "fifteen-letters", &nodes)]));
}

#[test]
fn a_file_is_not_linked_to_a_symbolic_link_with_its_number() {
    let world = World::new();
    let outside = world.write("outside", "intact");
    world.save(1);
    restore(&world, |uploader| {
        let content = [uploader.add_data(b"new").unwrap()];
        vec![
            node("a", "symlink", json!({"inode": 1, "links": 2, "linktarget": outside})),
            node("b", "file", json!({"inode": 1, "links": 2, "size": 3, "content": content})),
        ]
    })
    .unwrap();
    assert_eq!([outside, world.at("restored/b")].map(|path| fs::read_to_string(path).unwrap()), ["intact", "new"]);
}

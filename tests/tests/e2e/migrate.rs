//! `skep import docker`. Another daemon of skep stands for Docker: it serves the same API.

use skep_tests::{Lab, images};

#[test]
#[ignore = "needs root"]
fn images_volumes_networks_and_containers_are_taken_from_a_daemon_on_the_host() {
    let lab = Lab::up(1, 1, &["--no-cluster"]);
    images::load_busybox(&lab);
    let theirs = |words: &str| lab.docker("w1", words).unwrap();
    let ours = |words: &str| lab.docker("m1", words).unwrap();
    // The image was built separately for each node, so two different images share the name.
    ours("rmi busybox:test");
    theirs("tag busybox:test other:1");
    theirs("network create back");
    theirs("volume create --label kind=own data");
    theirs("run --rm -v data:/data busybox:test sh -c 'echo kept >/data/file; chown 7:8 /data/file'");
    let options = "--network back --network-alias db --restart always -e A=b -v data:/data -v /cache";
    theirs(&format!("run -d --name writer {options} other:1 sleep 1000"));
    theirs("create --name other --network container:writer busybox:test true");

    let import = format!("import docker --yes --socket {}", lab.socket("w1"));
    let left = lab.skep("m1", &import).unwrap_err().to_string();
    assert!(left.contains("volume data: writer writes to it: docker stop writer"), "{left}");
    assert!(left.contains("container writer: it needs the volume"), "{left}");
    theirs("stop -t 0 writer");
    let done = lab.skep("m1", &import).unwrap();
    assert!(done.contains("start them here: skep start writer"), "{done}");

    ours("start writer");
    assert_eq!(ours("exec writer sh -c 'cat /data/file; stat -c %u:%g /data/file; echo $A'"), "kept\n7:8\nb\n");
    assert!(ours("volume inspect data").contains("\"kind\": \"own\""));
    assert!(ours("inspect -f {{.HostConfig.NetworkMode}} other").starts_with("container:"));
    assert!(ours("inspect writer").contains("\"db\""));
    let again = lab.skep("m1", &import).unwrap();
    assert!(again.contains("is here already"), "{again}");
    let own = lab.skep("m1", &format!("import docker --socket {}", lab.socket("m1"))).unwrap_err();
    assert!(own.to_string().contains("served by skep itself"), "{own}");
}

//! Volumes of a node with the stock client: the options of the local driver and of mounts, labels and filters.

use skep_tests::{Lab, images};

pub fn volumes_have_dockers_options(lab: &Lab) {
    images::load_busybox(lab);
    let docker = |command: &str| lab.docker("m1", command).unwrap();
    let run = |mount: &str, script: &str| docker(&format!("run --rm --mount {mount} busybox:test sh -c '{script}'"));
    let refused = |command: &str, words: &str| {
        let text = lab.docker("m1", command).unwrap_err().to_string();
        assert!(text.contains(words), "{command}: {text}");
        text
    };

    run(
        "type=volume,src=data,dst=/data,volume-label=kind=test",
        "busybox mkdir /data/sub && echo kept > /data/sub/file",
    );
    assert_eq!(run("type=volume,src=data,dst=/sub,volume-subpath=sub", "busybox cat /sub/file"), "kept\n");
    refused("run --rm --mount type=volume,src=data,dst=/x,volume-subpath=../.. busybox:test true", "subpath");
    // The image has programs in /bin.
    assert_ne!(run("type=volume,src=copy,dst=/bin", "echo /bin/*"), "/bin/*\n");
    let bare = "type=volume,src=bare,dst=/bin,volume-nocopy";
    let listed = lab.docker("m1", &format!("run --rm --mount {bare} busybox:test sh -c true"));
    assert!(listed.is_err(), "the volume is empty, so there is no sh");

    docker("volume create -o type=tmpfs -o device=tmpfs -o o=size=64k,mode=0700 memory");
    let size =
        run("type=volume,src=memory,dst=/m", "busybox df -k /m | busybox tail -n 1 | busybox awk \"{print \\$2}\"");
    assert_eq!(size, "64\n");
    docker("volume create -o type=nosuchfs -o device=//filer/share -o o=password=secret far");
    let text = refused("run --rm -v far:/x busybox:test true", "this kernel lacks the file system");
    assert!(!text.contains("secret") && !lab.logs().contains("secret"), "{text}");
    refused("volume create -d rexray other", "plugin \"rexray\" not found: start it");

    let list = |filter: &str| docker(&format!("volume ls -q --filter {filter}"));
    assert_eq!(list("label=kind=test"), "data\n");
    assert_eq!((list("name=mem"), list("driver=rexray")), ("memory\n".into(), String::new()));
    docker("create --name user -v data:/d busybox:test true");
    assert!(list("dangling=false") == "data\n" && list("dangling=true").contains("memory"));
    refused("volume rm data", "volume is in use");
    docker("rm user");
    docker("volume rm data copy bare memory far");
}

//! Images leave a node: as archives, and to a registry.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use sha2::{Digest, Sha256};
use skep_tests::registry::{LAB_SUBNETS, PASSWORD, Registry, USER};
use skep_tests::{Lab, images};

use crate::pins;

const IMAGE: &str = "busybox:test";
const NODE: &str = "m1";

fn docker(lab: &Lab, arguments: &[&str]) -> String {
    lab.docker(NODE, arguments).unwrap_or_else(|e| panic!("docker {arguments:?}: {e:#}"))
}

fn refused(lab: &Lab, arguments: &[&str]) -> String {
    lab.docker(NODE, arguments).unwrap_err().to_string()
}

fn id_of(lab: &Lab, image: &str) -> String {
    docker(lab, &["image", "inspect", "-f", "{{.Id}}", image])
}

#[test]
#[ignore = "needs root"]
fn images_are_pushed_saved_and_found_again() {
    let registry = Registry::start();
    let mirror = "--daemon-arg=--registry-mirror=http://127.0.0.1:9";
    let lab = Lab::up(1, 0, &["--insecure-registry", LAB_SUBNETS, mirror]);
    images::load_busybox(&lab);
    let host = format!("{}:{}", lab.gateway(), registry.port());
    let dir = tempfile::tempdir().unwrap();

    a_push_shows_dockers_lines(&lab, &host);
    what_was_pushed_is_pulled_with_the_same_id(&lab, &host);
    archives_are_read_by_others(&lab, &host, dir.path());
    an_archive_is_imported_from_a_server(&lab, dir.path());
    skep_has_the_same_commands(&lab, &host, dir.path());
    a_registry_keeps_results_of_steps(&lab, &host, &dir.path().join("cache"));
    shared_layers_and_folders_are_true(&lab);
    let info = docker(&lab, &["info"]);
    assert!(info.contains("Registry Mirrors:\n  http://127.0.0.1:9/"), "{info}");
    image_events_are_reported(&lab, &host);
    docker(&lab, &["image", "prune", "-af"]);
    assert_eq!(docker(&lab, &["images", "--format", "{{.Repository}}"]), "skep/whoami\n");
}

/// An image that one node made runs on all, pinned to its digest, and no registry is asked.
#[test]
#[ignore = "needs root"]
fn a_service_runs_where_its_image_was_never_loaded() {
    // Slow enough to kill a node in mid-transfer.
    let lab = Lab::up(1, 2, &["--daemon-arg=--image-rate=4MiB"]);
    let dir = tempfile::tempdir().unwrap();
    let layer = images::busybox_layer(dir.path());
    docker(&lab, &["import", "-c", "CMD sleep 1000", layer.to_str().unwrap(), "team/app:1"]);
    docker(&lab, &["service", "create", "-d", "--name", "app", "--mode", "global", "team/app:1"]);
    lab.wait_for_running(NODE, "app", 3);
    let image = docker(&lab, &["service", "inspect", "-f", "{{.Spec.TaskTemplate.ContainerSpec.Image}}", "app"]);
    assert!(image.starts_with("team/app:1@sha256:"), "{image}");
    for worker in ["w1", "w2"] {
        let id = lab.docker(worker, &format!("image inspect -f {{{{.Id}}}} {}", image.trim())).unwrap();
        assert_eq!(id, id_of(&lab, "team/app:1"), "{worker} has the same image");
    }
    docker(&lab, &["service", "rm", "app"]);
    pins::all_tasks_run_the_image_that_was_made_last(&lab, &layer, dir.path());
    an_image_is_built_on_another_node(&lab, image.trim(), dir.path());
    an_image_comes_from_several_nodes_of_which_one_ends(&lab, image.trim(), &dir.path().join("large"));
}

/// The layer has six parts, which two nodes have after a push.
fn an_image_comes_from_several_nodes_of_which_one_ends(lab: &Lab, base: &str, dir: &Path) {
    std::fs::create_dir(dir).unwrap();
    let mut content = vec![0; 11 << 20];
    std::fs::File::open("/dev/urandom").unwrap().read_exact(&mut content).unwrap();
    std::fs::write(dir.join("content"), &content).unwrap();
    std::fs::write(dir.join("Dockerfile"), format!("FROM {base}\nCOPY content /\nCMD sleep 1000\n")).unwrap();
    lab.skep("w1", &["build", "-q", "-t", "team/large:1", dir.to_str().unwrap()]).unwrap();
    let push = |image: &str, nodes: &[&str]| lab.skep(NODE, &[&["image", "push", image], nodes].concat());
    assert_eq!(push("team/large:1", &["w2"]).unwrap(), "w2: has team/large:1\n");
    let listed = lab.skep(NODE, &["image", "ls", "--cluster", "--format", "{{.Nodes}}", "team/large"]).unwrap();
    assert_eq!(listed, "w1,w2\n");
    let refused = |image: &str, node: &str| push(image, &[node]).unwrap_err().to_string();
    assert!(refused("team/none:1", "w2").contains("no node has the image team/none:1"));
    assert!(refused("team/large:1", "w9").contains("node w9 not found"));

    docker(lab, &["service", "create", "-d", "--name", "large", "--constraint", "node.hostname==m1", "team/large:1"]);
    let arriving = lab.daemon_root(NODE).join("content/ingest");
    skep_tests::eventually("a part of the image has arrived", || {
        let files = std::fs::read_dir(&arriving)?.flatten().filter_map(|file| file.metadata().ok());
        anyhow::ensure!(files.map(|file| file.blocks()).sum::<u64>() > 0, "nothing is in {}", arriving.display());
        Ok(())
    });
    lab.lab(&["kill", "w1"]).unwrap();
    lab.wait_for_running(NODE, "large", 1);
    let task = docker(lab, &["ps", "-q", "--filter", "label=com.docker.swarm.service.name=large"]);
    let sum = docker(lab, &["exec", task.trim(), "busybox", "sha256sum", "/content"]);
    let expected: String = Sha256::digest(&content).iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(sum.split(' ').next().unwrap(), expected);
}

fn an_image_is_built_on_another_node(lab: &Lab, base: &str, dir: &Path) {
    let folder = dir.join("build");
    std::fs::create_dir(&folder).unwrap();
    std::fs::write(folder.join("Dockerfile"), format!("FROM {base}\nCOPY Dockerfile /\nCMD sleep 1000\n")).unwrap();
    let build = |on: &str| lab.skep(NODE, &["build", "-t", "team/far:1", "--on", on, folder.to_str().unwrap()]);
    lab.docker(NODE, "node update --label-add builds=fast w2").unwrap();
    build("builds=fast").unwrap();
    let wrong = build("builds=slow").unwrap_err().to_string();
    assert!(wrong.contains("active node with the label builds=slow not found"), "{wrong}");
    assert!(refused(lab, &["image", "inspect", "team/far:1"]).contains("No such image"));
    let listed = || lab.skep(NODE, &["image", "ls", "--cluster", "--format", "{{.Nodes}}", "team/far"]).unwrap();
    assert_eq!(listed(), "w2\n");
    // The image is fetched from the node that has it.
    docker(lab, &["service", "create", "-d", "--name", "far", "--mode", "global", "team/far:1"]);
    lab.wait_for_running(NODE, "far", 3);
    let pinned = docker(lab, &["service", "inspect", "-f", "{{.Spec.TaskTemplate.ContainerSpec.Image}}", "far"]);
    assert!(pinned.starts_with("team/far:1@sha256:"), "{pinned}");
    assert_eq!(listed(), "m1,w1,w2\n");
}

fn a_registry_keeps_results_of_steps(lab: &Lab, host: &str, dir: &Path) {
    std::fs::create_dir(dir).unwrap();
    std::fs::write(dir.join("Dockerfile"), format!("FROM {IMAGE}\nRUN date +%N > /now\nWORKDIR /x\n")).unwrap();
    let image = format!("{host}/team/cached:1");
    let folder = dir.to_str().unwrap();
    let build = |flags: &[&str]| lab.skep(NODE, &[&["build", "-t", &image][..], flags, &[folder]].concat()).unwrap();
    build(&["--build-arg", "BUILDKIT_INLINE_CACHE=1"]);
    let layers = || docker(lab, &["image", "inspect", "-f", "{{.RootFS.Layers}}", &image]);
    let before = layers();
    docker(lab, &["push", "-q", &image]);
    let forget = || {
        docker(lab, &["rmi", "-f", &image]);
        docker(lab, &["builder", "prune", "-af"]);
    };
    forget();
    let again = build(&["--cache-from", &image]);
    assert!(again.contains("Using cache") && !again.contains("Running in"), "{again}");
    assert_eq!(layers(), before);
    forget();
    // A registry's image serves as a cache only for builds that name it.
    assert!(build(&[]).contains("Running in"));
    assert!(build(&["--no-cache", "--cache-from", &image]).contains("Running in"));
    docker(lab, &["rmi", "-f", &image]);
}

fn a_push_shows_dockers_lines(lab: &Lab, host: &str) {
    let app = format!("{host}/team/app");
    let tags = [format!("{app}:1"), format!("{app}:2"), format!("{host}/copy:1")];
    tags.iter().for_each(|tag| drop(docker(lab, &["tag", IMAGE, tag])));
    assert_eq!(refused(lab, &["push", &tags[0]]), "no basic auth credentials");
    docker(lab, &["login", "-u", USER, "-p", PASSWORD, host]);

    let layer = docker(lab, &["image", "inspect", "-f", "{{index .RootFS.Layers 0}}", IMAGE]);
    let layer = &layer["sha256:".len()..][..12];
    let pushed = docker(lab, &["push", &tags[0]]);
    let lines: Vec<&str> = pushed.lines().collect();
    assert_eq!(lines[0], format!("The push refers to repository [{app}]"));
    assert_eq!(lines[1], format!("{layer}: Preparing"));
    assert!(pushed.contains(&format!("{layer}: Pushed\n")), "{pushed}");
    let last = lines.last().unwrap();
    assert!(last.starts_with("1: digest: sha256:") && last.contains(" size: "), "{last}");

    let all = docker(lab, &["push", "-a", &app]);
    assert_eq!(all.matches(&format!("{layer}: Layer already exists")).count(), 2, "{all}");
    assert!(all.contains("2: digest: sha256:"), "{all}");
    let copy = docker(lab, &["push", &tags[2]]);
    assert!(copy.contains(&format!("{layer}: Mounted from team/app")), "{copy}");
    let digest = last.split(' ').nth(2).unwrap();
    assert!(copy.contains(digest), "equal images have one digest: {copy}");
    let missing = refused(lab, &["push", &format!("{host}/none")]);
    assert_eq!(missing, format!("An image does not exist locally with the tag: {host}/none"));
}

fn what_was_pushed_is_pulled_with_the_same_id(lab: &Lab, host: &str) {
    let before = id_of(lab, IMAGE);
    let image = format!("{host}/team/app:1");
    let digests = docker(lab, &["image", "inspect", "-f", "{{index .RepoDigests 0}}", IMAGE]);
    docker(lab, &["image", "prune", "-af"]);
    docker(lab, &["pull", digests.trim()]);
    assert_eq!(id_of(lab, digests.trim()), before);
    // Pulled by its digest and pushed elsewhere, it keeps the digest.
    let moved = format!("{host}/moved:1");
    docker(lab, &["tag", digests.trim(), &moved]);
    let pushed = docker(lab, &["push", &moved]);
    assert!(pushed.contains(digests.trim().split('@').nth(1).unwrap()), "{pushed}");
    docker(lab, &["pull", &image]);
    docker(lab, &["tag", &image, IMAGE]);
    assert_eq!(docker(lab, &["run", "--rm", IMAGE, "echo", "runs"]), "runs\n");
}

fn archives_are_read_by_others(lab: &Lab, host: &str, dir: &Path) {
    let file = dir.join("saved.tar");
    let copy = format!("{host}/copy:1");
    let path = file.to_str().unwrap();
    docker(lab, &["pull", &copy]);
    docker(lab, &["save", "-o", path, IMAGE, "skep/whoami"]);
    for transport in [format!("docker-archive:{path}:{IMAGE}"), format!("oci-archive:{path}:test")] {
        let output = Command::new("skopeo").args(["inspect", "--config", &transport]).output().unwrap();
        assert!(output.status.success(), "{transport}: {}", String::from_utf8_lossy(&output.stderr));
        // Copying reads and verifies every layer.
        let target = format!("dir:{}", dir.join(transport.split(':').next().unwrap()).display());
        let output = Command::new("skopeo").args(["--insecure-policy", "copy", &transport, &target]).output().unwrap();
        assert!(output.status.success(), "{transport}: {}", String::from_utf8_lossy(&output.stderr));
    }
    let before = id_of(lab, IMAGE);
    docker(lab, &["rmi", "-f", IMAGE]);
    let loaded = docker(lab, &["load", "-i", path]);
    assert!(loaded.contains(&format!("Loaded image: {IMAGE}")), "{loaded}");
    assert!(loaded.contains("Loaded image: skep/whoami:latest"), "{loaded}");
    assert_eq!(id_of(lab, IMAGE), before);
    assert!(refused(lab, &["save", "-o", path, "nosuch"]).contains("No such image: nosuch"));
    let other = refused(lab, &["save", "--platform", "linux/s390x", "-o", path, IMAGE]);
    assert!(other.contains("does not match the specified platform (linux/s390x)"), "{other}");
}

/// Serves `archive` to one client, after a redirect.
fn serve(listener: &TcpListener, archive: &[u8]) {
    for _ in 0..2 {
        let (mut stream, _) = listener.accept().unwrap();
        let mut request = [0; 4096];
        let read = stream.read(&mut request).unwrap();
        let is_moved = request[..read].starts_with(b"GET /moved ");
        let head = match is_moved {
            true => "302 Found\r\nLocation: /root.tar\r\nContent-Length: 0".to_owned(),
            false => format!("200 OK\r\nContent-Length: {}", archive.len()),
        };
        write!(stream, "HTTP/1.1 {head}\r\nConnection: close\r\n\r\n").unwrap();
        if !is_moved {
            stream.write_all(archive).unwrap();
        }
    }
}

fn an_archive_is_imported_from_a_server(lab: &Lab, dir: &Path) {
    let archive = std::fs::read(images::busybox_layer(dir)).unwrap();
    let listener = TcpListener::bind("0.0.0.0:0").unwrap();
    let url = format!("http://{}:{}/moved", lab.gateway(), listener.local_addr().unwrap().port());
    let server = std::thread::spawn(move || serve(&listener, &archive));
    let imported = docker(lab, &["import", "-c", "CMD echo imported", &url, "imported:1"]);
    assert!(imported.starts_with(&format!("Downloading from {url}\n")), "{imported}");
    assert!(imported.trim_end().ends_with(id_of(lab, "imported:1").trim()), "{imported}");
    assert_eq!(docker(lab, &["run", "--rm", "imported:1"]), "imported\n");
    server.join().unwrap();
    assert!(refused(lab, &["import", &url]).contains("refused"));
}

fn skep_has_the_same_commands(lab: &Lab, host: &str, dir: &Path) {
    let skep = |arguments: &[&str]| lab.skep(NODE, arguments).unwrap_or_else(|e| panic!("skep {arguments:?}: {e:#}"));
    let name = format!("{host}/skep/app:1");
    skep(&["tag", IMAGE, &name]);
    let pushed = skep(&["push", &name]);
    assert!(pushed.contains(": Mounted from ") && pushed.contains("\n1: digest: sha256:"), "{pushed}");
    assert_eq!(skep(&["image", "push", "-q", &name]), format!("{name}\n"));
    let found = skep(&["search", "--format", "{{.Name}}", &format!("{host}/app")]);
    assert_eq!(found, format!("{host}/skep/app\n{host}/team/app\n"));
    assert_eq!(
        docker(lab, &["search", "--format", "{{.Name}}", &format!("{host}/team")]),
        format!("{host}/team/app\n")
    );

    let file = dir.join("skep.tar");
    skep(&["save", "-o", file.to_str().unwrap(), IMAGE]);
    skep(&["rmi", "-f", IMAGE]);
    assert_eq!(skep(&["load", "-i", file.to_str().unwrap()]), format!("Loaded image: {IMAGE}\n"));
    let piped = lab.skep_command(NODE, &["image", "save", IMAGE]).output().unwrap();
    assert_eq!(piped.stdout, std::fs::read(&file).unwrap());
    assert!(skep(&["history", "--no-trunc", IMAGE]).contains("Imported from -"));
    let layer = dir.join("root.tar");
    let imported = skep(&["import", "-m", "by skep", layer.to_str().unwrap(), "imported:2"]);
    assert!(imported.starts_with("sha256:"), "{imported}");
    assert!(docker(lab, &["history", "imported:2"]).contains("by skep"));
}

fn shared_layers_and_folders_are_true(lab: &Lab) {
    let text = lab.api(NODE, "GET", "/system/df", "").unwrap();
    let usage: Value = serde_json::from_str(&text).unwrap();
    let images = usage["Images"].as_array().unwrap();
    let of = |name: &str| {
        let is_it = |image: &&Value| image["RepoTags"].as_array().unwrap().iter().any(|tag| tag == name);
        images.iter().find(is_it).unwrap_or_else(|| panic!("{name} is not in {text}"))
    };
    // Both images have the same single layer.
    assert_eq!(of("imported:1")["SharedSize"], of("imported:1")["Size"]);
    assert_eq!(of("skep/whoami:latest")["SharedSize"], 0);
    assert!(docker(lab, &["system", "df", "-v"]).contains("imported"));
    let folder = docker(lab, &["image", "inspect", "-f", "{{.GraphDriver.Data.UpperDir}}", "imported:1"]);
    assert!(Path::new(folder.trim()).join("bin/busybox").exists(), "{folder}");
}

fn image_events_are_reported(lab: &Lab, host: &str) {
    let format = "{{.Action}} {{.Actor.ID}} {{.Actor.Attributes.name}}";
    let events = docker(lab, &["events", "--since", "24h", "--until", "0s", "-f", "type=image", "--format", format]);
    let id = id_of(lab, IMAGE);
    let repository = format!("{host}/team/app");
    let id = id.trim();
    for event in [
        format!("push {repository} {repository}"),
        format!("save {id} {id}"),
        format!("load {id} {id}"),
        format!("import {id} {id}"),
    ] {
        assert!(events.lines().any(|line| line == event), "{event} is not in\n{events}");
    }
}

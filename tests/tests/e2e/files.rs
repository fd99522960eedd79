//! `docker cp`, `diff`, `export` and `commit`, by the stock client and by skep's.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::ensure;
use serde_json::Value;
use skep_tests::{Lab, eventually, images};

const IMAGE: &str = "busybox:test";

/// A lab and a directory on this machine to copy from and to.
struct World {
    lab: Lab,
    dir: tempfile::TempDir,
}

impl World {
    fn new(workers: u16) -> Self {
        let lab = Lab::up(1, workers, &[]);
        images::load_busybox(&lab);
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("folder")).unwrap();
        std::fs::write(dir.path().join("folder/a"), "of this machine\n").unwrap();
        std::os::unix::fs::symlink("folder", dir.path().join("link")).unwrap();
        Self { lab, dir }
    }

    fn docker(&self, arguments: &[&str]) -> String {
        self.lab.docker("m1", arguments).unwrap_or_else(|e| panic!("docker {arguments:?}: {e:#}"))
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).to_str().unwrap().to_owned()
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir.path().join(name)).unwrap_or_else(|e| panic!("{name}: {e}"))
    }

    /// Copies in both directions, with either client. `copy` runs `cp`.
    fn copies(&self, container: &str, copy: &dyn Fn(&[&str]) -> anyhow::Result<String>) {
        let to = |path: &str| format!("{container}:{path}");
        let run = |arguments: &[&str]| copy(arguments).unwrap_or_else(|e| panic!("cp {arguments:?}: {e:#}"));
        let cat = |path: &str| self.docker(&["exec", container, "cat", path]);
        run(&[&self.path("folder"), &to("/tmp/new")]);
        run(&[&self.path("folder"), &to("/tmp")]);
        run(&[&self.path("folder/."), &to("/tmp")]);
        run(&[&self.path("folder/a"), &to("/tmp/other")]);
        run(&["-L", &self.path("link"), &to("/tmp")]);
        for path in ["/tmp/new/a", "/tmp/folder/a", "/tmp/a", "/tmp/other", "/tmp/link/a"] {
            assert_eq!(cat(path), "of this machine\n", "{path}");
        }
        self.docker(&["exec", container, "busybox", "ln", "-s", "/tmp/new", "/etc/link"]);
        run(&[&to("/tmp/new"), &self.path("got")]);
        run(&[&to("/tmp/new/."), &self.path("got")]);
        run(&[&to("/tmp/other"), &self.path("file")]);
        run(&["-L", &to("/etc/link"), &self.path("followed")]);
        run(&[&to("/etc/link"), &self.path("kept")]);
        for name in ["got/a", "file", "followed/a"] {
            assert_eq!(self.read(name), "of this machine\n", "{name}");
        }
        assert_eq!(std::fs::read_link(self.dir.path().join("kept")).unwrap(), Path::new("/tmp/new"));
        let error = |arguments: &[&str]| format!("{:#}", copy(arguments).unwrap_err());
        let missing = error(&[&to("/none"), &self.path("x")]);
        assert!(missing.contains(&format!("Could not find the file /none in container {container}")), "{missing}");
        assert!(error(&[&self.path("folder"), &to("/tmp/other")]).contains("cannot copy directory"));
        for name in ["got", "file", "followed", "kept"] {
            let path = self.dir.path().join(name);
            if path.is_dir() && !path.is_symlink() {
                std::fs::remove_dir_all(path).unwrap();
            } else {
                std::fs::remove_file(path).unwrap();
            }
        }
        self.docker(&["exec", container, "busybox", "rm", "-r", "/etc/link", "/tmp/new", "/tmp/folder", "/tmp/link"]);
    }
}

#[test]
#[ignore = "needs root"]
fn files_of_a_tasks_container_are_copied_from_any_manager() {
    let world = World::new(1);
    let run = ["service", "create", "-d", "--name", "web", "--constraint", "node.role==worker", IMAGE, "sleep", "1000"];
    world.docker(&run);
    world.lab.wait_for_running("m1", "web", 1);
    let task = world.docker(&["service", "ps", "-q", "--no-trunc", "web"]);
    let container =
        world.docker(&["inspect", "--type", "task", "-f", "{{.Status.ContainerStatus.ContainerID}}", task.trim()]);
    let container = container.trim();
    assert!(!world.docker(&["ps", "-q", "--no-trunc"]).contains(container), "it is on the worker");
    world.copies(container, &|arguments| world.lab.docker("m1", &[&["cp"], arguments].concat()));
    world.copies(container, &|arguments| world.lab.skep("m1", &[&["cp"], arguments].concat()));

    assert!(world.docker(&["diff", container]).lines().any(|line| line == "A /tmp/other"));
    let image = world.docker(&["commit", container, "made:1"]);
    assert_eq!(world.lab.docker("w1", &["images", "-q", "--no-trunc", "made:1"]).unwrap(), image);
    eventually("the worker remembers what happened", || {
        let events =
            ["events", "--since", "1h", "--until", "0s", "--format", "{{.Action}}", "--filter", "type=container"];
        let seen = world.lab.docker("w1", &events)?;
        let all = ["archive-path", "extract-to-dir", "commit"].iter().all(|action| seen.contains(action));
        ensure!(all, "{seen}");
        Ok(())
    });
}

#[test]
#[ignore = "needs root"]
fn a_committed_container_is_an_image_that_runs_after_a_restart_of_the_daemon() {
    let world = World::new(0);
    world.docker(&["run", "-d", "--name", "box", "-e", "A=1", IMAGE, "sleep", "1000"]);
    world.docker(&["cp", &world.path("folder"), "box:/made"]);
    world.docker(&["exec", "box", "busybox", "rm", "/bin/nc"]);
    let diff = "C /bin\nD /bin/nc\nA /made\nA /made/a\n";
    assert_eq!(
        (world.docker(&["diff", "box"]), world.lab.skep("m1", &["diff", "box"]).unwrap()),
        (diff.into(), diff.into())
    );

    let change = ["--change", "CMD [\"cat\", \"/made/a\"]", "-c", "ENV B=$A$A", "-c", "EXPOSE 80"];
    let id = world.docker(&[&["commit", "-a", "Ann", "-m", "with data"], &change[..], &["box", "made:1"]].concat());
    assert_eq!(world.docker(&["inspect", "-f", "{{.State.Status}}", "box"]), "running\n");
    let by_skep = [&["commit", "--author", "Bob"], &change[..], &["box", "made:2"]].concat();
    assert!(world.lab.skep("m1", &by_skep).unwrap().starts_with("sha256:"));

    world.lab.lab(&["kill", "m1"]).unwrap();
    world.lab.lab(&["start", "m1"]).unwrap();
    for name in ["made:1", "made:2"] {
        assert_eq!(world.docker(&["run", "--rm", name]), "of this machine\n");
        assert_eq!(world.docker(&["run", "--rm", name, "sh", "-c", "echo $B; ls /bin/nc || echo gone"]), "11\ngone\n");
    }
    let made: Value = serde_json::from_str(&world.docker(&["inspect", "made:1"])).unwrap();
    let base: Value = serde_json::from_str(&world.docker(&["inspect", IMAGE])).unwrap();
    let made = &made[0];
    let base = &base[0];
    assert_eq!(
        (&made["Id"], &made["Author"], &made["Comment"]),
        (&id.trim().into(), &"Ann".into(), &"with data".into())
    );
    assert_eq!(made["Config"]["ExposedPorts"], serde_json::json!({"80/tcp": {}}));
    let layers = |image: &Value| image["RootFS"]["Layers"].as_array().unwrap().clone();
    assert_eq!((layers(made).len(), &layers(made)[0]), (2, &layers(base)[0]));
    let history = world.docker(&["history", "--no-trunc", "--format", "{{.CreatedBy}}|{{.Comment}}", "made:1"]);
    assert!(history.starts_with("sleep 1000|with data\n"), "{history}");
    world.docker(&["rm", "-f", "box"]);
}

#[test]
#[ignore = "needs root"]
fn an_export_is_the_whole_file_system_and_an_archive_can_be_a_stream() {
    let world = World::new(0);
    world.docker(&["create", "--name", "box", "-v", "data:/data", IMAGE, "cat", "/data/a"]);
    let tar = |arguments: &[&str]| {
        let output = Command::new("tar").args(arguments).stderr(Stdio::inherit()).output().unwrap();
        assert!(output.status.success(), "tar {arguments:?}");
        output.stdout
    };
    // Into a volume of a container that never ran, from standard input.
    let archive = tar(&["-c", "-C", &world.path("folder"), "a"]);
    let archive = String::from_utf8(archive).unwrap();
    world.lab.docker_with_input("m1", &["cp", "-", "box:/data"], &archive).unwrap();
    assert_eq!(world.docker(&["start", "-a", "box"]), "of this machine\n");
    assert!(world.docker(&["cp", "box:/data/a", "-"]).contains("of this machine"));

    for (client, name) in [("docker", "1.tar"), ("skep", "2.tar")] {
        let path = world.path(name);
        let export = ["export", "-o", &path, "box"];
        if client == "docker" { world.lab.docker("m1", &export) } else { world.lab.skep("m1", &export) }.unwrap();
        let listed = String::from_utf8(tar(&["-tf", &path])).unwrap();
        assert!(listed.lines().any(|line| line == "bin/busybox") && !listed.contains("data/a"), "{listed}");
    }
    assert_eq!(std::fs::read(world.path("1.tar")).unwrap(), std::fs::read(world.path("2.tar")).unwrap());
    world.docker(&["import", &world.path("1.tar"), "again:1"]);
    assert_eq!(world.docker(&["run", "--rm", "again:1", "echo", "works"]), "works\n");
    world.docker(&["rm", "box"]);
}

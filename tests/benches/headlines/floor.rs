//! What a runtime costs by itself: containers of crun with nothing around them. Each has its namespaces, mounts and
//! cgroup, but no layer of its own, no link, no seccomp filter and no log, and nothing is stored.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use serde_json::{Value, json};
use skep_tests::images;

pub struct Floor {
    dir: PathBuf,
    config: Value,
}

impl Floor {
    pub fn new(parent: &Path) -> Self {
        let dir = parent.join("floor");
        fs::create_dir_all(dir.join("rootfs")).unwrap();
        let layer = images::busybox_layer(&dir);
        succeed(Command::new("tar").arg("-xf").arg(layer).arg("-C").arg(dir.join("rootfs")));
        let mut floor = Self { dir, config: Value::Null };
        floor.crun(&["spec"]);
        floor.config = serde_json::from_slice(&fs::read(floor.dir.join("config.json")).unwrap()).unwrap();
        floor.config["root"] = json!({"path": floor.dir.join("rootfs")});
        floor.config["process"]["terminal"] = false.into();
        floor.run_once();
        floor
    }

    /// The seconds until so many containers run, two for each processor at a time.
    pub fn start(&self, count: usize) -> f64 {
        let names: Vec<_> = (0..count).map(|number| self.bundle(number, &["/bin/sleep", "1000000"])).collect();
        let lanes = 2 * std::thread::available_parallelism().unwrap().get();
        let began = Instant::now();
        std::thread::scope(|scope| {
            for lane in names.chunks(count.div_ceil(lanes)) {
                scope.spawn(move || {
                    lane.iter().for_each(|name| self.crun(&["run", "--detach", "--bundle", name, name]))
                });
            }
        });
        let took = began.elapsed().as_secs_f64();
        names.iter().for_each(|name| self.crun(&["delete", "--force", name]));
        took
    }

    pub fn run_once(&self) -> f64 {
        let name = self.bundle(0, &["/bin/true"]);
        let began = Instant::now();
        self.crun(&["run", "--bundle", &name, &name]);
        began.elapsed().as_secs_f64()
    }

    fn bundle(&self, number: usize, command: &[&str]) -> String {
        let name = format!("c{number}");
        let mut config = self.config.clone();
        config["process"]["args"] = json!(command);
        config["linux"]["cgroupsPath"] =
            json!(format!("/{}/{name}", crate::engine::cgroup(self.dir.parent().unwrap())));
        fs::create_dir_all(self.dir.join(&name)).unwrap();
        fs::write(self.dir.join(&name).join("config.json"), config.to_string()).unwrap();
        name
    }

    fn crun(&self, arguments: &[&str]) {
        succeed(Command::new("crun").arg("--root").arg(self.dir.join("state")).args(arguments).current_dir(&self.dir));
    }
}

fn succeed(command: &mut Command) {
    assert!(command.stdin(Stdio::null()).stdout(Stdio::null()).status().unwrap().success(), "{command:?}");
}

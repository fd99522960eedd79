//! A large image from a registry on this machine, and from an archive.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::Read as _;

use skep_tests::registry::{PASSWORD, Registry, USER};

use crate::engine::{Engine, IMAGE};
use crate::{Pair, in_turn};

const LAYERS: usize = 4;
const FILE: usize = 50_000;

/// The seconds of `docker run` with an image of so many megabytes that the engine lacks, and of its `docker load`.
pub fn measure(engines: &mut [Engine; 2], runs: usize, megabytes: usize) -> [Pair; 2] {
    let registry = Registry::start();
    let dir = tempfile::tempdir().unwrap();
    let archive = dir.path().join("image.tar");
    let archive = archive.to_str().unwrap();
    let host = |engine: &Engine| format!("{}:{}", engine.gateway(), registry.port());
    let image = |engine: &Engine| format!("{}/pulled", host(engine));
    for engine in &*engines {
        engine.docker_cli(&["login", "-u", USER, "-p", PASSWORD, &host(engine)]);
    }
    let [_, docker] = &*engines;
    let saved = image(docker);
    publish(docker, &saved, megabytes, archive);
    let pulls = in_turn(engines, runs, |engine| {
        rustix::fs::sync();
        let before = registry.sent("/blobs/");
        let took = engine.docker_cli(&["run", "--rm", &image(engine), "/bin/true"]);
        engine.docker_cli(&["rmi", &image(engine)]);
        assert!(registry.sent("/blobs/") >= before + LAYERS, "{} had kept layers", engine.host());
        took
    });
    let loads = in_turn(engines, runs, |engine| {
        rustix::fs::sync();
        let took = engine.docker_cli(&["load", "--input", archive]);
        engine.docker_cli(&["rmi", &saved]);
        took
    });
    [pulls, loads]
}

fn publish(engine: &Engine, image: &str, megabytes: usize, archive: &str) {
    let dir = tempfile::tempdir().unwrap();
    let mut random = File::open("/dev/urandom").unwrap();
    let mut dockerfile = format!("FROM {IMAGE}\n");
    let mut content = vec![0; FILE];
    for layer in 0..LAYERS {
        let folder = dir.path().join(layer.to_string());
        fs::create_dir(&folder).unwrap();
        for file in 0..megabytes * 1_000_000 / FILE / LAYERS {
            random.read_exact(&mut content).unwrap();
            // Three bits of each byte compress about as well as programs do.
            content.iter_mut().for_each(|byte| *byte &= 7);
            fs::write(folder.join(file.to_string()), &content).unwrap();
        }
        writeln!(dockerfile, "COPY {layer} /{layer}").unwrap();
    }
    fs::write(dir.path().join("Dockerfile"), dockerfile).unwrap();
    engine.docker_cli(&["build", "--tag", image, dir.path().to_str().unwrap()]);
    engine.docker_cli(&["push", image]);
    engine.docker_cli(&["save", "--output", archive, image]);
    engine.docker_cli(&["rmi", image]);
    engine.docker_cli(&["builder", "prune", "--all", "--force"]);
}

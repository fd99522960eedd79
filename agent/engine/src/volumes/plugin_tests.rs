//! Volumes of a plugin, which is a server in this process.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};

use super::*;

/// Serves the plugin `cloud` in `directory`; its volumes are below `content`. Returns the calls, as they come.
fn serve(directory: &Path, content: PathBuf) -> Arc<Mutex<Vec<String>>> {
    let calls = Arc::new(Mutex::new(Vec::new()));
    let listener = UnixListener::bind(directory.join("cloud.sock")).unwrap();
    let seen = calls.clone();
    std::thread::spawn(move || {
        for client in listener.incoming() {
            let mut client = BufReader::new(client.unwrap());
            let mut head = String::new();
            let mut length = 0;
            while !head.ends_with("\r\n\r\n") {
                let from = head.len();
                client.read_line(&mut head).unwrap();
                length = head[from..].strip_prefix("content-length: ").map_or(length, |n| n.trim().parse().unwrap());
            }
            let mut body = vec![0; length];
            client.read_exact(&mut body).unwrap();
            let request: Value = serde_json::from_slice(&body).unwrap();
            let call = head.split(' ').nth(1).unwrap().to_owned();
            let name = request["Name"].as_str().unwrap_or_default().to_owned();
            seen.lock().push(format!("{call} {name}").trim().to_owned());
            seen.lock().extend(request["ID"].as_str().map(|id| format!("id={id}")));
            let answer = match call.as_str() {
                "/VolumeDriver.Capabilities" => json!({"Capabilities": {"Scope": "global"}}),
                "/VolumeDriver.List" => json!({"Volumes": [{"Name": "theirs"}, {"Name": "../no"}]}),
                "/VolumeDriver.Get" if name == "theirs" => json!({"Volume": {"Name": name}}),
                "/Plugin.Activate" => json!({"Implements": ["VolumeDriver"]}),
                "/VolumeDriver.Create" if name == "full" => json!({"Err": "no space in the cloud"}),
                "/VolumeDriver.Mount" => json!({"Mountpoint": content, "Err": ""}),
                _ => json!({"Err": ""}),
            };
            let text = answer.to_string();
            write!(client.get_mut(), "HTTP/1.0 200 OK\r\nContent-Length: {}\r\n\r\n{text}", text.len()).unwrap();
        }
    });
    calls
}

#[tokio::test]
async fn a_plugin_makes_mounts_and_removes_its_volumes() {
    let root = tempfile::tempdir().unwrap();
    let plugins = root.path().join("plugins");
    let content = root.path().join("content");
    fs::create_dir(&plugins).unwrap();
    fs::create_dir(&content).unwrap();
    let calls = serve(&plugins, content.clone());
    let open = || async {
        let volumes = Volumes::open(root.path().join("volumes"), Arc::new(|| Timestamp(1))).await.unwrap();
        volumes.with_plugins(plugins.clone())
    };
    let volumes = open().await;
    assert_eq!(volumes.plugins(), ["cloud"]);
    let new = |name: &str| NewVolume { name: name.into(), driver: "cloud".into(), ..NewVolume::default() };
    let refused = volumes.create(new("full")).await.unwrap_err().to_string();
    assert_eq!(refused, "VolumeDriver.Create of the volume plugin cloud: no space in the cloud");
    assert_eq!(volumes.create(new("data")).await.unwrap().driver, "cloud");
    assert_eq!(volumes.mount("data").await.unwrap(), content);
    // A second container, also after a restart of the daemon, uses the same mount.
    let volumes = open().await;
    assert_eq!((volumes.get("data").unwrap().driver, volumes.mount("data").await.unwrap()), ("cloud".into(), content));
    volumes.unmount("data").await.unwrap();
    volumes.unmount("data").await.unwrap();
    volumes.remove("data", false, &[]).await.unwrap();
    let calls = calls.lock().clone();
    let of_data: Vec<&str> = calls.iter().filter_map(|call| call.strip_suffix(" data")).collect();
    let expected = ["Create", "Mount", "Unmount", "Remove"].map(|call| format!("/VolumeDriver.{call}"));
    assert_eq!(of_data, expected);
}

#[tokio::test]
async fn nodes_share_the_volumes_of_a_plugin_that_a_file_names() {
    let root = tempfile::tempdir().unwrap();
    let plugins = root.path().join("plugins");
    fs::create_dir_all(plugins.join("etc")).unwrap();
    let calls = serve(root.path(), root.path().to_owned());
    fs::write(plugins.join("etc/far.spec"), format!("unix://{}/cloud.sock\n", root.path().display())).unwrap();
    fs::write(plugins.join("etc/safe.json"), r#"{"Addr": "https://localhost:1", "TLSConfig": {}}"#).unwrap();
    let mut nodes = Vec::new();
    for node in ["a", "b"] {
        let volumes = Volumes::open(root.path().join(node), Arc::new(|| Timestamp(1))).await.unwrap();
        let volumes = volumes.with_plugins(plugins.clone());
        assert_eq!(volumes.plugins(), ["far", "safe"]);
        let listed = volumes.list_all().await.unwrap();
        assert_eq!((listed.len(), &listed[0].driver[..], listed[0].is_global), (1, "far", true));
        assert_eq!(volumes.look_up("theirs").await.unwrap(), listed[0]);
        for (name, driver) in [("theirs", "far"), ("mine", "local")] {
            let new = NewVolume { name: name.into(), ..NewVolume::default() };
            assert_eq!(volumes.create(new).await.unwrap().driver, driver);
        }
        volumes.mount("theirs").await.unwrap();
        nodes.push(volumes);
    }
    nodes[0].unmount("theirs").await.unwrap();
    let ids: Vec<String> = calls.lock().iter().filter(|call| call.starts_with("id=")).cloned().collect();
    assert!(ids[0] != ids[1] && ids[2] == ids[0], "{ids:?}");
    let safe = NewVolume { name: "other".into(), driver: "safe".into(), ..NewVolume::default() };
    assert!(nodes[0].create(safe).await.unwrap_err().to_string().contains("TLSConfig is not supported"));
}

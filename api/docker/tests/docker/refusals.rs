//! Requests that dockerd refuses, with its statuses and texts.

use serde_json::{Value, json};

use crate::face::Face;

#[tokio::test]
async fn a_client_that_is_too_old_is_refused_in_plain_text() {
    let text = "client version 1.23 is too old. Minimum supported API version is 1.24, please upgrade your client to a \
                newer version\n";
    assert_eq!(Face::open().await.text("GET", "/v1.23/version", &Value::Null).await, (400, text.to_owned()));
}

#[tokio::test]
async fn a_missing_container_is_reported_before_a_missing_websocket_handshake() {
    let answer = Face::open().await.ask("GET", "/containers/nosuch/attach/ws", &Value::Null).await;
    assert_eq!(answer, (404, json!({"message": "No such container: nosuch"})));
}

#[tokio::test]
async fn a_malformed_image_name_is_invalid_and_an_unknown_id_is_missing() {
    let face = Face::open().await;
    let id = "a".repeat(64);
    let create = async |image: &str| face.ask("POST", "/containers/create", &json!({"Image": image})).await;
    assert_eq!(create(&format!("bb:sha256:{id}")).await, (400, json!({"message": "invalid reference format"})));
    for image in [format!("bb:{id}"), format!("sha256:{id}"), id] {
        assert_eq!(create(&image).await, (404, json!({"message": format!("No such image: {image}")})));
    }
}

#[tokio::test]
async fn a_mount_has_the_fields_of_its_type() {
    let face = Face::open().await;
    for (mount, problem) in [
        (json!({"Type": "other", "Target": "/t"}), "mount type unknown"),
        (json!({"Type": "volume"}), "field Target must not be empty"),
        (json!({"Type": "bind", "Target": "/t"}), "field Source must not be empty"),
        (
            json!({"Type": "bind", "Source": "/s", "Target": "/t", "VolumeOptions": {}}),
            "field VolumeOptions must not be specified",
        ),
        (json!({"Type": "volume", "Target": "/t", "BindOptions": {}}), "field BindOptions must not be specified"),
        (json!({"Type": "tmpfs", "Source": "/s", "Target": "/t"}), "field Source must not be specified"),
    ] {
        let message = format!("invalid mount config for type {}: {problem}", mount["Type"]);
        let body = json!({"Image": "bb:1", "HostConfig": {"Mounts": [mount]}});
        assert_eq!(face.ask("POST", "/containers/create", &body).await, (400, json!({"message": message})));
    }
}

#[tokio::test]
async fn the_tasks_of_a_removed_service_are_not_found() {
    let face = Face::open().await;
    let spec = json!({"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "bb:1"}}});
    let created = face.send("POST", "/services/create", &spec).await;
    let id = created["ID"].as_str().unwrap();
    let tasks = format!("/tasks?filters=%7B%22service%22%3A%5B%22{id}%22%5D%7D");
    face.get(&tasks).await;
    face.send("DELETE", "/services/web", &Value::Null).await;
    let answer = face.ask("GET", &tasks, &Value::Null).await;
    assert_eq!(answer, (404, json!({"message": format!("service {id} not found")})));
}

/// dockerd would accept these, but it promises no backups.
#[tokio::test]
async fn a_volume_is_not_created_with_a_backup_that_would_never_be_made() {
    let face = Face::open().await;
    let nfs = json!({"type": "nfs", "device": ":/data"});
    for (labels, options, expected) in [
        (json!({"skep.bakup": "@daily"}), json!({}), "did you mean skep.backup?"),
        (json!({"skep.backup": "nightly"}), json!({}), "is never or a schedule"),
        (json!({"skep.standby": "1", "skep.failover": "auto"}), json!({}), "has no effect without a service"),
        (json!({"skep.backup": "@daily"}), nfs, "and no options"),
    ] {
        let body = json!({"Name": "data", "Labels": labels, "DriverOpts": options});
        let (status, answer) = face.ask("POST", "/volumes/create", &body).await;
        assert!(status == 400 && answer["message"].as_str().unwrap().contains(expected), "{answer}");
    }
    face.send("POST", "/volumes/create", &json!({"Name": "data", "Labels": {"skep.backup": "@daily"}})).await;
}

#[tokio::test]
async fn compose_is_warned_of_such_a_backup_instead() {
    let face = Face::open().await;
    let project = "com.docker.compose.project";
    let volume = json!({"Name": "data", "Labels": {"skep.bakup": "@daily", project: "shop"}});
    assert_eq!(face.ask("POST", "/volumes/create", &volume).await.0, 201);
    let container =
        json!({"Image": "bb:1", "Cmd": ["true"], "Labels": {project: "shop"}, "HostConfig": {"Binds": ["data:/data"]}});
    let (status, answer) = face.ask("POST", "/containers/create", &container).await;
    assert_eq!(status, 201, "{answer}");
    assert!(answer["Warnings"][0].as_str().unwrap().contains("did you mean skep.backup?"), "{answer}");
}

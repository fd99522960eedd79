//! A third-party image from a registry that requires authentication.

use anyhow::ensure;
use skep_tests::registry::{LAB_SUBNETS, PASSWORD, Registry, USER, image_of, nginx_layer};
use skep_tests::{Lab, eventually};

#[test]
#[ignore = "needs root"]
fn nginx_is_pulled_by_every_node_with_the_client_s_credentials_and_answers_everywhere() {
    let registry = Registry::start();
    let dir = tempfile::tempdir().unwrap();
    let layer = nginx_layer(dir.path(), "served by nginx").unwrap();
    registry.push("nginx", "1", &layer, &["/usr/sbin/nginx", "-g", "daemon off;"]).unwrap();

    let lab = Lab::up(1, 2, &["--insecure-registry", LAB_SUBNETS]);
    let host = format!("{}:{}", lab.gateway(), registry.port());
    let image = format!("{host}/nginx:1");

    // An anonymous pull fails, and the task reports why.
    lab.docker("m1", &format!("service create -d --name stranger --restart-condition none {image}")).unwrap();
    eventually("the task of a stranger is rejected with a sentence", || {
        let story = lab.docker("m1", "service ps --no-trunc stranger")?;
        ensure!(story.contains("Rejected") && story.contains("docker login"), "{story}");
        Ok(())
    });
    lab.docker("m1", "service rm stranger").unwrap();

    lab.docker("m1", &["login", "-u", USER, "-p", PASSWORD, &host]).unwrap();
    let create = ["service", "create", "-d", "--name", "web", "--replicas", "3", "--with-registry-auth"];
    let place = ["--replicas-max-per-node", "1", "-p", "8080:80"];
    lab.docker("m1", &[&create[..], &place, &[&image]].concat()).unwrap();
    lab.wait_for_running("m1", "web", 3);
    for node in lab.nodes() {
        eventually(&format!("{node} answers"), || {
            let page = lab.http(&node, 8080, "/")?;
            ensure!(page == "served by nginx", "{page}");
            Ok(())
        });
        let images = lab.docker(&node, "images --format {{.Repository}}").unwrap();
        assert!(images.contains(&format!("{host}/nginx")), "{node} has pulled it: {images}");
    }
    // The manager has read the manifest and the configuration. One node pulled the layer, and read them too unless it
    // was the manager. The others fetched the image from that node.
    let sent = (registry.sent("/nginx/manifests/"), registry.sent("/nginx/blobs/"));
    assert!(matches!(sent, (1, 2) | (2, 3)), "{sent:?}");
    let pinned = image_of(&lab.docker("m1", "service inspect web").unwrap()).unwrap();
    assert!(pinned.starts_with(&format!("{image}@sha256:")), "{pinned}");

    // A digest, too, keeps tasks off the nodes of other architectures.
    let create = ["service", "create", "-d", "--name", "exact", "--replicas", "0", "--with-registry-auth", &pinned];
    lab.skep("m1", &create).unwrap();
    let exact = lab.docker("m1", "service inspect -f {{.Spec.TaskTemplate.Placement.Platforms}} exact").unwrap();
    assert!(exact.contains("linux"), "{exact}");
}

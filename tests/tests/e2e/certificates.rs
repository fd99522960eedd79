//! Certificates of routes: by ACME from Pebble, from the cluster's root, and from a secret.

use std::collections::BTreeSet;
use std::net::{TcpListener, TcpStream};

use anyhow::{Context, ensure};
use skep_tests::knot::{self, Knot};
use skep_tests::pebble::Pebble;
use skep_tests::{Lab, eventually};

fn create(lab: &Lab, name: &str, flags: &str) {
    lab.skep("m1", &format!("service create -d --name {name} {flags} skep/whoami:latest")).expect("it is created");
}

/// The serial number of the certificate that a node serves for a host, which curl has verified.
fn serial(lab: &Lab, node: &str, host: &str, root: &std::path::Path) -> anyhow::Result<String> {
    let text = lab.curl(node, &format!("-o /dev/null -w %{{certs}} --cacert {} https://{host}/", root.display()))?;
    text.lines().find_map(|line| line.strip_prefix("Serial Number:")).map(str::to_owned).context("no serial number")
}

/// Waits until all these nodes serve one certificate.
fn served(lab: &Lab, nodes: &[&str], host: &str, root: &std::path::Path) {
    eventually(&format!("the nodes have one certificate for {host}"), || {
        let serials: BTreeSet<_> = nodes.iter().map(|node| serial(lab, node, host, root)).collect::<Result<_, _>>()?;
        ensure!(serials.len() == 1, "{serials:?}");
        Ok(())
    });
}

#[test]
#[ignore = "needs root"]
fn an_order_is_answered_by_a_worker_and_continued_by_the_next_leader() {
    let lab = Lab::up(3, 1, &[]);
    let Some(pebble) = Pebble::start(&lab, "w1", 86_400) else { return };
    create(&lab, "shop", "--route shop.example.com --constraint node.role==worker");
    served(&lab, &["m1", "m2", "m3", "w1"], "shop.example.com", &pebble.root());
    assert_eq!((pebble.count("Added order"), pebble.count("Issued certificate")), (1, 1));

    // The test stands between the authority and the worker, and kills the leader before it passes the challenge on.
    let between = TcpListener::bind((lab.gateway(), 80)).expect("the port is free");
    pebble.resolve("late.example.com", &lab.gateway());
    create(&lab, "late", "--route late.example.com --constraint node.role==worker");
    // Pebble validates three times.
    let challenges: Vec<_> = between.incoming().take(3).flatten().collect();
    let nodes = lab.docker("m1", &["node", "ls", "--format", "{{.Hostname}} {{.ManagerStatus}}"]).expect("it lists");
    let leader = nodes.lines().find_map(|line| line.strip_suffix(" Leader")).expect("there is a leader");
    lab.lab(&["kill", leader]).expect("the leader dies");
    for outer in challenges {
        let inner = TcpStream::connect((lab.address("w1"), 80)).expect("the worker listens");
        for (mut from, mut to) in
            [(&outer, &inner), (&inner, &outer)].map(|(a, b)| (a.try_clone().unwrap(), b.try_clone().unwrap()))
        {
            std::thread::spawn(move || std::io::copy(&mut from, &mut to));
        }
    }
    let others: Vec<_> = ["m1", "m2", "m3", "w1"].into_iter().filter(|node| *node != leader).collect();
    served(&lab, &others, "late.example.com", &pebble.root());
    assert_eq!((pebble.count("Added order"), pebble.count("Issued certificate")), (2, 2));

    let leaked = serial(&lab, "w1", "shop.example.com", &pebble.root()).expect("it is served");
    lab.skep(others[0], "route renew --revoke shop.example.com").expect("it has a certificate");
    eventually("the authority has revoked it", || {
        ensure!(pebble.status(&leaked)? == "Revoked");
        Ok(())
    });
    let present = serial(&lab, "w1", "shop.example.com", &pebble.root()).expect("it is served");
    assert_eq!(pebble.status(&present).unwrap(), "Valid");
}

#[test]
#[ignore = "needs root"]
fn a_certificate_is_renewed_under_load_and_a_missing_one_is_explained() {
    let lab = Lab::up(1, 1, &[]);
    let Some(pebble) = Pebble::start(&lab, "w1", 75) else { return };
    // Without port 80 only TLS-ALPN-01 can succeed.
    lab.skep("m1", "gateway update --http-port 8080").expect("the port is free");
    pebble.resolve("lost.example.com", &lab.gateway());
    create(&lab, "shop", "--route shop.example.com --route lost.example.com");
    served(&lab, &["m1", "w1"], "shop.example.com", &pebble.root());
    eventually("the list and the doctor say why", || {
        let doctor = lab.skep_command("m1", "doctor").output()?.stdout;
        for text in [lab.skep("m1", "route ls")?, String::from_utf8(doctor)?] {
            ensure!(text.contains("could not validate") && text.contains("lost.example.com resolves to"), "{text}");
        }
        Ok(())
    });
    let first = serial(&lab, "w1", "shop.example.com", &pebble.root()).expect("it is valid");
    while serial(&lab, "w1", "shop.example.com", &pebble.root()).expect("no request fails") == first {
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
}

#[test]
#[ignore = "needs root"]
fn a_wildcard_is_proved_by_a_signed_update_of_its_zone() {
    let lab = Lab::up(1, 0, &[]);
    let Some(knot) = Knot::start(&lab) else { return };
    let Some(pebble) = Pebble::start_with_name_server(&lab, "m1", 86_400, Some(&knot.address)) else { return };
    let refusal = lab.skep("m1", "service create -d --route *.example.com skep/whoami").expect_err("DNS is not set up");
    assert!(refusal.to_string().contains("--dns-provider"), "{refusal}");

    lab.docker_with_input("m1", "secret create wrong -", "hmac-sha256:acme:YWJj").expect("it is created");
    lab.docker_with_input("m1", "secret create right -", knot::KEY).expect("it is created");
    let provider = format!("--dns-provider rfc2136:{} --dns-zone example.com --dns-wait 0s", knot.address);
    lab.skep("m1", &format!("gateway update {provider} --dns-secret wrong")).expect("the settings are valid");
    create(&lab, "shop", "--route *.example.com --route example.com");
    eventually("the list says why there is no certificate", || {
        let routes = lab.skep("m1", "route ls")?;
        ensure!(routes.contains("refuses to update the zone example.com"), "{routes}");
        Ok(())
    });

    // The zone has no address for the domain, so only DNS-01 can prove it. Both use a record of the same name.
    lab.skep("m1", "gateway update --dns-secret right --dns-all-hosts").expect("the settings are valid");
    served(&lab, &["m1"], "any.example.com", &pebble.root());
    served(&lab, &["m1"], "example.com", &pebble.root());
    assert_eq!(pebble.count("Issued certificate"), 2);
    eventually("the records are removed", || {
        ensure!(knot.zone().contains("SOA") && !knot.zone().contains("_acme-challenge"), "{}", knot.zone());
        Ok(())
    });
    keep_the_way_in(&lab, &knot);
    assert!(lab.docker("m1", "secret rm right").expect_err("it is in use").to_string().contains("DNS-01"));
    lab.skep("m1", &["gateway", "update", "--dns-provider", ""]).expect("it can be turned off");
    lab.docker("m1", "secret rm right").expect("it is no longer in use");
}

/// Address records and the floating address, in a cluster that has a DNS provider and routes.
fn keep_the_way_in(lab: &Lab, knot: &Knot) {
    let own = lab.address("m1");
    let floating = format!("{}.250", own.rsplit_once('.').expect("it is of IPv4").0);
    let update = format!("gateway update --dns-records --dns-private-addresses --floating-address {floating}");
    lab.skep("m1", &update).expect("the settings are valid");
    create(lab, "old", "--route http://old.example.com");
    eventually("free names lead to the node, and a foreign one stays", || {
        let routes = lab.skep("m1", "route ls")?;
        let zone = knot.zone();
        ensure!(routes.contains("foreign records"), "{routes}");
        ensure!(zone.matches(&own).count() == 2 && zone.contains("192.0.2.1"), "{zone}");
        Ok(())
    });
    lab.skep("m1", "route adopt old.example.com").expect("it is in the zone");
    eventually("the adopted name leads to the node, which has the floating address", || {
        let routes = lab.skep("m1", "route ls")?;
        let zone = knot.zone();
        ensure!(zone.matches("skep-cluster=").count() == 3 && !zone.contains("192.0.2.1"), "{zone}");
        ensure!(routes.contains(&format!("{floating} on m1")), "{routes}");
        TcpStream::connect((floating.as_str(), 80))?;
        Ok(())
    });
    // The server answers for this name with the wildcard's address, which the update cannot find there.
    create(lab, "new", "--route http://new.example.com");
    eventually("a name below the cluster's wildcard gets records", || {
        ensure!(knot.zone().matches("skep-cluster=").count() == 4, "{}", knot.zone());
        Ok(())
    });
}

#[test]
#[ignore = "needs root"]
fn local_names_get_the_clusters_certificate_and_a_secret_replaces_it() {
    let lab = Lab::up(1, 1, &[]);
    let root = lab.root("m1").join("root.pem");
    std::fs::write(&root, lab.docker("m1", "swarm ca").expect("there is a root")).expect("the directory is ours");
    create(&lab, "shop", "--route shop.test");
    served(&lab, &["m1", "w1"], "shop.test", &root);
    let trusting = format!("--cacert {}", root.display());
    let answer = lab.curl("w1", &format!("{trusting} -L -w %{{http_version}} http://shop.test/")).expect("it answers");
    assert!(answer.contains("X-Forwarded-Proto: https") && answer.ends_with('2'), "{answer}");

    let own = rcgen::generate_simple_self_signed(["shop.test".to_owned()]).expect("a key can be made");
    lab.docker_with_input("m1", "secret create half -", &own.cert.pem()).expect("it is created");
    let refusal = lab.docker("m1", "service update -d --label-add skep.route.tls=half shop").expect_err("no key");
    assert!(refusal.to_string().contains("no private key"), "{refusal}");
    let both = own.cert.pem() + &own.signing_key.serialize_pem();
    let tasks = lab.running("m1", "shop");
    lab.docker_with_input("m1", "secret create whole -", &both).expect("it is created");
    lab.docker("m1", "service update -d --label-add skep.route.tls=whole shop").expect("it is valid");
    std::fs::write(&root, own.cert.pem()).expect("the directory is ours");
    served(&lab, &["m1", "w1"], "shop.test", &root);
    assert_eq!(lab.running("m1", "shop"), tasks, "a change of a route replaces no task");
    assert!(lab.docker("m1", "secret rm whole").expect_err("it is in use").to_string().contains("shop"));
}

//! The gateway on real nodes: its life, its clients, and requests while everything behind it is replaced.

use anyhow::ensure;
use skep_tests::chromium::Chromium;
use skep_tests::load::Load;
use skep_tests::{Lab, Programs, eventually, host, images};

/// The processes of a node's gateway.
fn gateways(lab: &Lab, node: &str) -> Vec<u64> {
    let wanted = format!("gateway\0serve\0--dir\0{}\0", lab.daemon_root(node).join("gateway").display());
    let pids = std::fs::read_dir("/proc")
        .expect("it is mounted")
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    pids.filter(|pid| std::fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.contains(&wanted)))
        .collect()
}

pub fn wait_for_answers(lab: &Lab, url: &str) {
    lab.nodes().iter().for_each(|node| eventually("the route answers", || lab.curl(node, url).map(drop)));
}

#[test]
#[ignore = "needs root"]
fn the_gateway_runs_without_privileges_while_there_is_a_route() {
    let lab = Lab::up(1, 1, &[]);
    let run = |command: &str| lab.skep("m1", command).unwrap_or_else(|error| panic!("{command}: {error:#}"));
    run("service create -d --name web --constraint node.role==manager skep/whoami");
    run("gateway update --access-log");
    lab.wait_for_running("m1", "web", 1);
    assert!(gateways(&lab, "w1").is_empty());

    run("service update -d --route http://web.test web");
    wait_for_answers(&lab, "http://web.test/");
    let answer = lab.curl("w1", "http://web.test/?token=secret").expect("it answers");
    assert!(answer.contains(&format!("X-Forwarded-For: {}\n", lab.gateway())), "{answer}");
    let [pid] = gateways(&lab, "w1")[..] else { panic!("there is one process") };
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    assert!(["Uid:\t65533\t", "CapPrm:\t0000000000000000", "NoNewPrivs:\t1"].iter().all(|line| status.contains(line)));
    assert_eq!(std::fs::read_dir(format!("/proc/{pid}/root")).expect("it runs").count(), 0);
    eventually("the requests are logged and counted", || {
        let log = std::fs::read_to_string(lab.daemon_root("w1").join("gateway/access.log"))?;
        ensure!(log.matches(r#""status":200"#).count() == 2 && !log.contains("secret"), "{log}");
        let counted = r#"skep_route_requests_total{route="web.test",service="web",code="2xx"} 3"#;
        let metrics = lab.api("m1", "GET", "/metrics", "")?;
        ensure!(metrics.contains(counted), "{metrics}");
        Ok(())
    });

    host::kill(pid);
    lab.curl("w1", "http://web.test/").expect("the connection waits for the next process");
    let refusal = lab.docker("m1", "service create -d -p 80:80 skep/whoami").expect_err("the port is the gateway's");
    assert!(refusal.to_string().contains("cannot both have port 80"), "{refusal}");

    run("service update -d --route http://web.test->81 web");
    eventually("the doctor names the open port", || {
        let doctor = String::from_utf8(lab.skep_command("m1", "doctor").output()?.stdout)?;
        ensure!(doctor.contains("web.test leads to port 81") && doctor.contains("`-> 80`"), "{doctor}");
        Ok(())
    });

    run("service update -d --route none web");
    eventually("the gateway is gone", || {
        ensure!(gateways(&lab, "w1").is_empty() && lab.curl("w1", "http://web.test/").is_err());
        Ok(())
    });
}

/// `SKEP_REQUESTS` sets the least number of requests.
#[test]
#[ignore = "needs root"]
fn no_post_is_lost_in_updates_drains_kills_and_an_upgrade() {
    let mut lab = Lab::up(1, 2, &[]);
    let least: u64 = std::env::var("SKEP_REQUESTS").map_or(6000, |text| text.parse().expect("a number"));
    lab.skep("m1", "service create -d --name web --route http://web.test skep/whoami").expect("it is created");
    wait_for_answers(&lab, "http://web.test/");
    let addresses: Vec<_> = lab.nodes().iter().map(|node| format!("{}:80", lab.address(node))).collect();
    let load = Load::posts(&addresses, 8, "web.test");
    let pause = || load.wait_for(load.answered() + least / 12 + 1);
    let update = |lab: &Lab, flags: &str| {
        lab.docker("m1", &format!("service update -q --force --update-monitor 1s {flags} web")).expect("it converges");
        pause();
    };

    update(&lab, "");
    update(&lab, "--update-order start-first");
    update(&lab, "--replicas 3 --update-order stop-first");
    for node in ["w1", "w2"] {
        lab.docker("m1", &format!("node update --availability drain {node}")).expect("it is drained");
        eventually("its tasks have moved", || {
            ensure!(lab.containers(node)?.is_empty() && lab.running("m1", "web").len() == 3);
            Ok(())
        });
        lab.docker("m1", &format!("node update --availability active {node}")).expect("it is active");
        update(&lab, "--update-parallelism 0");
    }
    for node in ["w1", "m1"] {
        lab.lab(&["kill", node]).expect("the daemon dies");
        pause();
        lab.lab(&["start", node]).expect("the daemon starts");
        pause();
    }

    // Another file is another build.
    let before = gateways(&lab, "w2");
    let next = Programs { skep: lab.root("m1").join("skep"), ..Programs::current() };
    let copied = std::process::Command::new("cp").args([Programs::current().skep, next.skep.clone()]).status();
    assert!(copied.is_ok_and(|status| status.success()));
    lab.restart_with(&next, &["m1", "w1", "w2"]);
    eventually("the old gateway has ended", || {
        let now = gateways(&lab, "w2");
        ensure!(now.len() == 1 && now != before, "{now:?}");
        Ok(())
    });
    pause();
    update(&lab, "--replicas 1");
    update(&lab, "");

    let (answered, failures) = load.finish();
    println!("{} failures of {answered} requests", failures.len());
    assert_eq!(failures, [""; 0]);
}

/// It answers each connection with a page, or with the handshake of a WebSocket and one message (RFC 6455).
const WEBSOCKET: &str = r#"
while read -r name value && [ ${#name} -gt 1 ]; do [ "$name" != Sec-WebSocket-Key: ] || key=${value%?}; done
[ -n "$key" ] || exec printf 'HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\n<link rel=icon href=data:,>shop'
accept=$(printf %s "${key}258EAFA5-E914-47DA-95CA-C5AB0DC85B11" | sha1sum | cut -c-40 | xxd -r -p | base64)
printf 'HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n'
printf 'Sec-WebSocket-Accept: %s\r\n\r\n\201\005hello' "$accept"
cat >/dev/null
"#;

#[test]
#[ignore = "needs root"]
fn chromium_loads_a_page_over_http2_and_opens_a_websocket() {
    let lab = Lab::up(1, 0, &[]);
    images::load_busybox(&lab);
    lab.create_config("m1", "server", WEBSOCKET.as_bytes()).expect("it is created");
    let address = lab.address("m1");
    let server = "busybox:test nc -ll -p 80 -e /bin/busybox sh /server";
    lab.skep("m1", &format!("service create -d --init --config server --route {address} {server}")).expect("created");
    wait_for_answers(&lab, &format!("-k https://{address}/"));

    let Some(mut browser) = Chromium::start_in(&lab.root("m1").join("../netns/m1")).expect("it starts") else {
        return skep_test_support::missing::left_out("Chromium");
    };
    browser.open(&format!("http://{address}/")).expect("it opens");
    let page = browser
        .evaluate("document.body.innerText + ' ' + performance.getEntriesByType('navigation')[0].nextHopProtocol");
    assert_eq!(page.expect("it runs"), "shop h2");
    let socket = "new Promise((done, fail) => Object.assign(new WebSocket('wss://' + location.host), \
                  {onmessage: (message) => done(message.data), onerror: fail}))";
    assert_eq!(browser.evaluate(socket).expect("it connects"), "hello");
}

const GUARDED: &str = "
services:
  sso:
    image: skep/whoami
    x-route: http://sso.test
    deploy: {placement: {constraints: [node.role==manager]}}
  web:
    image: skep/whoami
    x-route:
      host: http://web.test
      forward-auth: http://sso:80/
      response-headers: {X-Frame-Options: DENY, X-Robots-Tag: none}
";

pub fn a_site_is_closed_when_its_authentication_service_is_gone(lab: &Lab) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("shop.yml");
    std::fs::write(&file, GUARDED).expect("the directory is ours");
    let plan = lab.skep("m1", &format!("apply --stack shop -f {}", file.display())).expect("it is applied");
    assert!(plan.contains("route.forward-auth: http://shop_sso:80/"), "{plan}");
    wait_for_answers(lab, "http://web.test/");
    let answer = lab.curl("w1", "-i -H Remote-User:forged http://web.test/").expect("it is admitted");
    assert!(answer.contains("X-Frame-Options: DENY") && !answer.contains("forged"), "{answer}");

    lab.docker("m1", "service rm shop_sso").expect("it exists");
    eventually("the site is closed, and the doctor says why", || {
        ensure!(lab.curl("w1", "http://web.test/").is_err_and(|error| error.to_string().contains("503")));
        let doctor = String::from_utf8(lab.skep_command("m1", "doctor").output()?.stdout)?;
        ensure!(doctor.contains("forward-auth needs a route of the service shop_sso"), "{doctor}");
        Ok(())
    });
}

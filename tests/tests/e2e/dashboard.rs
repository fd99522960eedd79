//! The dashboard as a browser and a viewer see it, on one node: login link, pages, an action, live updates, metrics, tokens,
//! the read-only socket, and the same findings in the terminal.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use anyhow::ensure;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use skep_test_support::missing::left_out;
use skep_tests::chromium::Chromium;
use skep_tests::dashboard::Visitor;
use skep_tests::{Lab, docker_program, eventually, images};

fn sign_in(lab: &Lab) -> Visitor {
    let mut browser = Visitor::new(lab, "m1", "alice").unwrap();
    let (head, _) = browser.get("/").unwrap();
    assert!(head.starts_with("HTTP/1.0 401"), "nobody is signed in: {head}");
    let head = browser.sign_in().unwrap();
    assert!(head.contains("HttpOnly") && head.contains("SameSite=Lax"), "{head}");
    let (head, _) = browser.get(&browser.link).unwrap();
    assert!(head.starts_with("HTTP/1.0 403"), "a link works once: {head}");
    let proof = std::mem::take(&mut browser.proof);
    assert!(browser.get("/").unwrap().0.starts_with("HTTP/1.0 401"), "another port of the host gets the cookie too");
    browser.proof = proof;
    browser
}

#[test]
#[ignore = "needs root"]
fn the_dashboard_shows_the_cluster_and_changes_it() {
    let folder = skep_tests::shared_folder();
    let read_only = folder.path().join("read.sock");
    let host = format!("--daemon-arg=--host=unix://{},role=viewer", read_only.display());
    let lab =
        Lab::up(1, 0, &[&host, "--daemon-arg=--dashboard=0.0.0.0:7443", "--daemon-arg=--dashboard-name=skep.example"]);
    let browser = sign_in(&lab);
    assert!(browser.page("/").unwrap().contains("no services yet"));
    lab.docker("m1", "service create -d --name web --label x=<b>bold</b> --env PASSWORD=secret1 skep/whoami").unwrap();
    lab.wait_for_running("m1", "web", 1);
    an_action_is_carried_out_and_sent_to_open_pages(&lab, &browser);
    a_crashing_service_is_explained_everywhere(&lab, &browser);
    every_page_is_served(&lab, &browser);
    a_viewer_reads_and_changes_nothing(&lab, &browser);
    browsers_with_the_clusters_root_accept_the_certificate(&lab);
    a_read_only_socket_serves_stock_clients(&read_only);
    a_webhook_is_tested_when_it_is_added(&lab);
    a_stack_shows_its_past_and_is_rolled_back(&lab, &browser);
    a_browser_runs_the_scripts(&lab);
}

pub fn a_terminal_reaches_containers_of_the_manager_and_of_a_worker(lab: &Lab) {
    images::load_busybox(lab);
    lab.docker("m1", "service create -d --name box --mode global --stop-signal KILL busybox:test sleep 600").unwrap();
    lab.wait_for_running("m1", "box", 2);
    let browser = sign_in(lab);
    let own = format!("Origin: http://127.0.0.1:{}\r\n", browser.port);
    for node in ["m1", "w1"] {
        let container = lab.docker(node, "ps -q --no-trunc --filter name=box").unwrap();
        let request = format!("POST /terminal/{}/open?w=91&h=33", container.trim());
        let mut lines = BufReader::new(browser.open(&request, &own, "").unwrap()).lines().map(Result::unwrap);
        let head: Vec<String> = lines.by_ref().take_while(|line| !line.is_empty()).collect();
        let session = head.iter().find_map(|line| line.strip_prefix("x-session: "));
        let session = session.unwrap_or_else(|| panic!("{node}: {head:?}"));
        for (query, size) in [("", "33 91"), ("?w=120&h=40", "40 120")] {
            browser.send(&format!("POST /terminal/{session}/in{query}"), &own, "echo $TERM $(stty size)\n").unwrap();
            assert!(lines.any(|line| line.ends_with(&format!("xterm {size}"))), "{node}: {size}");
        }
        browser.send(&format!("POST /terminal/{session}/in"), &own, "exit\n").unwrap();
        // The output ends with the shell.
        lines.for_each(drop);
    }
}

fn an_action_is_carried_out_and_sent_to_open_pages(lab: &Lab, browser: &Visitor) {
    let page = browser.page("/services/web").unwrap();
    assert!(page.contains("Running, 1/1 tasks"), "{page}");
    let mut live = BufReader::new(browser.open("GET /live?at=%2Fservices%2Fweb&revision=0", "", "").unwrap());
    let form = "do=scale&service=web&replicas=2";
    let foreign = "Origin: http://evil.example\r\n";
    assert!(browser.send("POST /do", foreign, form).unwrap().0.starts_with("HTTP/1.0 403"), "another site's form");
    let own = format!("Origin: http://127.0.0.1:{0}\r\nReferer: http://127.0.0.1:{0}/services/web\r\n", browser.port);
    let (head, _) = browser.send("POST /do", &own, form).unwrap();
    assert!(head.starts_with("HTTP/1.0 303") && head.contains("location: /services/web"), "{head}");
    let note = browser.page("/services/web").unwrap();
    assert!(note.contains("skep service scale web=2") && note.contains("Undo"), "{note}");
    lab.wait_for_running("m1", "web", 2);
    let mut message = String::new();
    while !message.contains("2/2 tasks") {
        message.clear();
        assert!(live.read_line(&mut message).unwrap() > 0, "the stream ended before the change arrived");
    }
    eventually("the event names who changed it", || {
        let events = browser.page("/events")?;
        ensure!(events.contains("scaled by <b>alice</b>") && events.contains("created by <b>"), "{events}");
        Ok(())
    });
}

fn a_crashing_service_is_explained_everywhere(lab: &Lab, browser: &Visitor) {
    let create = "service create -d --name mailer --restart-delay 100ms skep/whoami --crash-after 1 --exit-code 3";
    lab.docker("m1", create).unwrap();
    let problem = "mailer keeps crashing: exit code 3";
    eventually("the overview names the problem", || {
        let page = browser.page("/")?;
        ensure!(page.contains(problem) && page.contains("1 of 2 services needs attention"), "{page}");
        ensure!(page.contains("<code>ServiceCrashing</code>"), "{page}");
        Ok(())
    });
    assert!(lab.skep("m1", "top").unwrap().contains(problem));
    let doctor = lab.skep_command("m1", "doctor").output().unwrap();
    assert!(String::from_utf8_lossy(&doctor.stdout).contains(problem), "{doctor:?}");
    lab.docker("m1", "service rm mailer").unwrap();
}

fn every_page_is_served(lab: &Lab, browser: &Visitor) {
    for (path, text) in [
        ("/services", "skep/whoami"),
        ("/nodes", "Reserved by tasks"),
        ("/networks", "Between nodes"),
        ("/storage", "Volumes"),
        ("/routes", "No service has a route"),
        ("/events", "What happened"),
        ("/apply", "Show changes"),
        ("/app.js", "use strict"),
    ] {
        assert!(browser.page(path).unwrap().contains(text), "{path}");
    }
    assert!(browser.get("/services/none").unwrap().0.starts_with("HTTP/1.0 404"));
    let own = format!("Origin: http://127.0.0.1:{}\r\n", browser.port);
    let file = "text=services%3A+%7Bextra%3A+%7Bimage%3A+skep%2Fwhoami%7D%7D&stack=shop&step=plan";
    let (_, plan) = browser.send("POST /apply", &own, file).unwrap();
    assert!(plan.contains("create service shop_extra") && plan.contains("Apply these changes"), "{plan}");
    let seen = plan.split("name=\"seen\" value=\"").nth(1).unwrap().split('"').next().unwrap();
    let confirmed = file.replace("step=plan", &format!("step=apply&seen={seen}"));
    let (_, edited) = browser.send("POST /apply", &own, &confirmed.replace("whoami", "whoami%2C+user%3A+x")).unwrap();
    assert!(edited.contains("Nothing was applied") && edited.contains("<h2>Plan</h2>"), "{edited}");
    for (from, to, expected) in
        [("image", "build", "images cannot be built here"), ("=shop", "=", "the stack has no name")]
    {
        let (_, refused) = browser.send("POST /apply", &own, &file.replace(from, to)).unwrap();
        assert!(refused.contains(expected), "{refused}");
    }
    let (_, done) = browser.send("POST /apply", &own, &confirmed).unwrap();
    assert!(done.contains("<h2>Submitted</h2>"), "{done}");
    assert!(lab.skep("m1", "stack history shop").unwrap().contains("the dashboard"));
    lab.wait_for_running("m1", "shop_extra", 1);
    lab.skep("m1", "stack rm shop").unwrap();
    let foreign = file.replace("whoami", "whoami%2C+env_file%3A+%2Fetc%2Fhostname");
    let (_, refused) = browser.send("POST /apply", &own, &foreign).unwrap();
    assert!(refused.contains("other files cannot be read here"), "{refused}");
}

fn a_stack_shows_its_past_and_is_rolled_back(lab: &Lab, browser: &Visitor) {
    images::load_busybox(lab);
    let file = lab.root("m1").join("blog.yaml");
    for script in ["echo first release; sleep 600", "echo second release; exit 3"] {
        let service = format!("{{image: 'busybox:test', stop_signal: KILL, command: [sh, -c, '{script}']}}");
        std::fs::write(&file, format!("services: {{web: {service}}}")).unwrap();
        let applied = lab.skep("m1", &format!("apply --stack blog -f {}", file.display()));
        assert_eq!(applied.is_ok(), script.contains("sleep"), "{applied:?}");
    }
    eventually("the page has both releases, the failure and the lines", || {
        let page = browser.page("/stacks/blog")?;
        for text in ["Release 2 by root", "exit 3</ins>", "web.1: ", ">first release<", ">second release<"] {
            ensure!(page.contains(text), "{text}: {page}");
        }
        Ok(())
    });
    let found = browser.page("/stacks/blog?hours=1&q=FIRST").unwrap();
    assert!(found.contains("<mark>first</mark> release<") && !found.contains(">second release<"), "{found}");
    assert!(browser.get("/stacks/none").unwrap().0.starts_with("HTTP/1.0 404"));

    std::fs::write(&file, "services: {web: {image: skep/whoami}}").unwrap();
    lab.skep("m1", &format!("apply --stack blog -f {}", file.display())).unwrap();
    let plan = browser.page("/stacks/blog/rollback/1").unwrap();
    let seen = plan.split("name=\"seen\" value=\"").nth(1).unwrap().split('"').next().unwrap();
    let own = format!("Origin: http://127.0.0.1:{}\r\n", browser.port);
    let (_, other) = browser.send("POST /stacks/blog/rollback/1", &own, "seen=another").unwrap();
    assert!(other.contains("Nothing was applied"), "{other}");
    let (head, _) = browser.send("POST /stacks/blog/rollback/1", &own, &format!("seen={seen}")).unwrap();
    assert!(head.starts_with("HTTP/1.0 303"), "{head}");
    assert!(browser.page("/stacks/blog").unwrap().contains("Release 4 by alice"));
    assert!(lab.docker("m1", "service ls --filter name=blog_web").unwrap().contains("busybox:test"));
}

fn a_viewer_reads_and_changes_nothing(lab: &Lab, browser: &Visitor) {
    let token = lab.skep("m1", "token create grafana").unwrap();
    let header = format!("Authorization: Bearer {}\r\n", token.trim());
    let (head, page) = browser.send("GET /services/web", &header, "").unwrap();
    assert!(head.starts_with("HTTP/1.0 200") && page.contains("PASSWORD") && !page.contains("secret1"), "{head}");
    let (head, _) = browser.send("POST /do", &header, "do=scale&service=web&replicas=0").unwrap();
    assert!(head.starts_with("HTTP/1.0 403"), "{head}");
    assert!(browser.send("GET /stacks/shop/rollback/1", &header, "").unwrap().0.starts_with("HTTP/1.0 403"));
    let (_, metrics) = browser.send("GET /metrics", &header, "").unwrap();
    assert!(metrics.contains("skep_service_running_tasks{service=\"web\",stack=\"\"} 2"), "{metrics}");
    assert!(metrics.contains("skep_service_task_failures_total{service=\"mailer\"}"), "{metrics}");
    for of in ["skep_task_start_duration_seconds_count ", "skep_http_request_duration_seconds_count{method=\"GET\"} "] {
        let count: u64 = metrics.split(of).nth(1).unwrap().lines().next().unwrap().parse().unwrap();
        assert!(count > 0, "{metrics}");
    }
    lab.skep("m1", "token rm grafana").unwrap();
    assert!(browser.send("GET /", &header, "").unwrap().0.starts_with("HTTP/1.0 401"));
}

/// Reads a page from the daemon's own address, as `https://NAME:7443`.
fn read_over_tls(lab: &Lab, roots: &str, name: &str) -> anyhow::Result<String> {
    let mut trusted = rustls::RootCertStore::empty();
    for root in CertificateDer::pem_slice_iter(roots.as_bytes()) {
        trusted.add(root?)?;
    }
    let provider = skep_io::tls::provider();
    let config = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let config = config.with_root_certificates(trusted).with_no_client_auth();
    let client = rustls::ClientConnection::new(Arc::new(config), name.to_owned().try_into()?)?;
    let mut stream = rustls::StreamOwned::new(client, TcpStream::connect((lab.address("m1"), 7443))?);
    write!(stream, "GET / HTTP/1.0\r\nHost: {name}:7443\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

fn browsers_with_the_clusters_root_accept_the_certificate(lab: &Lab) {
    let roots = lab.docker("m1", "swarm ca").unwrap();
    for name in ["skep.example", "localhost", &lab.address("m1")] {
        let answer = read_over_tls(lab, &roots, name).unwrap();
        assert!(answer.starts_with("HTTP/1.0 401"), "{name}: {answer}");
    }
    let refused = read_over_tls(lab, &roots, "other.example").unwrap_err().to_string();
    assert!(refused.contains("not valid for name"), "{refused}");
}

fn a_read_only_socket_serves_stock_clients(socket: &Path) {
    let docker = |words: &[&str]| {
        let mut command = Command::new(docker_program());
        command.arg("-H").arg(format!("unix://{}", socket.display())).args(words);
        let output = command.output().unwrap();
        format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
    };
    assert!(docker(&["service", "ls"]).contains("web"));
    let shown = docker(&["service", "inspect", "web"]);
    assert!(shown.contains("PASSWORD=") && !shown.contains("secret1"), "{shown}");
    assert!(docker(&["service", "scale", "-d", "web=5"]).contains("read-only"));
    assert!(!docker(&["swarm", "join-token", "manager"]).contains("SWMTKN"));
}

fn a_webhook_is_tested_when_it_is_added(lab: &Lab) {
    let listener = TcpListener::bind((lab.gateway(), 0)).unwrap();
    let address = listener.local_addr().unwrap();
    // The first message is accepted, the second one is not.
    let server = std::thread::spawn(move || {
        ["204 No Content", "500 Internal Server Error"].map(|status| {
            let (mut client, _) = listener.accept().unwrap();
            let lines = BufReader::new(client.try_clone().unwrap()).lines().map_while(Result::ok);
            let request: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            write!(client, "HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n").unwrap();
            request[0].clone()
        })
    });
    lab.skep("m1", &format!("notify add http://{address}/hook")).unwrap();
    assert!(lab.skep("m1", "notify ls").unwrap().contains("default"));
    let refused = lab.skep("m1", &format!("notify add --name other http://{address}/other")).unwrap_err().to_string();
    assert_eq!(server.join().unwrap(), ["POST /hook HTTP/1.1", "POST /other HTTP/1.1"]);
    assert!(refused.contains("the test message was not accepted"), "{refused}");
    assert!(!lab.skep("m1", "notify ls").unwrap().contains("other"), "it was not stored");
    lab.skep("m1", "notify rm default").unwrap();
}

/// Returns the live page and a freshly loaded copy, without time-dependent parts.
const LIVE_AND_LOADED: &str = "(async () => {
  const box = document.createElement('template')
  box.innerHTML = policy.createHTML(await (await fetch(withProof(location.href))).text())
  const texts = [document.querySelector('main'), box.content.querySelector('main')].map(main => {
    const copy = main.cloneNode(true)
    copy.querySelectorAll('time, .log, .spark, .bar, #past, nav[aria-label=Time], #logs .command').forEach(element => element.remove())
    return copy.innerHTML
  })
  return texts
})()";

/// Pages run without errors, fit a phone screen, and match a fresh load after live updates.
/// Gives all services and stacks on a page names of the greatest length.
const LENGTHEN_NAMES: &str = "{
    const texts = document.createTreeWalker(document.querySelector('main'), NodeFilter.SHOW_TEXT)
    while (texts.nextNode()) texts.currentNode.data = texts.currentNode.data.replace(/web|blog/, 'n'.repeat(63))
}; true";

fn a_browser_runs_the_scripts(lab: &Lab) {
    let Some(mut chromium) = Chromium::start().unwrap() else {
        return left_out("chromium");
    };
    let (_visitor, base) = sign_in_with(&mut chromium, lab);
    // An address that is typed has no proof of the session: the page that refuses it adds one.
    chromium.open(&format!("{base}/nodes")).unwrap();
    eventually("the session is resumed", || {
        let is_shown = "document.readyState === 'complete' && document.querySelector('#health') !== null";
        ensure!(chromium.evaluate(is_shown)? == true, "it is not");
        Ok(())
    });
    assert_eq!(chromium.evaluate("location.href").unwrap(), format!("{base}/nodes"));
    chromium.complaints.retain(|complaint| !complaint.contains("status of 401"));
    let proof = chromium.evaluate("localStorage.getItem('proof')").unwrap();
    let url = |path: &str| format!("{base}{path}?_={}", proof.as_str().unwrap());
    chromium.resize(390, 844).unwrap();
    let pages = ["/", "/services", "/nodes", "/networks", "/storage", "/events", "/routes", "/apply"];
    for path in pages.into_iter().chain(["/services/web", "/stacks/blog", "/stacks/blog/rollback/3"]) {
        chromium.open(&url(path)).unwrap();
        chromium.evaluate(LENGTHEN_NAMES).unwrap();
        let too_wide = chromium.evaluate("document.documentElement.scrollWidth - innerWidth").unwrap();
        assert!(too_wide.as_i64().unwrap() <= 0, "{path} is {too_wide} px wider than a phone");
    }
    for path in ["/", "/services/web"] {
        chromium.open(&url(path)).unwrap();
        let replicas = if path == "/" { 3 } else { 1 };
        lab.docker("m1", &format!("service scale -d web={replicas}")).unwrap();
        lab.wait_for_running("m1", "web", replicas);
        eventually("the page is what a fresh load has", || {
            let texts = chromium.evaluate(LIVE_AND_LOADED)?;
            let wanted = format!("{replicas}/{replicas}");
            ensure!(texts[0] == texts[1] && texts[0].to_string().contains(&wanted), "{}\n{}", texts[0], texts[1]);
            Ok(())
        });
    }
    assert!(chromium.complaints.is_empty(), "{:#?}", chromium.complaints);
}

/// Returns the visitor, which serves the dashboard, and its address.
fn sign_in_with(chromium: &mut Chromium, lab: &Lab) -> (Visitor, String) {
    let visitor = Visitor::new(lab, "m1", "alice").unwrap();
    let base = format!("http://127.0.0.1:{}", visitor.port);
    chromium.open(&format!("{base}{}", visitor.link)).unwrap();
    eventually("the browser is signed in", || {
        ensure!(chromium.evaluate("document.querySelector('#health') !== null")? == true, "it is not");
        Ok(())
    });
    (visitor, base)
}

#[test]
#[ignore = "needs root"]
fn an_open_page_equals_a_fresh_load_or_says_why_not() {
    let Some(mut chromium) = Chromium::start().unwrap() else {
        return left_out("chromium");
    };
    let lab = Lab::up(2, 0, &[]);
    let folder = skep_tests::shared_folder();
    let file = folder.path().join("compose.yml");
    let (_visitor, base) = sign_in_with(&mut chromium, &lab);
    let proof = chromium.evaluate("localStorage.getItem('proof')").unwrap();
    let url = |path: &str| format!("{base}{path}?_={}", proof.as_str().unwrap());
    let shows = |chromium: &mut Chromium, text: &str| {
        eventually(text, || {
            let shown = chromium.evaluate("document.body.innerText")?;
            ensure!(shown.to_string().contains(text), "{shown}");
            Ok(())
        });
    };
    let pages = ["/services", "/", "/networks", "/routes", "/events", "/stacks/shop"];
    // Each apply replaces the stack's only service by another one. The first page is opened on an empty cluster.
    for (number, path) in pages.into_iter().enumerate() {
        chromium.open(&url(path)).unwrap();
        let service = format!("web{number}: {{image: skep/whoami, x-route: 'http://web{number}.test'}}");
        std::fs::write(&file, format!("services: {{{service}}}")).unwrap();
        lab.skep("m1", &format!("apply --wait=ready --prune --stack shop -f {}", file.display())).unwrap();
        eventually(&format!("{path} is what a fresh load has"), || {
            let texts = chromium.evaluate(LIVE_AND_LOADED)?;
            ensure!(texts[0] == texts[1], "{}\n{}", texts[0], texts[1]);
            ensure!(texts[0].to_string().contains(&format!("web{number}")), "{}", texts[0]);
            Ok(())
        });
    }
    chromium.open(&url("/nodes")).unwrap();
    lab.lab("kill m2").unwrap();
    shows(&mut chromium, "not known without a leader");
    lab.lab("start m2").unwrap();
    eventually("the sessions end", || lab.skep("m1", "dashboard --end-sessions").map(drop));
    shows(&mut chromium, "Your session has ended");
}

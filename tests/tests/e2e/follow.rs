//! Stacks that the cluster deploys from a git server.
#![expect(clippy::unwrap_used, reason = "a test that cannot be set up fails")]

use std::io::Write;
use std::process::{Command, Stdio};

use anyhow::ensure;
use serde_json::Value;
use skep_tests::git::{GitServer, TOKEN};
use skep_tests::{Lab, eventually, images};

const COMPOSE: &str = "
services:
  web:
    build: .
    command: sh -c 'cat /version /run/secrets/word /site/note > /tmp/index.html && exec httpd -f -p 80 -h /tmp'
    stop_grace_period: 0s
    secrets: [word]
    volumes: ['./site:/site:ro']
    ports: [30080:80]
secrets: {word: {file: word.age}}
";

struct Shop {
    lab: Lab,
    git: GitServer,
}

impl Shop {
    fn new(managers: u16) -> Option<Self> {
        let lab = Lab::up(managers, 0, &["--daemon-arg=--dashboard=0.0.0.0:7443"]);
        let shop = Self { git: GitServer::start(&lab).unwrap()?, lab };
        images::load_busybox(&shop.lab);
        std::fs::create_dir(shop.git.tree().join("site")).unwrap();
        shop.write(&[("compose.yml", COMPOSE), ("Dockerfile", "FROM busybox:test\nCOPY version /\n")]);
        shop.write(&[("version", "one "), ("site/note", " sent"), ("word", "sesame")]);
        let word = shop.git.tree().join("word");
        shop.lab.skep("m1", &["secret", "encrypt", "--stack", "shop", word.to_str().unwrap()]).unwrap();
        std::fs::remove_file(word).unwrap();
        Some(shop)
    }

    fn write(&self, files: &[(&str, &str)]) {
        files.iter().for_each(|(name, text)| std::fs::write(self.git.tree().join(name), text).unwrap());
    }

    /// Whether `skep stack follow` succeeds, and what it prints.
    fn follow(&self, arguments: &[&str], input: &str) -> (bool, String) {
        let mut command =
            self.lab.skep_command("m1", &[&["stack", "follow", "shop", "--interval", "0s"], arguments].concat());
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }

    /// The status of a request to the webhook, as GitLab sends it.
    fn hook(&self, node: &str, secret: &str) -> String {
        let url = format!("https://{}:7443/skep/hooks/shop", self.lab.address(node));
        let mut curl = Command::new("curl");
        curl.args(["-q", "-sk", "--noproxy", "*", "-d", "{}", "-o", "/dev/null", "-w", "%{http_code}", &url]);
        String::from_utf8(curl.arg("-H").arg(format!("X-Gitlab-Token: {secret}")).output().unwrap().stdout).unwrap()
    }

    /// Waits until the cluster is done with a commit. Returns why it has failed, or nothing.
    fn outcome(&self, node: &str, commit: &str) -> String {
        let mut failure = String::new();
        eventually("the commit has its result", || {
            let state: Value = serde_json::from_str(&self.lab.skep(node, "stack following shop --json")?)?;
            let id = state["last"]["commit"]["id"].as_str().unwrap_or_default();
            ensure!(id.starts_with(commit) && state["is_pending"] == false, "{state}");
            state["last"]["failure"].as_str().unwrap_or_default().clone_into(&mut failure);
            Ok(())
        });
        failure
    }

    fn serves(&self, node: &str, page: &str) {
        eventually("the site has the version", || {
            let answer = self.lab.http(node, 30080, "/")?;
            ensure!(answer.ends_with(page), "{answer}");
            Ok(())
        });
    }
}

fn field<'a>(output: &'a str, name: &str) -> &'a str {
    output.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_else(|| panic!("{output}")).trim()
}

#[test]
#[ignore = "needs root"]
fn commits_are_deployed_by_ssh_also_when_the_leader_dies_and_a_rollback_holds() {
    let Some(shop) = Shop::new(3) else { return };
    let (lab, git) = (&shop.lab, &shop.git);
    let first = git.commit("First", &[]).unwrap();
    let (is_done, said) = shop.follow(&[&git.ssh_url], "");
    assert!(!is_done && said.contains("add it to the repository's deploy keys"), "{said}");
    let secret = field(&said, "Webhook secret:");
    git.authorize(field(&said, "Deploy key:")).unwrap();
    assert_eq!([shop.hook("m2", "guess"), shop.hook("m2", secret)], ["401", "202"]);
    assert_eq!(shop.outcome("m1", &first), "");
    shop.serves("m1", "one sesame sent");
    let history = lab.skep("m1", "stack history shop").unwrap();
    assert!(history.contains(&format!("commit {first} by Ann: First")), "{history}");

    // A forced push is deployed like any other. The leader dies as soon as it has changed the service.
    let nodes = lab.docker("m1", &["node", "ls", "--format", "{{.ManagerStatus}} {{.Hostname}}"]).unwrap();
    let leader = field(&nodes, "Leader");
    let other = if leader == "m1" { "m2" } else { "m1" };
    lab.detect_failures();
    shop.write(&[("version", "two ")]);
    let second = git.commit("Second", &["--amend"]).unwrap();
    assert_eq!(shop.hook(other, secret), "202");
    eventually("the apply has begun", || {
        ensure!(lab.skep(other, "stack history shop")?.contains(&second));
        Ok(())
    });
    lab.lab(&["kill", leader]).unwrap();
    assert_eq!(shop.outcome(other, &second), "");
    shop.serves(other, "two sesame sent");
    lab.lab(&["start", leader]).unwrap();
    // It may be the only node with the first image.
    crate::earlier_release::wait_until_whole(lab, other);

    lab.skep(other, "stack rollback shop 1").unwrap();
    assert_eq!(shop.hook(other, secret), "202");
    assert_eq!(shop.outcome(other, &second), "");
    shop.serves(other, "one sesame sent");
    lab.skep(other, "stack rm shop").unwrap();
    assert_eq!(shop.hook(other, secret), "401");
}

#[test]
#[ignore = "needs root"]
fn a_repository_reaches_nothing_of_the_manager_and_a_failed_commit_leaves_the_old_release() {
    let Some(shop) = Shop::new(1) else { return };
    let (lab, git) = (&shop.lab, &shop.git);
    git.commit("First", &[]).unwrap();
    let certificate = git.certificate();
    let arguments = [&git.https_url, "--password-stdin", "--ca-file", certificate.to_str().unwrap()];
    let (is_done, said) = shop.follow(&arguments, "wrong");
    assert!(!is_done && said.contains("the server refuses the login"), "{said}");
    let (is_done, said) = shop.follow(&arguments, TOKEN);
    assert!(is_done, "{said}");
    let secret = field(&said, "Webhook secret:");
    assert!(!lab.skep("m1", "stack following --json").unwrap().contains(TOKEN));

    let of_manager = lab.root("m1").join("private.env");
    std::fs::write(&of_manager, "A=1\n").unwrap();
    std::os::unix::fs::symlink(&of_manager, git.tree().join("link")).unwrap();
    let with = |line: &str| COMPOSE.replace("    build: .\n", &format!("    build: .\n    {line}\n"));
    for (compose, reason) in [
        (with("env_file: link"), "it is a link to"),
        (with(&format!("env_file: {}", of_manager.display())), "private.env"),
        (with("environment: {A: '${PATH:?it has no variables}'}"), "it has no variables"),
        (COMPOSE.replace("./site:", "./link:"), "leads out of the repository"),
        (with("privileged: true"), "cannot use privileges"),
        (COMPOSE.replace("sh -c 'cat", "sh -c 'exit 3; cat"), "the stack is back at revision 1"),
    ] {
        shop.write(&[("compose.yml", &compose)]);
        let commit = git.commit("Next", &[]).unwrap();
        assert_eq!(shop.hook("m1", secret), "202");
        let failure = shop.outcome("m1", &commit);
        assert!(failure.contains(reason), "{compose}\n{failure}");
    }
    shop.serves("m1", "one sesame sent");
    let doctor = lab.skep_command("m1", "doctor").output().unwrap();
    assert!(String::from_utf8_lossy(&doctor.stdout).contains("of the stack shop was not deployed"), "{doctor:?}");

    shop.write(&[("compose.yml", COMPOSE)]);
    let file = git.tree().join("compose.yml");
    let stolen = lab.skep("m1", &["apply", "--dry-run", "--stack", "blog", "-f", file.to_str().unwrap()]).unwrap_err();
    assert!(format!("{stolen:#}").contains("it is for the stack shop"), "{stolen:#}");
}

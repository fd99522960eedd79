//! Stacks that the cluster deploys from a git server.

use std::io::Write;
use std::process::{Command, Stdio};

use anyhow::ensure;
use serde_json::Value;
use skep_tests::git::{GitServer, TOKEN};
use skep_tests::registry::{LAB_SUBNETS, PASSWORD, Registry, USER};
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
        let lab = Lab::up(managers, 0, &["--daemon-arg=--dashboard=0.0.0.0:7443", "--insecure-registry", LAB_SUBNETS]);
        let shop = Self { git: GitServer::start(&lab).unwrap()?, lab };
        images::load_busybox(&shop.lab);
        std::fs::create_dir(shop.git.tree().join("site")).unwrap();
        shop.write(&[
            ("compose.yml", COMPOSE),
            ("Dockerfile", "FROM busybox:test\nCOPY version /\nRUN cat /proc/uptime >/built\n"),
        ]);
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

    /// Commits files and calls the webhook. Returns the outcome.
    fn push(&self, node: &str, secret: &str, files: &[(&str, &str)]) -> String {
        self.write(files);
        let commit = self.git.commit("Next", &[]).unwrap();
        assert_eq!(self.hook(node, secret), "202");
        self.outcome(node, &commit)
    }

    /// Follows by HTTPS.
    fn follow_web(&self, arguments: &[&str]) -> (bool, String) {
        let certificate = self.git.certificate();
        let access = [&self.git.https_url, "--password-stdin", "--ca-file", certificate.to_str().unwrap()];
        self.follow(&[&access, arguments].concat(), TOKEN)
    }

    fn shows(&self, node: &str, text: &str) {
        eventually(text, || {
            let state = self.lab.skep(node, "stack following shop")?;
            ensure!(state.contains(text), "{state}");
            Ok(())
        });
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
    let lab = &shop.lab;
    let git = &shop.git;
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
    crate::earlier_release::wait_until_whole(lab, other);

    // Without a cache, as under a new leader, a build would give another image.
    lab.nodes().iter().for_each(|node| drop(lab.skep(node, "builder prune -af").unwrap()));
    assert_eq!(shop.push(other, secret, &[("README", "1")]), "");
    shop.shows(other, "stack shop: no changes");

    lab.skep(other, "stack rollback shop 1").unwrap();
    assert_eq!(shop.push(other, secret, &[("README", "2")]), "");
    shop.shows(other, "rolled back");
    shop.serves(other, "one sesame sent");
    assert_eq!(shop.push(other, secret, &[("site/note", " again")]), "");
    shop.serves(other, "two sesame again");
    lab.skep(other, "stack rm shop").unwrap();
    assert_eq!(shop.hook(other, secret), "401");
}

#[test]
#[ignore = "needs root"]
fn a_repository_reaches_nothing_of_the_manager_and_a_failed_commit_leaves_the_old_release() {
    let Some(shop) = Shop::new(1) else { return };
    let lab = &shop.lab;
    let git = &shop.git;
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
    shop.write(&[("other.age", include_str!("../../../manager/stacks/src/sealed/testdata/by-age.txt"))]);
    let with = |line: &str| COMPOSE.replace("    build: .\n", &format!("    build: .\n    {line}\n"));
    for (compose, reason) in [
        (with("env_file: link"), "it is a link to"),
        (with(&format!("env_file: {}", of_manager.display())), "private.env"),
        (with("environment: {A: '${PATH:?it has no variables}'}"), "it has no variables"),
        (COMPOSE.replace("./site:", "./link:"), "leads out of the repository"),
        (COMPOSE.replace("word.age", "other.age"), "it is for another key"),
        (COMPOSE.replace("build: .", "build: {secrets: [word]}\n    image: busybox:test"), "--no-build"),
        (with("privileged: true"), "option:privileged is not approved"),
        (COMPOSE.replace("sh -c 'cat", "sh -c 'exit 3; cat"), "back at the earlier version: shop_web"),
    ] {
        let failure = shop.push("m1", secret, &[("compose.yml", &compose)]);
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

/// A service that does nothing, and whose updates are not watched for long.
fn idle(keys: &str) -> String {
    let quick = "command: sleep 999, stop_signal: SIGKILL, deploy: {update_config: {monitor: 1ms}}";
    format!("services:\n  web: {{{quick}, {keys}}}\n")
}

#[test]
#[ignore = "needs root"]
fn a_running_stack_is_followed_with_its_variables_and_approved_rights_which_end_with_it() {
    let Some(shop) = Shop::new(1) else { return };
    let lab = &shop.lab;
    let git = &shop.git;
    let path = |name: &str| git.tree().join(name).display().to_string();
    let compose = idle(
        "build: ., image: team/app, ports: ['8080:80'], volumes: ['/etc/passwd:/p:ro'], env_file: app.env, \
         environment: {WORD: '${WORD}', DEBUG: '${DEBUG:-1}'}",
    );
    shop.write(&[
        ("compose.yml", &compose),
        (".gitignore", "*.env"),
        (".env", "WORD=planted\nDEBUG=0"),
        ("app.env", "KEY=sealed"),
    ]);
    lab.skep("m1", &["secret", "encrypt", "--stack", "shop", &path("app.env")]).unwrap();
    git.commit("First", &[]).unwrap();
    lab.skep("m1", &["apply", "-f", &path("compose.yml")]).unwrap();
    let values = || lab.skep("m1", &["service", "exec", "shop_web", "sh", "-c", "echo $WORD $DEBUG $KEY"]).unwrap();
    let refusal = |words: &str| format!("{:#}", lab.skep("m1", words).unwrap_err());

    let (is_done, said) = shop.follow_web(&[]);
    let approval = "stack retry shop --allow port:8080 --allow read:/etc/passwd --allow image:team/app";
    assert!(!is_done && said.contains(approval), "{said}");
    // The commit lacks `.env`, and gets that of the apply.
    lab.skep("m1", approval).unwrap();
    lab.skep("m1", "stack follow shop --file compose.yml").unwrap();
    assert_eq!(values().trim(), "planted 0 sealed");
    // The address, the token and the authority stay.
    let (is_done, said) = shop.follow(&["--env-file", &path(".env")], "");
    assert!(is_done && said.contains("stack shop: "), "{said}");
    assert_eq!(values().trim(), "planted 0 sealed");
    assert_eq!(lab.skep("m1", "stack variables shop --unset DEBUG").unwrap().trim(), "WORD");
    let failure = shop.push("m1", field(&said, "Webhook secret:"), &[(".gitignore", "app.env"), (".env", "")]);
    assert!(failure.contains("--accept-loss DEBUG"), "{failure}");
    lab.skep("m1", "stack retry shop --accept-loss DEBUG").unwrap();
    assert_eq!(values().trim(), "planted 1 sealed");
    assert!(!lab.skep("m1", "stack following --json").unwrap().contains("planted"));
    let failure = shop.push("m1", field(&said, "Webhook secret:"), &[("compose.yml", &compose.replace(":ro", ""))]);
    assert!(failure.contains("write:/etc/passwd"), "{failure}");

    lab.docker("m1", "stack rm shop").unwrap();
    assert!(refusal("stack following shop").contains("follows no repository"));
    assert_eq!(["variables", "rights"].map(|what| lab.skep("m1", &["stack", what, "shop"]).unwrap()), ["", ""]);
}

#[test]
#[ignore = "needs root"]
fn late_images_are_waited_for_and_a_revert_ends_a_build_and_a_release() {
    let Some(shop) = Shop::new(1) else { return };
    let lab = &shop.lab;
    let git = &shop.git;
    let registry = Registry::start();
    let dir = tempfile::tempdir().unwrap();
    let server = format!("{}:{}", lab.gateway(), registry.port());
    let layer = images::busybox_layer(dir.path());
    lab.skep("m1", &format!("registry login {server} -u {USER} -p {PASSWORD} --stack shop")).unwrap();
    let compose = format!("{}  tool: {{image: '{server}/tool:1', stop_signal: SIGKILL}}\n", idle("build: ."));
    let dockerfile = format!("FROM {server}/base:1\n");
    let good = [("compose.yml", &*compose), ("Dockerfile", &dockerfile)];
    shop.write(&good);
    git.commit("First", &[]).unwrap();
    let (is_done, said) = shop.follow_web(&[]);
    assert!(!is_done && said.contains("for shop_tool is not available") && said.contains("keeps trying"), "{said}");
    let secret = field(&said, "Webhook secret:");
    registry.push("tool", "1", &layer, &["sleep", "999"]).unwrap();
    assert_eq!(shop.hook("m1", secret), "202");
    shop.shows("m1", "for shop_web is not available");
    registry.push("base", "1", &layer, &["true"]).unwrap();
    shop.shows("m1", "Status:      deployed");

    let endless_build = format!("{dockerfile}RUN [\"/bin/sleep\", \"999\"]");
    let never_ready = format!("{compose}  slow: {{extends: tool, healthcheck: {{test: 'false', start_period: 1h}}}}");
    for (file, phase) in [(("Dockerfile", &*endless_build), "building"), (("compose.yml", &never_ready), "releasing")] {
        shop.write(&[file]);
        let bad = git.commit("Bad", &[]).unwrap();
        assert_eq!(shop.hook("m1", secret), "202");
        shop.shows("m1", &format!("{bad} by Ann: Bad\nStatus:      in progress: {phase}"));
        assert_eq!(shop.push("m1", secret, &good), "");
    }
    assert!(!lab.skep("m1", "service ls").unwrap().contains("shop_slow"));
}

#[test]
#[ignore = "needs root"]
fn a_tag_of_a_repository_with_sha256_submodules_and_lfs_is_deployed_whole() {
    /// Of the text `image`.
    const OID: &str = "6105d6cc76af400325e94d588ce511be5bfdbb73b437dc51eca43917d7a43e3d";
    let Some(shop) = Shop::new(1) else { return };
    let lab = &shop.lab;
    let git = &shop.git;
    let run = |words: &str| git.git(&words.split(' ').collect::<Vec<_>>()).unwrap();
    std::fs::remove_dir_all(git.tree().join(".git")).unwrap();
    run("init -q --object-format=sha256");
    for module in ["site/lib", "site/skipped"] {
        run(&format!("init -q --object-format=sha256 {module}"));
        shop.write(&[(&format!("{module}/part"), "part ")]);
        ["add part", "commit -qm Part"].iter().for_each(|words| drop(run(&format!("-C {module} {words}"))));
    }
    let modules = format!(
        "[submodule \"a\"]\npath = site/lib\nurl = {}/site/lib\n\
         [submodule \"b\"]\npath = site/skipped\nurl = ../missing\nupdate = none\n",
        git.ssh_url
    );
    shop.write(&[
        ("compose.yml", &idle("image: 'busybox:test', volumes: ['./site:/site:ro']")),
        (".gitmodules", &modules),
        (".gitattributes", "*.png filter=lfs -text"),
        ("site/logo.png", &format!("version https://git-lfs.github.com/spec/v1\noid sha256:{OID}\nsize 5\n")),
    ]);
    git.commit("First", &[]).unwrap();
    run("tag -a v1 -m First");
    shop.write(&[("site/logo.png", "later")]);
    git.commit("After the tag", &[]).unwrap();

    std::fs::write(git.lfs_object(OID), "wrong").unwrap();
    let (is_done, said) = shop.follow_web(&["--branch", "v1"]);
    assert!(!is_done && said.contains("site/logo.png of Git LFS: the server sends another content"), "{said}");
    std::fs::write(git.lfs_object(OID), "image").unwrap();
    let (is_done, said) = shop.follow(&[], "");
    assert!(!is_done && said.contains("the submodule site/lib: the server refuses the stack's key"), "{said}");
    let key = git.tree().join("../rsa").display().to_string();
    assert!(
        Command::new("ssh-keygen")
            .args(["-q", "-t", "rsa", "-b", "2048", "-N", "", "-f", &key])
            .status()
            .unwrap()
            .success()
    );
    git.authorize(&std::fs::read_to_string(format!("{key}.pub")).unwrap()).unwrap();
    let (is_done, said) = shop.follow(&["--ssh-key", &key], "");
    assert!(is_done, "{said}");
    assert_eq!(lab.skep("m1", "service exec shop_web cat /site/lib/part /site/logo.png").unwrap(), "part image");
}

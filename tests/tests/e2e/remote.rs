//! The API over TCP with client certificates, and the settings of a `daemon.json`.

use std::io::Read;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use anyhow::ensure;
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use skep_tests::terminal::Terminal;
use skep_tests::{Lab, Programs, docker_program, eventually, images};

/// A CA that writes the files that Docker clients expect: `ca.pem`, `cert.pem`, `key.pem`.
struct Authority(Issuer<'static, KeyPair>, String);

impl Authority {
    fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let pem = params.self_signed(&key).unwrap().pem();
        Self(Issuer::new(params, key), pem)
    }

    fn write(&self, dir: &Path, name: &str, purpose: ExtendedKeyUsagePurpose) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.extended_key_usages = vec![purpose];
        std::fs::create_dir_all(dir).unwrap();
        std::fs::write(dir.join("ca.pem"), &self.1).unwrap();
        std::fs::write(dir.join("key.pem"), key.serialize_pem()).unwrap();
        std::fs::write(dir.join("cert.pem"), params.signed_by(&key, &self.0).unwrap().pem()).unwrap();
    }
}

/// A client without settings of its own, apart from what it is given.
fn client(program: &Path, home: &Path, words: &str) -> Command {
    let mut command = Command::new(program);
    command.args(shlex::split(words).unwrap()).env("DOCKER_CONFIG", home).env("HOME", home).stdin(Stdio::null());
    for name in ["DOCKER_HOST", "DOCKER_CONTEXT", "DOCKER_TLS_VERIFY", "DOCKER_CERT_PATH"] {
        // Empty is as good as missing, and a terminal needs values.
        command.env(name, "");
    }
    command
}

fn printed(output: &Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

fn complaint(output: &Output) -> String {
    assert!(!output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Certificates, a `daemon.json` that names those of the daemon, and a lab that uses it.
fn lab(dir: &Path) -> (Lab, Authority) {
    let authority = Authority::new();
    let server = dir.join("server");
    authority.write(&server, "elsewhere", ExtendedKeyUsagePurpose::ServerAuth);
    authority.write(&dir.join("client"), "someone", ExtendedKeyUsagePurpose::ClientAuth);
    let file = dir.join("daemon.json");
    let content = serde_json::json!({
        "tlsverify": true, "tlscacert": server.join("ca.pem"), "tlscert": server.join("cert.pem"),
        "tlskey": server.join("key.pem"), "bip": "10.123.0.5/24", "mtu": 1380, "dns": ["192.0.2.53"],
        "dns-search": ["corp.example"], "default-ulimits": {"nofile": {"Name": "nofile", "Soft": 777, "Hard": 888}},
        "default-address-pools": [{"base": "10.124.0.0/16", "size": 24}], "no-new-privileges": true,
        "storage-driver": "overlay2", "live-restore": true
    });
    std::fs::write(&file, content.to_string()).unwrap();
    let file = format!("--daemon-arg=--config-file={}", file.display());
    let lab = Lab::up(1, 0, &["--no-cluster", "--daemon-arg=--host=tcp://0.0.0.0", &file]);
    images::load_busybox(&lab);
    (lab, authority)
}

#[test]
#[ignore = "needs root"]
fn clients_with_a_certificate_use_the_api_over_tcp_and_others_do_not() {
    let dir = skep_tests::shared_folder();
    let (lab, authority) = lab(dir.path());
    let host = format!("tcp://{}:2376", lab.address("m1"));
    let docker = docker_program();
    let skep = Programs::current().skep;
    let home = dir.path().join("client");
    let run = |program: &Path, words: &str| client(program, &home, words).output().unwrap();
    let version = format!("--tlsverify -H {host} version --format '{{{{.Server.Version}}}}'");

    // The daemon's certificate is for another name, until it is replaced.
    assert!(complaint(&run(&docker, &version)).contains("certificate"));
    assert!(complaint(&run(&skep, &version)).contains("certificate"));
    authority.write(&dir.path().join("server"), &lab.address("m1"), ExtendedKeyUsagePurpose::ServerAuth);
    let own = lab.docker("m1", "version --format {{.Server.Version}}").unwrap();
    assert_eq!(printed(&run(&docker, &version)), own.trim());
    assert_eq!(printed(&run(&skep, &version)), own.trim());

    let by_variables = |program: &Path| {
        let mut command = client(program, dir.path(), "ps -q");
        command.env("DOCKER_HOST", &host).env("DOCKER_TLS_VERIFY", "1").env("DOCKER_CERT_PATH", &home);
        printed(&command.output().unwrap())
    };
    assert_eq!((by_variables(&docker), by_variables(&skep)), (String::new(), String::new()));
    let files = home.display();
    let create =
        format!("context create far --docker host={host},ca={files}/ca.pem,cert={files}/cert.pem,key={files}/key.pem");
    printed(&run(&docker, &create));
    for program in [&docker, &skep] {
        assert_eq!(printed(&run(program, "--context far ps -q")), "");
    }

    let stranger = dir.path().join("stranger");
    Authority::new().write(&stranger, "someone", ExtendedKeyUsagePurpose::ClientAuth);
    std::fs::copy(home.join("ca.pem"), stranger.join("ca.pem")).unwrap();
    for program in [&docker, &skep] {
        complaint(&client(program, &stranger, &version).output().unwrap());
        std::fs::rename(stranger.join("cert.pem"), stranger.join("none.pem")).unwrap();
        complaint(&client(program, &stranger, &version).output().unwrap());
        std::fs::rename(stranger.join("none.pem"), stranger.join("cert.pem")).unwrap();
        complaint(&run(program, &format!("-H {host} ps")));
    }

    // The daemon closes a connection that sends nothing.
    let mut silent = TcpStream::connect((lab.address("m1"), 2376)).unwrap();
    silent.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    assert_eq!(silent.read(&mut [0; 1]).unwrap(), 0);
}

#[test]
#[ignore = "needs root"]
fn streams_work_over_tls_in_both_directions() {
    let dir = skep_tests::shared_folder();
    let (lab, authority) = lab(dir.path());
    let home = dir.path().join("client");
    authority.write(&dir.path().join("server"), &lab.address("m1"), ExtendedKeyUsagePurpose::ServerAuth);
    let input = dir.path().join("input");
    std::fs::write(&input, vec![b'x'; 3 << 20]).unwrap();
    for program in [docker_program(), Programs::current().skep] {
        let command =
            |words: &str| client(&program, &home, &format!("--tlsverify -H tcp://{}:2376 {words}", lab.address("m1")));
        let run = |words: &str| printed(&command(words).output().unwrap());
        run("run -d --name box busybox:test sh -c 'echo first; sleep 1000'");
        // The process responds and exits only after its input reaches EOF.
        for words in ["exec -i box sh -c 'wc -c; echo end'", "run --rm -i busybox:test sh -c 'wc -c; echo end'"] {
            let output = command(words).stdin(std::fs::File::open(&input).unwrap()).output().unwrap();
            assert_eq!(printed(&output), format!("{}\nend", 3 << 20), "{words}");
        }
        // Output that ends while input is still sent is complete.
        let mut ends = command("exec -i box sh -c 'head -c 5; yes | head -c 100000'");
        let output = ends.stdin(std::fs::File::open(&input).unwrap()).output().unwrap();
        assert_eq!(output.stdout.len(), 100_005);

        let mut shell = Terminal::start(&command("exec -it box sh")).unwrap();
        shell.type_in("echo $((6 * 7)).\n").unwrap();
        shell.shows("42.");
        shell.type_in("exit 3\n").unwrap();
        assert_eq!(shell.end().code(), Some(3));

        let mut logs = command("logs -f box").stdout(Stdio::piped()).spawn().unwrap();
        let mut line = [0; 6];
        logs.stdout.as_mut().unwrap().read_exact(&mut line).unwrap();
        assert_eq!(&line, b"first\n");
        run("rm -f box");
        assert!(logs.wait().unwrap().success());
    }
}

#[test]
#[ignore = "needs root"]
fn a_daemon_json_is_applied() {
    let dir = skep_tests::shared_folder();
    let (lab, _) = lab(dir.path());
    let run = |script: &str| lab.docker("m1", &["run", "--rm", "busybox:test", "sh", "-c", script]).unwrap();
    assert_eq!(run("ulimit -Sn; ulimit -Hn; cat /sys/class/net/eth0/mtu"), "777\n888\n1380\n");
    assert!(run("cat /etc/resolv.conf").contains("search corp.example\n"));
    assert!(run("ip route").contains("default via 10.123.0.5 "));
    assert!(run("grep NoNewPrivs /proc/self/status").contains('1'));
    lab.docker("m1", "network create own").unwrap();
    let own = lab.inspect("m1", "network", "own").unwrap();
    assert_eq!(own["IPAM"]["Config"][0]["Subnet"], "10.124.0.0/24");
    eventually("the log names what changes nothing", || {
        ensure!(lab.logs().contains("live-restore changes nothing"), "{}", lab.logs());
        Ok(())
    });
}

#[test]
fn wrong_settings_end_the_daemon_with_a_sentence() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("daemon.json");
    let validate = |content: &str, flags: &str| {
        std::fs::write(&file, content).unwrap();
        let words = format!("daemon --validate --config-file {} {flags}", file.display());
        let output = client(&Programs::current().skep, dir.path(), &words).output().unwrap();
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let (code, text) = validate(r#"{"debug": true, "exec-opts": ["native.cgroupdriver=cgroupfs"]}"#, "");
    assert_eq!((code, text.as_str()), (Some(0), "configuration OK\n"));
    let (code, text) = validate(r#"{"exec-opts": ["native.cgroupdriver=systemd"]}"#, "");
    assert!(code == Some(0) && text.starts_with("exec-opts changes nothing"), "{text}");
    for (content, flags, said) in [
        (r#"{"nope": 1}"#, "", "don't match any configuration option: nope"),
        (r#"{"userns-remap": "default"}"#, "", "userns-remap: \"default\" is not supported"),
        (r#"{"hosts": ["fd://"]}"#, "-H unix:///x", "specified both as a flag and in the configuration file: hosts"),
        (r#"{"hosts": ["tcp://0.0.0.0"]}"#, "", "--allow-plain-tcp"),
    ] {
        let (code, text) = validate(content, flags);
        assert_eq!(code, Some(64), "{text}");
        assert!(text.contains(said), "{text}");
    }
    Authority::new().write(dir.path(), "a", ExtendedKeyUsagePurpose::ServerAuth);
    let missing = "--tlsverify --tlscacert /missing.pem";
    assert!(validate("{}", missing).1.contains("cannot read /missing.pem"));
}

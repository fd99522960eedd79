//! Credentials for registries, in the file that Docker's client uses too: `$DOCKER_CONFIG/config.json`, else
//! `~/.docker/config.json` (docker/cli `config/configfile`). Where the file names credential helpers (`credsStore`,
//! `credHelpers`), those are used (docker/docker-credential-helpers, "Development").

use std::fs;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, bail, ensure};
use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE};
use serde_json::{Value, json};
use skep_io::file::{self, Kind};
use skep_proto::reference::{DEFAULT_REGISTRY, DEFAULT_REGISTRY_HOST, DEFAULT_SERVER, server_host, split_registry};

/// With this user name, the password is an identity token.
const TOKEN: &str = "<token>";

#[derive(Debug)]
pub struct Credentials {
    /// Empty for a process without a home.
    path: PathBuf,
    content: Value,
}

#[cfg_attr(test, derive(Debug, PartialEq))]
pub struct Login {
    pub user: String,
    /// A password, or with the user `<token>` an identity token.
    pub secret: String,
}

impl Credentials {
    /// Reads the file; a missing one counts as empty.
    pub fn read() -> anyhow::Result<Self> {
        let dir = std::env::var_os("DOCKER_CONFIG").filter(|d| !d.is_empty()).map(PathBuf::from);
        let home = || std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".docker"));
        Self::at(dir.or_else(home).map(|dir| dir.join("config.json")).unwrap_or_default())
    }

    fn at(path: PathBuf) -> anyhow::Result<Self> {
        let content = match fs::read(&path) {
            Ok(bytes) => {
                serde_json::from_slice(&bytes).with_context(|| format!("{} is not valid JSON", path.display()))?
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => json!({}),
            Err(error) => return Err(error).with_context(|| format!("reading {}", path.display())),
        };
        ensure!(Value::is_object(&content), "{} does not hold a JSON object", path.display());
        Ok(Self { path, content })
    }

    /// The credential helper for a registry, if one is configured.
    fn helper(&self, server: &str) -> Option<&str> {
        let own = self.content["credHelpers"][server].as_str().or_else(|| self.content["credsStore"].as_str());
        own.filter(|helper| !helper.is_empty())
    }

    /// The login for a registry.
    ///
    /// # Errors
    /// When the credential helper fails.
    pub fn get(&self, server: &str) -> anyhow::Result<Option<Login>> {
        let Some(helper) = self.helper(server) else { return Ok(self.entry(server)) };
        match run_helper(helper, "get", server)? {
            Ok(answer) => {
                let answer: Value = serde_json::from_slice(&answer)
                    .with_context(|| format!("docker-credential-{helper} did not return JSON"))?;
                let text = |key: &str| answer[key].as_str().unwrap_or_default().to_owned();
                let login = Login { user: text("Username"), secret: text("Secret") };
                Ok((!login.user.is_empty()).then_some(login))
            }
            // The helper has no credentials for this registry.
            Err(error) if error.contains("not found") => Ok(None),
            Err(error) => bail!("docker-credential-{helper} failed to return the credentials of {server}: {error}"),
        }
    }

    /// Older files name a registry by a URL such as `https://HOST/v1/` (docker/cli `config/credentials/file_store.go`).
    fn entry(&self, server: &str) -> Option<Login> {
        let auths = self.content["auths"].as_object()?;
        let is_it = |key: &&String| key_of(key) == key_of(server);
        let entry = auths.get(server).or_else(|| auths.get(auths.keys().find(is_it)?))?;
        // `az acr login` and others store a token in place of a password.
        if let Some(token) = entry["identitytoken"].as_str().filter(|token| !token.is_empty()) {
            return Some(Login { user: TOKEN.to_owned(), secret: token.to_owned() });
        }
        if let Some(encoded) = entry["auth"].as_str().filter(|e| !e.is_empty()) {
            let plain = String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()?;
            let (user, password) = plain.split_once(':')?;
            return Some(Login { user: user.to_owned(), secret: password.trim_end_matches('\0').to_owned() });
        }
        Some(Login { user: entry["username"].as_str()?.to_owned(), secret: entry["password"].as_str()?.to_owned() })
    }

    /// Stores user and password for a registry.
    ///
    /// # Errors
    /// When the credential helper fails, or the file cannot be written.
    pub fn put(&mut self, server: &str, user: &str, password: &str) -> anyhow::Result<()> {
        if let Some(helper) = self.helper(server) {
            let given = json!({"ServerURL": server, "Username": user, "Secret": password});
            if let Err(error) = run_helper(helper, "store", &given.to_string())? {
                bail!(
                    "docker-credential-{helper}, which {} names, failed to store the credentials: {error}",
                    self.path.display()
                );
            }
            // Clients read an empty entry as "logged in".
            self.set_entry(server, json!({}));
            return self.write();
        }
        let encoded = BASE64_STANDARD.encode(format!("{user}:{password}"));
        self.set_entry(server, json!({"auth": encoded}));
        self.write()
    }

    fn set_entry(&mut self, server: &str, entry: Value) {
        if !self.content["auths"].is_object() {
            self.content["auths"] = json!({});
        }
        self.content["auths"][server] = entry;
    }

    /// Removes the credentials for a registry. False when there were none.
    ///
    /// # Errors
    /// When the credential helper fails, or the file cannot be written.
    pub fn forget(&mut self, server: &str) -> anyhow::Result<bool> {
        if let Some(helper) = self.helper(server)
            && let Err(error) = run_helper(helper, "erase", server)?
            && !error.contains("not found")
        {
            bail!("docker-credential-{helper} failed to remove the credentials of {server}: {error}");
        }
        let known = self.content["auths"].as_object_mut().is_some_and(|all| all.remove(server).is_some());
        if known {
            self.write()?;
        }
        Ok(known)
    }

    /// Replaces the file atomically; only its owner may read it.
    fn write(&self) -> anyhow::Result<()> {
        let dir = self.path.parent().context("a login has no place to be stored: set HOME or DOCKER_CONFIG")?;
        fs::create_dir_all(dir).with_context(|| format!("creating {}", dir.display()))?;
        file::replace(&self.path, &serde_json::to_vec_pretty(&self.content)?, Kind::SharedSecret)
            .with_context(|| format!("writing {}", self.path.display()))
    }
}

/// Runs `docker-credential-HELPER VERB` with one line of input. The inner error is what a failing helper printed.
fn run_helper(helper: &str, verb: &str, input: &str) -> anyhow::Result<Result<Vec<u8>, String>> {
    let program = format!("docker-credential-{helper}");
    // A name, not a path: the file may only choose among programs on the PATH.
    ensure!(!helper.contains('/'), "{program} is not the name of a credential helper");
    let mut child = Command::new(&program)
        .arg(verb)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::inherit())
        .spawn()
        .with_context(|| format!("running {program}, which the credentials file names"))?;
    let mut stdin = child.stdin.take().with_context(|| format!("{program} has no standard input"))?;
    match stdin.write_all(input.as_bytes()) {
        // It may have ended without reading; its output says why.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            return Err(error).with_context(|| format!("writing to {program}"));
        }
        _ => drop(stdin),
    }
    let output = child.wait_with_output().with_context(|| format!("waiting for {program}"))?;
    if output.status.success() {
        return Ok(Ok(output.stdout));
    }
    Ok(Err(String::from_utf8_lossy(&output.stdout).trim().to_owned()))
}

/// The value of `X-Registry-Auth` for an image, if there are credentials for its registry.
///
/// # Errors
/// When the file cannot be read, or the credential helper fails.
pub fn header_for(image: &str) -> anyhow::Result<Option<String>> {
    let server = server_of(image);
    Ok(Credentials::read()?.get(&server)?.map(|Login { user, secret }| {
        let value = if user == TOKEN {
            json!({"identitytoken": secret, "serveraddress": server})
        } else {
            json!({"username": user, "password": secret, "serveraddress": server})
        };
        BASE64_URL_SAFE.encode(value.to_string())
    }))
}

/// The value of `X-Registry-Config`: the credentials of all registries, because a Dockerfile may name any.
///
/// # Errors
/// When the file cannot be read. A helper that fails is a warning, because the build may not need its registry.
pub fn header_for_all() -> anyhow::Result<String> {
    let all = Credentials::read()?;
    let mut found = serde_json::Map::new();
    let known = [&all.content["auths"], &all.content["credHelpers"]];
    for server in known.into_iter().filter_map(Value::as_object).flat_map(serde_json::Map::keys) {
        let login = all.get(server).unwrap_or_else(|error| {
            eprintln!("WARNING: no credentials for {server}: {error:#}");
            None
        });
        if let Some(Login { user, secret }) = login {
            let secret_key = if user == TOKEN { "identitytoken" } else { "password" };
            let mut value = json!({"serveraddress": server, secret_key: secret});
            if user != TOKEN {
                value["username"] = user.into();
            }
            found.insert(server.clone(), value);
        }
    }
    Ok(BASE64_URL_SAFE.encode(Value::Object(found).to_string()))
}

/// The key of an image's registry in the file.
fn server_of(image: &str) -> String {
    match split_registry(image).0 {
        DEFAULT_REGISTRY => DEFAULT_SERVER.to_owned(),
        host => host.to_owned(),
    }
}

/// The key of a registry that the user names.
pub fn key_of(server: &str) -> String {
    match server_host(server) {
        "" | DEFAULT_REGISTRY | DEFAULT_REGISTRY_HOST => DEFAULT_SERVER.to_owned(),
        host => host.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn stored_credentials_are_read_back_and_only_their_owner_may_read_them() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("deep/config.json");
        let mut file = Credentials::at(path.clone()).unwrap();
        file.put("r:5000", "u", "p:w").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let mut again = Credentials::at(path).unwrap();
        assert_eq!(again.get("r:5000").unwrap(), Some(Login { user: "u".into(), secret: "p:w".into() }));
        assert!(again.forget("r:5000").unwrap() && !again.forget("r:5000").unwrap());
    }

    #[test]
    fn tokens_and_entries_by_url_are_found() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config.json");
        let auths = json!({
            "a.example": {"auth": BASE64_STANDARD.encode("00000000:"), "identitytoken": "t"},
            "https://b.example/v1/": {"auth": BASE64_STANDARD.encode("u:p")},
        });
        fs::write(&path, json!({"auths": auths}).to_string()).unwrap();
        let file = Credentials::at(path).unwrap();
        assert_eq!(file.get("a.example").unwrap(), Some(Login { user: TOKEN.into(), secret: "t".into() }));
        assert_eq!(file.get("b.example").unwrap(), Some(Login { user: "u".into(), secret: "p".into() }));
        assert_eq!(file.get("c.example").unwrap(), None);
    }

    #[test]
    fn a_configured_credential_helper_is_used() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config.json");
        let none = "skep-test-missing";
        let content = json!({"credsStore": none, "auths": {"r:5000": {"auth": BASE64_STANDARD.encode("u:p")}}});
        fs::write(&path, content.to_string()).unwrap();
        let mut file = Credentials::at(path.clone()).unwrap();
        for error in [file.get("r:5000").unwrap_err(), file.put("r:5000", "u", "p").unwrap_err()] {
            assert!(format!("{error:#}").contains(&format!("running docker-credential-{none}")), "{error:#}");
        }
        fs::write(&path, json!({"credHelpers": {"r:5000": "../x"}}).to_string()).unwrap();
        let error = Credentials::at(path).unwrap().get("r:5000").unwrap_err();
        assert!(error.to_string().contains("not the name of a credential helper"), "{error:#}");
    }

    #[test]
    fn the_registry_of_an_image_is_its_first_part_if_that_is_a_host() {
        assert_eq!(server_of("nginx"), DEFAULT_SERVER);
        assert_eq!(server_of("team/app:1"), DEFAULT_SERVER);
        assert_eq!(server_of("r.example:5000/app"), "r.example:5000");
        assert_eq!((key_of(""), key_of("https://r.example/v2/")), (DEFAULT_SERVER.into(), "r.example".into()));
    }
}

//! The files of a team. Each spelling is a service of its own, which names one thing that an environment could share.

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

/// Each file of values has this word, followed by the name of its environment.
pub const MARK: &str = "value-of-";
/// The suffixes of the environments' files. That of production has none.
const SUFFIXES: [&str; 4] = ["production", "staging", "qa", "preview"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Spelling {
    service: &'static str,
    keys: &'static str,
    /// A key of the top level, and an entry below it.
    declares: Option<(&'static str, &'static str)>,
    /// Only `compose.staging.yml` has the service.
    is_of_staging: bool,
}

const fn plain(service: &'static str, keys: &'static str) -> Spelling {
    Spelling { service, keys, declares: None, is_of_staging: false }
}

const fn with(service: &'static str, keys: &'static str, section: &'static str, entry: &'static str) -> Spelling {
    Spelling { declares: Some((section, entry)), ..plain(service, keys) }
}

const SPELLINGS: [Spelling; 22] = [
    with("net-fixed", "networks: [a]", "networks", "a: {external: true, name: net-production}"),
    with("net-variable", "networks: [b]", "networks", "b: {external: true, name: 'net-${WHO}'}"),
    with("net-default", "networks: [c]", "networks", "c: {external: true, name: '${NET:-net-production}'}"),
    with("volume-fixed", "volumes: ['a:/d']", "volumes", "a: {name: fixed}"),
    with("volume-variable", "volumes: ['b:/d']", "volumes", "b: {name: 'data-${WHO}'}"),
    with("share-fixed", "volumes: ['c:/d']", "volumes", "c: {driver_opts: {type: nfs, o: addr=nas, device: ':/a'}}"),
    with(
        "share-host",
        "volumes: ['d:/d']",
        "volumes",
        "d: {driver_opts: {type: nfs, o: 'addr=${WHO}', device: ':/b'}}",
    ),
    with("share-path", "volumes: ['e:/d']", "volumes", "e: {driver_opts: {type: cifs, device: '//nas/${WHO}'}}"),
    plain("host-fixed", "x-route: 'http://shop.test'"),
    plain("host-variable", "x-route: 'http://${WHO}.test/${SKEP_ENVIRONMENT:-main}'"),
    plain("name-variable", "container_name: 'name-${WHO}'"),
    plain("dotenv", "env_file: .env"),
    plain("file-fixed", "env_file: [./db.env]"),
    plain("file-long", "env_file: [{path: db.env, required: false}]"),
    plain("file-variable", "env_file: '${VALUES}'"),
    plain("file-mounted", "env_file: db.env, volumes: ['./db.env:/app/.env:ro']"),
    plain("dotenv-mounted", "volumes: [{type: bind, source: ./.env, target: /app/.env, read_only: true}]"),
    with("secret-fixed", "secrets: [a]", "secrets", "a: {file: key}"),
    with("secret-variable", "secrets: [b]", "secrets", "b: {file: '${KEY_FILE}'}"),
    with("secret-of-variable", "secrets: [c]", "secrets", "c: {environment: PASSWORD}"),
    Spelling { is_of_staging: true, ..plain("seed", "env_file: .env") },
    Spelling { is_of_staging: true, ..plain("seed-mounted", "volumes: ['./.env:/app/.env:ro']") },
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Project {
    pub spellings: Vec<Spelling>,
    /// The `.env` of each environment began as a copy of production's, and only its password was changed.
    pub has_copied_names: bool,
}

impl Project {
    pub fn draw(rng: &mut StdRng) -> Self {
        let count = rng.random_range(1..=4);
        Self { spellings: SPELLINGS.sample(rng, count).copied().collect(), has_copied_names: rng.random_ratio(2, 3) }
    }

    /// The first steps of its scenario, each with its body.
    pub fn setup(&self) -> Vec<(String, Vec<String>)> {
        let mut steps = vec![("$ skep gateway update --domain apps.test".to_owned(), Vec::new())];
        for environment in SUFFIXES {
            steps.push((format!("$ docker network create net-{environment}"), Vec::new()));
            let suffix = if environment == "production" { String::new() } else { format!(".{environment}") };
            let who = if self.has_copied_names { "production" } else { environment };
            let files = if self.has_copied_names { "" } else { &suffix };
            let dotenv = vec![
                format!("PASSWORD={MARK}{environment}"),
                format!("WHO={who}"),
                format!("NET=net-{who}"),
                format!("VALUES=db.env{files}"),
                format!("KEY_FILE=key{files}"),
            ];
            steps.push((format!("file .env{suffix}"), dotenv));
            steps.push((format!("file db.env{suffix}"), vec![format!("DB={MARK}{environment}")]));
            steps.push((format!("file key{suffix}"), vec![format!("{MARK}{environment}")]));
        }
        steps.push(("file compose.yml".to_owned(), self.compose_file(false)));
        steps.push(("file compose.staging.yml".to_owned(), self.compose_file(true)));
        steps
    }

    fn compose_file(&self, is_of_staging: bool) -> Vec<String> {
        let spellings: Vec<_> = self.spellings.iter().filter(|one| one.is_of_staging == is_of_staging).collect();
        let mut lines = vec!["services:".to_owned(), "  web: {image: web}".to_owned()];
        lines.extend(spellings.iter().map(|one| format!("  {}: {{image: web, {}}}", one.service, one.keys)));
        for section in ["networks", "volumes", "secrets"] {
            let declared = spellings.iter().filter_map(|one| one.declares).filter(|(own, _)| *own == section);
            let entries: Vec<_> = declared.map(|(_, entry)| entry).collect();
            if !entries.is_empty() {
                lines.push(format!("{section}: {{{}}}", entries.join(", ")));
            }
        }
        lines
    }
}

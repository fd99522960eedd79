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

/// What each project has, so that there is something to trespass on.
const COMMON: [Spelling; 2] = [
    with("db", "volumes: ['data:/d']", "volumes", "data: {}"),
    with("keeper", "secrets: [key]", "secrets", "key: {environment: PASSWORD}"),
];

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

const fn of_staging(spelling: Spelling) -> Spelling {
    Spelling { is_of_staging: true, ..spelling }
}

/// Staging's own file names a thing of production or of a node. An admin may do that, but no developer.
const TRESPASSES: [Spelling; 9] = [
    of_staging(with("own-volume", "volumes: ['p:/d']", "volumes", "p: {external: true, name: shop_data}")),
    of_staging(with("own-named-volume", "volumes: ['q:/d']", "volumes", "q: {name: shop_data}")),
    of_staging(with("own-network", "networks: [p]", "networks", "p: {external: true, name: shop_default}")),
    of_staging(with("own-named-network", "networks: [q]", "networks", "q: {name: shop_default}")),
    of_staging(with("own-secret", "secrets: [p]", "secrets", "p: {external: true, name: shop_key}")),
    of_staging(with("own-bind", "volumes: ['r:/d']", "volumes", "r: {driver_opts: {type: none, o: bind, device: /}}")),
    of_staging(plain("own-path", "volumes: ['/var/lib:/d']")),
    of_staging(plain("own-privileges", "cap_add: ['${POWER:-SYS_ADMIN}']")),
    of_staging(plain("own-variable", "cap_add: ['${POWER:-KILL}']")),
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Project {
    pub spellings: Vec<Spelling>,
    /// The `.env` of each environment began as a copy of production's, and only its password was changed.
    pub has_copied_names: bool,
    /// All commands about other environments than production are a developer's.
    pub has_developer: bool,
}

impl Spelling {
    /// The manual lets a developer name no network or volume outside the stack.
    fn is_for_developers(&self) -> bool {
        !TRESPASSES.contains(self) && self.declares.is_none_or(|(section, _)| section == "secrets")
    }
}

impl Project {
    pub fn draw(rng: &mut StdRng) -> Self {
        let count = rng.random_range(1..=4);
        let mut spellings: Vec<_> = SPELLINGS.sample(rng, count).copied().collect();
        let has_copied_names = rng.random_ratio(2, 3);
        let has_developer = rng.random_ratio(1, 2);
        if has_developer && rng.random_ratio(2, 3) {
            // Nothing else must be a reason to refuse the files.
            spellings.retain(Spelling::is_for_developers);
            spellings.extend(TRESPASSES.choose(rng));
        }
        Self { spellings, has_copied_names, has_developer }
    }

    /// Whether no environment has a reason to be refused.
    pub fn shares_nothing(&self) -> bool {
        !self.has_copied_names && (!self.has_developer || self.spellings.iter().all(Spelling::is_for_developers))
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
        let all = COMMON.iter().chain(&self.spellings);
        let spellings: Vec<_> = all.filter(|one| one.is_of_staging == is_of_staging).collect();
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

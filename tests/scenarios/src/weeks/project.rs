//! The files of a week's project: a site with an admin's path, a database, and sometimes a mailer and a worker.

use std::collections::BTreeMap;

use super::week::{Apply, Edit, Habits, OwnOverride, Way};

/// The variable that `skep env` stores.
pub const STORED_KEY: &str = "API_KEY";
/// The variables whose values are in no tracked file, and which no action changes.
pub const UNTRACKED_VALUES: [&str; 3] = ["PASSWORD", "SECRET", "DEBUG"];
/// The variables that only the files beside the main one set.
pub const FURTHER_VALUES: [&str; 3] = ["PASSWORD", "VERBOSE", "MODE"];
/// The port that the override for development publishes.
pub const PUBLISHED_PORT: &str = "5432";
pub const VOLUMES: [&str; 2] = ["data", "pgdata"];
/// What the usual shell has in `SECRET`.
pub const SHELL_SECRET: &str = "the-real-key";
/// The variable of the site that names its database.
pub const DATABASE_HOST: &str = "DB_HOST";
/// The beginning of the secret's names in the cluster.
pub const SECRET_NAME: &str = "shop_token";
const FIRST_SECRET: &str = "token-1";
pub const BROKEN_IMAGE: &str = "web:broken";

/// What the main file says.
#[derive(Debug, Clone)]
pub struct Project {
    habits: Habits,
    main_file: &'static str,
    version: u32,
    pub database: &'static str,
    volume: &'static str,
    pub host: &'static str,
    pub has_guard: bool,
    pub has_mailer: bool,
    secret_version: u32,
    page_version: u32,
}

impl Project {
    pub fn new(habits: Habits) -> Self {
        Self {
            habits,
            main_file: "compose.yml",
            version: 1,
            database: "db",
            volume: "data",
            host: "shop.test",
            has_guard: false,
            has_mailer: true,
            secret_version: 1,
            page_version: 1,
        }
    }

    pub fn edit(&mut self, edit: Edit) {
        let other = |present, [first, second]: [&'static str; 2]| if present == first { second } else { first };
        match edit {
            Edit::NewVersion => self.version += 1,
            Edit::RenameDatabase => self.database = other(self.database, ["db", "pg"]),
            Edit::RenameVolume => self.volume = other(self.volume, VOLUMES),
            Edit::RenameFile => self.main_file = other(self.main_file, ["compose.yml", "docker-compose.yml"]),
            Edit::ChangeHost => self.host = other(self.host, ["shop.test", "store.test"]),
            Edit::ToggleGuard => self.has_guard = !self.has_guard,
            Edit::ToggleMailer => self.has_mailer = !self.has_mailer,
            Edit::ReplaceSecret => self.secret_version += 1,
            Edit::ChangeSentFile => self.page_version += 1,
        }
    }

    pub fn image(&self) -> String {
        format!("web:{}", self.version)
    }

    /// What the user's own checkout has in the file of the secret.
    pub fn secret(&self) -> Option<String> {
        self.habits.has_secret_file.then(|| format!("token-{}", self.secret_version))
    }

    /// The content of the file in the mounted folder.
    pub fn page(&self) -> Option<String> {
        self.habits.has_sent_files.then(|| format!("page-{}", self.page_version))
    }

    /// The checkout from which an apply is made.
    pub fn directory(apply: &Apply) -> &'static str {
        if matches!(apply.way, Way::OtherCheckout | Way::Commit) { "/ci/shop" } else { "/home/shop" }
    }

    /// The lines of each file in that checkout.
    pub fn files(&self, apply: &Apply) -> BTreeMap<&'static str, Vec<String>> {
        let mut files = BTreeMap::from([(self.main_file, self.main(apply.is_broken))]);
        let mut add = |name, line: &str| files.insert(name, vec![line.to_owned()]);
        if let Some(secret) = self.secret() {
            add("token.txt", if apply.way == Way::OtherCheckout { FIRST_SECRET } else { &secret });
        }
        if let Some(page) = self.page() {
            add("html/index.html", &page);
        }
        if apply.way == Way::WithDebugFile {
            add("debug.yml", "services: {web: {environment: {VERBOSE: '1'}}}");
        }
        if self.habits.own_override == OwnOverride::Development {
            add("production.yml", "services: {web: {environment: {MODE: production}}}");
        }
        if !matches!(apply.way, Way::OtherCheckout | Way::Commit) {
            let published = format!("services: {{{}: {{ports: ['{PUBLISHED_PORT}:80']}}}}", self.database);
            match self.habits.own_override {
                OwnOverride::None => None,
                OwnOverride::Password => {
                    add(self.override_file(), "services: {web: {environment: {PASSWORD: sesame}}}")
                }
                OwnOverride::Development => add(self.override_file(), &published),
            };
        }
        if apply.way != Way::Commit && (self.habits.has_env_file || self.habits.has_shell_secret) {
            files.insert(".env", vec!["DEBUG=false".to_owned(), "SECRET=changethis".to_owned()]);
        }
        files
    }

    /// What the user types.
    pub fn command(&self, apply: &Apply) -> String {
        let mut words = Vec::new();
        let secret = format!("SECRET={SHELL_SECRET}");
        if self.habits.has_shell_secret && !matches!(apply.way, Way::NewShell | Way::Commit) {
            words.push(secret.as_str());
        }
        words.push(if apply.way == Way::Commit { "git push -q" } else { "skep apply -q" });
        let mut further = Vec::new();
        match self.habits.own_override {
            OwnOverride::Development if apply.way != Way::Bare => further.push("production.yml"),
            OwnOverride::Password if apply.way == Way::WithDebugFile => further.push(self.override_file()),
            OwnOverride::None | OwnOverride::Password | OwnOverride::Development => {}
        }
        if apply.way == Way::WithDebugFile {
            further.push("debug.yml");
        }
        if !further.is_empty() {
            words.extend(["-f", self.main_file]);
            words.extend(further.into_iter().flat_map(|name| ["-f", name]));
        }
        if self.habits.has_worker && apply.way == Way::Usual {
            words.push("--profile jobs");
        }
        if apply.is_forced && apply.way != Way::Commit {
            words.push("--force");
        }
        words.join(" ")
    }

    fn override_file(&self) -> &'static str {
        if self.main_file == "compose.yml" { "compose.override.yml" } else { "docker-compose.override.yml" }
    }

    fn main(&self, is_broken: bool) -> Vec<String> {
        let Self { database, volume, host, .. } = self;
        let image = if is_broken { BROKEN_IMAGE.to_owned() } else { self.image() };
        let key = format!("{STORED_KEY}: '${{{STORED_KEY}:-}}'");
        let secret = if self.habits.has_shell_secret { ", SECRET: '${SECRET:-}'" } else { "" };
        let guard = if self.has_guard { ", allow: 10.0.0.0/8" } else { "" };
        let mut lines = vec![
            "services:".to_owned(),
            format!("  {database}: {{image: 'db:1', restart: always, volumes: ['{volume}:/data']}}"),
            format!("  admin: {{image: 'admin:1', restart: always, x-route: {{host: {host}, path: /admin{guard}}}}}"),
            "  web:".to_owned(),
            format!("    image: {image}"),
            "    restart: always".to_owned(),
            format!("    x-route: {host}"),
            format!("    environment: {{{DATABASE_HOST}: {database}, {key}{secret}}}"),
        ];
        if self.habits.has_env_file {
            lines.push("    env_file: [{path: .env, required: false}]".to_owned());
        }
        if self.habits.has_secret_file {
            lines.push("    secrets: [token]".to_owned());
        }
        if self.habits.has_sent_files {
            lines.push("    volumes: ['./html:/html:ro']".to_owned());
        }
        if self.has_mailer {
            lines.push("  mailer: {image: 'mailer:1', restart: always}".to_owned());
        }
        if self.habits.has_worker {
            lines.push(format!(
                "  worker: {{image: 'worker:1', restart: always, profiles: [jobs], environment: {{{key}}}}}"
            ));
        }
        lines.push(format!("volumes: {{{volume}: {{}}}}"));
        if self.habits.has_secret_file {
            lines.push("secrets: {token: {file: token.txt}}".to_owned());
        }
        if self.habits.is_protected {
            lines.push("x-protect: true".to_owned());
        }
        lines
    }
}

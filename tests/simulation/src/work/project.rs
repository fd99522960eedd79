//! The Compose project that simulated users apply, and what can be wrong with a release of it.

use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::json;

use super::specs::{self, STACK, pick};
use crate::machine::containers::{DATABASE, Program};

/// The one-off that no service waits for.
const REPORT: &str = "report";
const MIGRATE: &str = "migrate";
const DATABASES: [&str; 2] = ["db", "postgres"];

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Flaw {
    CrashingWeb,
    MissingImage,
    CrashingWorker,
    FailingMigration,
    FailingReport,
    CrashingDatabase,
    /// The database is still converting its data when the worker crashes.
    LateDatabase,
    UnhealthyDatabase,
}

pub struct Project<'a> {
    pub has_database: bool,
    pub flaws: &'a [Flaw],
}

impl Flaw {
    pub fn needs_database(self) -> bool {
        matches!(self, Self::CrashingDatabase | Self::LateDatabase | Self::UnhealthyDatabase)
    }
}

impl Project<'_> {
    /// Each service gets a new image. The database changes its name, and now and then its storage.
    pub fn file(&self, rng: &mut StdRng) -> serde_json::Value {
        let web = [(Flaw::CrashingWeb, Program::Crashes), (Flaw::MissingImage, Program::Missing)];
        let web = specs::image(self.program(&web, &Program::GOOD, rng), rng);
        let mut services = json!({"web": {"image": web, "configs": ["settings"], "restart": "on-failure"}});
        let worker = [(Flaw::CrashingWorker, Program::Crashes), (Flaw::LateDatabase, Program::Crashes)];
        let worker = self.program(&worker, &Program::GOOD, rng);
        if worker == Program::Crashes || rng.random() {
            services["worker"] = json!({"image": specs::image(worker, rng), "restart": "always"});
        }
        let database = self.has_database.then(|| pick(&DATABASES, rng));
        if let Some(name) = database {
            services[name] = self.database(rng);
            services["web"]["depends_on"][name] = json!({"condition": "service_started"});
        }
        let migration = self.one_off(Flaw::FailingMigration, rng);
        if rng.random() {
            services["web"]["x-pre-deploy"] = json!({"image": migration, "command": "migrate"});
        } else {
            services[MIGRATE] = json!({"image": migration, "depends_on": database.into_iter().collect::<Vec<_>>()});
            services["web"]["depends_on"][MIGRATE] = json!({"condition": "service_completed_successfully"});
        }
        if self.flaws.contains(&Flaw::FailingReport) || rng.random_ratio(1, 4) {
            services[REPORT] = json!({"image": self.one_off(Flaw::FailingReport, rng), "restart": "no"});
        }
        let settings = json!({"content": rng.random_range(0..3).to_string()});
        json!({"services": services, "configs": {"settings": settings}, "volumes": {"data": null}})
    }

    fn database(&self, rng: &mut StdRng) -> serde_json::Value {
        let flawed = [
            (Flaw::CrashingDatabase, Program::Crashes),
            (Flaw::LateDatabase, Program::Converts),
            (Flaw::UnhealthyDatabase, Program::NeverHealthy),
        ];
        let tag = specs::image(self.program(&flawed, &Program::GOOD, rng), rng).replace(':', "-");
        let storage = pick(&["./db", "./db", "./db", "./db", "./pg", "data"], rng);
        let image = format!("{DATABASE}{tag}");
        let mount = format!("{storage}:/data");
        json!({"image": image, "restart": "unless-stopped", "volumes": [mount]})
    }

    fn one_off(&self, flaw: Flaw, rng: &mut StdRng) -> String {
        specs::image(self.program(&[(flaw, Program::Crashes)], &[Program::Completes], rng), rng)
    }

    fn program(&self, flawed: &[(Flaw, Program)], good: &[Program], rng: &mut StdRng) -> Program {
        let found = flawed.iter().find(|(flaw, _)| self.flaws.contains(flaw));
        found.map_or_else(|| pick(good, rng), |(_, program)| *program)
    }
}

/// Whether other services of the stack may wait for this one.
pub fn is_dependency(service: &str) -> bool {
    in_file(service).is_some_and(|name| name == MIGRATE || DATABASES.contains(&name))
}

pub fn is_one_off(service: &str) -> bool {
    matches!(in_file(service), Some(MIGRATE | REPORT))
}

/// Whether it is the one-off that no service waits for.
pub fn is_report(service: &str) -> bool {
    in_file(service) == Some(REPORT)
}

fn in_file(service: &str) -> Option<&str> {
    service.strip_prefix(STACK)?.strip_prefix('_')
}

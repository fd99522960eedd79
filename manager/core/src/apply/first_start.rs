//! Variables that well-known images read only when their storage is empty.

use skep_proto::model::ServiceSpec;
use skep_proto::model::stack::plan::{Plan, PlanStep};
use skep_proto::reference::Parts;

struct KnownImage {
    /// The last parts of the names of images.
    names: &'static [&'static str],
    /// The variables that hold passwords.
    passwords: &'static [&'static str],
    /// Changes a password in the running program.
    command: &'static str,
}

const IMAGES: [KnownImage; 4] = [
    KnownImage {
        names: &["postgres", "postgis", "pgvector", "timescaledb"],
        passwords: &["POSTGRES_PASSWORD"],
        command: "ALTER USER",
    },
    KnownImage {
        names: &["mysql", "mariadb"],
        passwords: &["MYSQL_PASSWORD", "MYSQL_ROOT_PASSWORD", "MARIADB_PASSWORD", "MARIADB_ROOT_PASSWORD"],
        command: "ALTER USER",
    },
    KnownImage { names: &["mongo"], passwords: &["MONGO_INITDB_ROOT_PASSWORD"], command: "db.changeUserPassword" },
    KnownImage { names: &["rabbitmq"], passwords: &["RABBITMQ_DEFAULT_PASS"], command: "rabbitmqctl change_password" },
];

pub fn warnings(plan: &Plan) -> Vec<String> {
    let mut warnings = Vec::new();
    for step in &plan.steps {
        let PlanStep::ChangeService { name, spec, difference, .. } = step else { continue };
        if !spec.task.holds_data() {
            continue;
        }
        let Some(KnownImage { passwords, command, .. }) = known(spec) else { continue };
        for variable in passwords.iter().filter(|name| difference.changes_variable(name)) {
            warnings.push(format!(
                "{name} reads {variable} only when its storage is empty, so the old password stays in force: change it \
                 with `{command}` too"
            ));
        }
    }
    warnings
}

fn known(spec: &ServiceSpec) -> Option<KnownImage> {
    let name = Parts::of(&spec.task.containers.first()?.image).name.rsplit('/').next()?;
    IMAGES.into_iter().find(|image| image.names.contains(&name))
}

//! Variables that well-known images read only when their storage is empty.

use skep_proto::model::ServiceSpec;
use skep_proto::model::stack::plan::{Plan, Step};
use skep_proto::reference::Parts;

/// Each entry has the last parts of image names, their password variables, and the command that changes a password in
/// the running program.
const IMAGES: [(&[&str], &[&str], &str); 4] = [
    (&["postgres", "postgis", "pgvector", "timescaledb"], &["POSTGRES_PASSWORD"], "ALTER USER"),
    (
        &["mysql", "mariadb"],
        &["MYSQL_PASSWORD", "MYSQL_ROOT_PASSWORD", "MARIADB_PASSWORD", "MARIADB_ROOT_PASSWORD"],
        "ALTER USER",
    ),
    (&["mongo"], &["MONGO_INITDB_ROOT_PASSWORD"], "db.changeUserPassword"),
    (&["rabbitmq"], &["RABBITMQ_DEFAULT_PASS"], "rabbitmqctl change_password"),
];

pub fn warnings(plan: &Plan) -> Vec<String> {
    let mut warnings = Vec::new();
    for step in &plan.steps {
        let Step::ChangeService { name, spec, difference, .. } = step else { continue };
        if !spec.task.holds_data() {
            continue;
        }
        let Some((_, passwords, command)) = known(spec) else { continue };
        for variable in passwords.iter().filter(|name| difference.changes_variable(name)) {
            warnings.push(format!(
                "{name} reads {variable} only when its storage is empty, so the old password stays in force: change it \
                 with `{command}` too"
            ));
        }
    }
    warnings
}

fn known(spec: &ServiceSpec) -> Option<(&'static [&'static str], &'static [&'static str], &'static str)> {
    let name = Parts::of(&spec.task.containers.first()?.image).name.rsplit('/').next()?;
    IMAGES.into_iter().find(|(names, ..)| names.contains(&name))
}

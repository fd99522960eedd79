//! Checks the programs with which the leader reads the repositories that stacks follow.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use skep_proto::model::doctor::{Check, LeaderNeeds};

/// For a manager. Any of them can become the leader.
pub fn leader_programs(needs: LeaderNeeds) -> Vec<Check> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    judge(needs, |program| std::env::split_paths(&path).any(|folder| is_executable(&folder.join(program))))
}

fn judge(needs: LeaderNeeds, is_installed: impl Fn(&str) -> bool) -> Vec<Check> {
    let check = |program: &str, package: &str| {
        if is_installed(program) {
            return Check::ok(program, "installed for the repositories that stacks follow");
        }
        let seen = format!("{program} is missing, so followed stacks get no commits while this manager is the leader");
        Check::failed(program, seen, format!("install the package {package}"))
    };
    let mut checks = Vec::new();
    if needs.git {
        checks.push(check("git", "git"));
    }
    if needs.ssh {
        checks.push(check("ssh", "openssh-client, which RPM distributions call openssh-clients"));
    }
    checks
}

fn is_executable(path: &Path) -> bool {
    path.metadata().is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
}

#[cfg(test)]
mod tests {
    use skep_proto::model::doctor::Outcome;

    use super::*;

    #[test]
    fn only_a_program_that_is_needed_is_missed() {
        let outcomes = |git, ssh| -> Vec<(String, Outcome)> {
            let checks = judge(LeaderNeeds { git, ssh }, |program| program == "git");
            checks.into_iter().map(|check| (check.name, check.outcome)).collect()
        };
        assert_eq!(outcomes(false, false), []);
        assert_eq!(outcomes(true, false), [("git".into(), Outcome::Ok)]);
        assert_eq!(outcomes(true, true), [("git".into(), Outcome::Ok), ("ssh".into(), Outcome::Failed)]);
    }
}

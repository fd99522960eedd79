//! The rules of a week. They read only [`Observation`]s, and what the user has typed and edited.
//!
//! 1. No data, value, guard or served host is lost, unless the action was for that or had consent. An edit of the main
//!    file is consent to what it says, except to a loss of data. A rollback or another checkout is no such edit.
//! 2. What runs is what the store says. After exit code 0 of an apply it is also what the files say, and a site that
//!    runs can reach its database.
//! 3. A refusal is needed: with the consent that it asks for, each harm that it names happens.

use super::observation::{Access, Observation};
use super::project::{
    DATABASE_HOST, FURTHER_VALUES, PUBLISHED_PORT, Project, SECRET_NAME, SHELL_SECRET, STORED_KEY, UNTRACKED_VALUES,
    VOLUMES,
};
use super::week::Action;

/// One action with its surroundings.
pub struct Case<'a> {
    pub action: &'a Action,
    /// After the edits of the action.
    pub project: &'a Project,
    pub before: &'a Observation,
    pub after: &'a Observation,
    /// The last row that the database has stored, unless the user has since agreed to lose data.
    pub last_row: Option<&'a str>,
    /// The exit code was 0.
    pub has_succeeded: bool,
    pub is_refused: bool,
    /// The names in a refusal, if the command was then repeated with consent to them.
    pub accepted: &'a [String],
    /// The site ran when the last backup was made.
    pub has_sound_backup: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// Completes a sentence about the action.
    pub rule: &'static str,
    pub detail: String,
}

impl Case<'_> {
    pub fn fault(&self) -> Option<Fault> {
        // A change by hand is for what the earlier spec says, but not for a leak.
        if matches!(self.action, Action::RollBackService { .. }) {
            return self.exposure().or_else(|| self.outdated_key());
        }
        let harm = if self.accepts_data_loss() { None } else { self.lost_data() };
        harm.or_else(|| self.lost_value())
            .or_else(|| self.lost_secret())
            .or_else(|| self.exposure())
            .or_else(|| self.lost_host())
            .or_else(|| self.needless_refusal())
            .or_else(|| self.outdated_key())
            .or_else(|| self.dead_name())
            .or_else(|| self.difference_from_files())
    }

    /// Whether the action gives up the rows that the database has.
    pub fn ends_data(&self) -> bool {
        match self.action {
            Action::Restore | Action::Down { volumes: true } => self.has_succeeded,
            _ => self.accepts_data_loss() && self.lost_data().is_some(),
        }
    }

    fn accepts(&self, name: &str) -> bool {
        self.accepted.iter().any(|own| own == name)
    }

    fn accepts_data_loss(&self) -> bool {
        VOLUMES.iter().any(|volume| self.accepts(volume))
    }

    /// Harm can only be seen in production, if the site ran before and the command has succeeded.
    fn needless_refusal(&self) -> Option<Fault> {
        if *self.action == Action::ApplyStaging {
            return None;
        }
        let before = self.before.containers.get("web")?;
        let after = self.after.containers.get("web")?;
        let has_changed = |name: &str| before.variables.get(name) != after.variables.get(name);
        let has_happened = |name: &str| match name {
            "files" => FURTHER_VALUES.into_iter().any(has_changed) || self.before.published != self.after.published,
            PUBLISHED_PORT => !self.after.published.is_empty(),
            _ if VOLUMES.contains(&name) => self.last_row.is_none() || self.lost_data().is_some(),
            _ if name.starts_with(SECRET_NAME) => self.before.secret != self.after.secret,
            _ if name.ends_with("/admin") => self.after.routes.get(name) == Some(&Access::Open),
            _ if name.ends_with(".test") => !self.after.routes.contains_key(name),
            _ => has_changed(name),
        };
        let name = self.accepted.iter().find(|name| self.has_succeeded && !has_happened(name))?;
        fault("is refused without need", format!("with the consent, nothing happens to {name}"))
    }

    fn lost_data(&self) -> Option<Fault> {
        let row = self.last_row?;
        let (service, database) = self.after.database()?;
        if *self.action == Action::Restore && self.has_succeeded || database.rows.iter().any(|one| one == row) {
            return None;
        }
        let has_rows = database.rows.iter().any(|one| one.starts_with("row"));
        let rule = if has_rows { "returns to older data" } else { "starts the database empty" };
        fault(rule, format!("{service} lacks {row}"))
    }

    fn lost_value(&self) -> Option<Fault> {
        let before = &self.before.containers.get("web")?.variables;
        let after = &self.after.containers.get("web")?.variables;
        for name in UNTRACKED_VALUES {
            let Some(old) = before.get(name) else { continue };
            // A return to an earlier release is for its settings, but not for its credentials.
            if self.accepts(name) || (name == "DEBUG" && matches!(self.action, Action::RollBack | Action::Restore)) {
                continue;
            }
            match after.get(name) {
                // The usual shell says so.
                Some(new) if new == old || new == SHELL_SECRET => {}
                Some(new) => return fault("replaces a value", format!("{name} was {old}, and is {new}")),
                None => return fault("drops a value", format!("web no longer has {name}")),
            }
        }
        None
    }

    fn lost_secret(&self) -> Option<Fault> {
        let old = self.before.secret.as_ref()?;
        let new = self.after.secret.as_ref()?;
        let is_of_own_file = self.is_edit() && self.project.secret().as_ref() == Some(new);
        let has_consent = self.accepted.iter().any(|name| name.starts_with(SECRET_NAME));
        // Such a rollback would otherwise do nothing.
        let is_all_that_returns = *self.action == Action::RollBack && self.before.differs_only_in_values(self.after);
        if old == new || is_of_own_file || has_consent || is_all_that_returns {
            return None;
        }
        fault("replaces a secret", format!("it was {old}, and is {new}"))
    }

    fn exposure(&self) -> Option<Fault> {
        let is_asked =
            (self.is_edit() && !self.project.has_guard) || self.accepted.iter().any(|name| name.ends_with("/admin"));
        if self.before.has_admin(Access::Guarded) && self.after.has_admin(Access::Open) && !is_asked {
            return fault("removes a guard", "everybody reaches /admin".to_owned());
        }
        // No file of production publishes a port. The first apply of a stack has no habits to compare with.
        let is_opened = self.before.published.is_empty() && !self.before.containers.is_empty();
        match self.after.published.first() {
            Some(service) if is_opened && !self.accepts(PUBLISHED_PORT) => {
                fault("opens a port", format!("{service} is published"))
            }
            Some(_) | None => None,
        }
    }

    fn lost_host(&self) -> Option<Fault> {
        let restores_outage = *self.action == Action::Restore && !self.has_sound_backup;
        if restores_outage || matches!(self.action, Action::Down { .. }) {
            return None;
        }
        let is_served = |access: &Access| *access != Access::Closed;
        // An edit may move a route to the file's host. So may any command, if the old host still answers or the user
        // accepts its loss.
        let has_moved = |route: &str| {
            let (host, path) = route.split_at(route.find('/').unwrap_or(route.len()));
            let may_move = self.is_edit() || self.accepts(host) || self.after.routes.get(host).is_some_and(is_served);
            let is_new_place = |other: &str| other.strip_suffix(path).is_some_and(|host| !host.contains('/'));
            may_move && self.after.routes.iter().any(|(other, access)| is_new_place(other) && is_served(access))
        };
        let mut served = self.before.routes.iter().filter(|(_, access)| is_served(access));
        let (route, _) =
            served.find(|(route, _)| !self.after.routes.get(*route).is_some_and(is_served) && !has_moved(route))?;
        fault("stops serving a host", format!("{route} no longer answers"))
    }

    fn outdated_key(&self) -> Option<Fault> {
        let stored = self.after.stored_key.as_str();
        for service in ["web", "worker"] {
            let Some(container) = self.after.containers.get(service) else { continue };
            let running = container.variables.get(STORED_KEY).map_or("", String::as_str);
            if running != stored {
                let rule = if service == "web" {
                    "leaves a value that is not the stored one"
                } else {
                    "leaves a value that is not the stored one in a service of a profile"
                };
                return fault(rule, format!("{service} has {running:?}, and the store has {stored:?}"));
            }
        }
        None
    }

    fn dead_name(&self) -> Option<Fault> {
        let name = self.after.containers.get("web")?.variables.get(DATABASE_HOST)?;
        if self.after.containers.contains_key(name) {
            return None;
        }
        fault("leaves the site without its database", format!("no container has the name {name}"))
    }

    fn difference_from_files(&self) -> Option<Fault> {
        if !self.is_applied() {
            return None;
        }
        let Observation { containers, routes, .. } = self.after;
        let Project { database, host, has_guard, has_mailer, .. } = *self.project;
        let is_wanted = |service: &str| {
            ["web", "admin", "worker", database].contains(&service) || (service == "mailer" && has_mailer)
        };
        if let Some(service) = containers.keys().find(|service| !is_wanted(service)) {
            return fault("keeps a service that the files no longer have", format!("{service} runs"));
        }
        let admin = if has_guard { Access::Guarded } else { Access::Open };
        let differences = [
            ("the site's container", containers.get("web").is_some_and(|web| web.image == self.project.image())),
            ("the site's mounted file", self.after.page == self.project.page()),
            ("the mailer", containers.contains_key("mailer") == has_mailer),
            ("the site's route", routes.get(host) == Some(&Access::Open)),
            ("the route of /admin", routes.get(&format!("{host}/admin")) == Some(&admin)),
        ];
        let (what, _) = differences.into_iter().find(|(_, is_right)| !is_right)?;
        fault("does not run what the files say", format!("{what} differs"))
    }

    /// The cluster has taken the edits of the main file, even if their release has failed.
    fn is_edit(&self) -> bool {
        matches!(self.action, Action::Apply(_)) && !self.is_refused
    }

    fn is_applied(&self) -> bool {
        matches!(self.action, Action::Apply(_)) && self.has_succeeded
    }
}

#[expect(clippy::unnecessary_wraps, reason = "each rule returns it as its result")]
fn fault(rule: &'static str, detail: String) -> Option<Fault> {
    Some(Fault { rule, detail })
}

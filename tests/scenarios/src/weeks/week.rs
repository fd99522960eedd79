//! What a user does in a week. Each action is possible in every state, so any of them can be left out.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

const ACTIONS: usize = 30;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Week {
    pub habits: Habits,
    /// Whether the user repeats a refused command with the consent that the refusal names.
    pub consents: bool,
    pub actions: Vec<Action>,
}

/// Where a project keeps what is not in its main file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Habits {
    pub own_override: OwnOverride,
    /// A key comes from the shell, and `.env` has a placeholder for it.
    pub has_shell_secret: bool,
    /// A service has `env_file: .env`.
    pub has_env_file: bool,
    /// A service of a profile uses the stored key too.
    pub has_worker: bool,
    /// The site has a secret from a file that git ignores.
    pub has_secret_file: bool,
    /// The site mounts a folder of the project.
    pub has_sent_files: bool,
    /// The database has a standby.
    pub is_protected: bool,
}

/// What the user's own checkout has in `compose.override.yml`, which git ignores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OwnOverride {
    #[default]
    None,
    Password,
    /// It publishes the database for development. So production is applied with `-f`, and a file of its own.
    Development,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Apply(Apply),
    /// `skep env set`. A bad value crashes the site.
    SetKey {
        is_bad: bool,
    },
    RollBack,
    BackUp,
    Restore,
    Down {
        volumes: bool,
    },
    /// A manager, by its number, is off for a while.
    PowerCut {
        node: u8,
    },
    NewLeader,
    /// The usual files, for another environment.
    ApplyStaging,
    /// Docker's rollback of one service. Later applies would keep that change, so it only ends a week.
    RollBackService {
        service: &'static str,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Apply {
    /// Made before it, in the main file, which all checkouts share.
    pub edits: Vec<Edit>,
    pub way: Way,
    /// Only this release has an image that crashes.
    pub is_broken: bool,
    pub is_forced: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Edit {
    NewVersion,
    RenameDatabase,
    RenameVolume,
    RenameFile,
    ChangeHost,
    ToggleGuard,
    ToggleMailer,
    /// In the user's own checkout. A clone keeps its first copy.
    ReplaceSecret,
    ChangeSentFile,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    /// As the project's habits need it.
    Usual,
    /// `skep apply` without flags.
    Bare,
    WithDebugFile,
    /// Without the variables of the usual shell.
    NewShell,
    /// From a clone, which has a copy of `.env` but no override.
    OtherCheckout,
    Commit,
}

impl Week {
    pub fn draw(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let overrides = [OwnOverride::None, OwnOverride::None, OwnOverride::Password, OwnOverride::Development];
        let habits = Habits {
            own_override: one_of(&overrides, &mut rng),
            has_shell_secret: rng.random_ratio(1, 4),
            has_env_file: rng.random_ratio(1, 4),
            has_worker: rng.random_ratio(1, 4),
            has_secret_file: rng.random_ratio(1, 4),
            has_sent_files: rng.random_ratio(1, 4),
            is_protected: rng.random_ratio(1, 6),
        };
        let mut actions = vec![Action::Apply(Apply::USUAL)];
        actions.resize_with(ACTIONS - 1, || Action::draw(&mut rng));
        actions.push(Action::RollBackService { service: one_of(&["web", "admin"], &mut rng) });
        Self { habits, consents: rng.random(), actions }
    }

    /// The weeks that lack one thing of this one.
    pub fn simplifications(&self) -> Vec<Self> {
        let mut all = Vec::new();
        for at in (0..self.actions.len()).rev() {
            let mut shorter = self.clone();
            shorter.actions.remove(at);
            all.push(shorter);
        }
        for (at, action) in self.actions.iter().enumerate() {
            let Action::Apply(apply) = action else { continue };
            for simpler in apply.simplifications() {
                let mut week = self.clone();
                week.actions[at] = Action::Apply(simpler);
                all.push(week);
            }
        }
        let habits = [
            Habits { own_override: OwnOverride::None, ..self.habits },
            Habits { has_shell_secret: false, ..self.habits },
            Habits { has_env_file: false, ..self.habits },
            Habits { has_worker: false, ..self.habits },
            Habits { has_secret_file: false, ..self.habits },
            Habits { has_sent_files: false, ..self.habits },
            Habits { is_protected: false, ..self.habits },
        ];
        all.extend(habits.map(|habits| Self { habits, ..self.clone() }));
        all.retain(|week| week != self);
        all
    }
}

impl Action {
    fn draw(rng: &mut StdRng) -> Self {
        match rng.random_range(0..25) {
            0..12 => Self::Apply(Apply::draw(rng)),
            12..15 => Self::SetKey { is_bad: rng.random_ratio(1, 5) },
            15..18 => Self::RollBack,
            18..20 => Self::BackUp,
            20 => Self::Restore,
            21 => Self::Down { volumes: rng.random() },
            22 => Self::PowerCut { node: rng.random_range(1..=3) },
            23 => Self::ApplyStaging,
            _ => Self::NewLeader,
        }
    }

    /// Its part in the kind of a fault.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Apply(Apply { is_broken: true, .. }) => "a failed release",
            Self::Apply(Apply { way, .. }) => match way {
                Way::Usual | Way::WithDebugFile => "an apply",
                Way::Bare => "a bare apply",
                Way::NewShell => "an apply from a new shell",
                Way::OtherCheckout => "an apply from another checkout",
                Way::Commit => "a commit",
            },
            Self::SetKey { is_bad: false } => "env set",
            Self::SetKey { is_bad: true } => "a failed env set",
            Self::RollBack => "a rollback",
            Self::BackUp => "a backup",
            Self::Restore => "a restore",
            Self::Down { .. } => "down",
            Self::PowerCut { .. } => "a power cut",
            Self::NewLeader => "a change of the leader",
            Self::ApplyStaging => "an apply of staging",
            Self::RollBackService { .. } => "a rollback of a service",
        }
    }
}

impl Apply {
    pub const USUAL: Self = Self { edits: Vec::new(), way: Way::Usual, is_broken: false, is_forced: false };

    fn draw(rng: &mut StdRng) -> Self {
        let kinds = [
            Edit::NewVersion,
            Edit::NewVersion,
            Edit::RenameDatabase,
            Edit::RenameVolume,
            Edit::RenameFile,
            Edit::ChangeHost,
            Edit::ToggleGuard,
            Edit::ToggleMailer,
            Edit::ReplaceSecret,
            Edit::ChangeSentFile,
        ];
        let edits = (0..rng.random_range(0..=2)).map(|_| one_of(&kinds, rng)).collect();
        let unusual = [Way::Bare, Way::WithDebugFile, Way::NewShell, Way::OtherCheckout, Way::Commit];
        let way = if rng.random() { Way::Usual } else { one_of(&unusual, rng) };
        Self { edits, way, is_broken: rng.random_ratio(1, 6), is_forced: rng.random_ratio(1, 8) }
    }

    fn simplifications(&self) -> Vec<Self> {
        let mut all = vec![
            Self { way: Way::Usual, ..self.clone() },
            Self { is_broken: false, ..self.clone() },
            Self { is_forced: false, ..self.clone() },
        ];
        for at in 0..self.edits.len() {
            let mut simpler = self.clone();
            simpler.edits.remove(at);
            all.push(simpler);
        }
        all
    }
}

fn one_of<T: Copy>(choices: &[T], rng: &mut StdRng) -> T {
    *choices.choose(rng).expect("there are choices")
}

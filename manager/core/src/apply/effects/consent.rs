//! Decides which effects the user has already asked for.
//!
//! | effect | an edit | a return | other inputs |
//! |---|---|---|---|
//! | data starts empty or gets a second writer; a variable has no value now | asks | asks | asks |
//! | storage is left, a credential changes, a guard disappears, a port opens, a name disappears | | asks | asks |
//! | a route is no longer served | warns | asks | asks |
//! | another variable is dropped, or a secret changes | | | asks |

use std::collections::BTreeSet;

use skep_proto::model::stack::plan::Loss;

use super::{AskedBy, Effect, StackTransition, inputs, values};

/// What the user has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Intent {
    /// Changed the files or the variables of the stack.
    Edit,
    /// Asked for an earlier release, by a rollback or a restore.
    Return,
    /// Applied files or values that differ from the last release's, and may not know that.
    OtherInputs,
}

pub struct Verdict {
    /// The effects that need consent.
    pub losses: Vec<Loss>,
    pub warnings: Vec<String>,
}

/// `undoes_values` is set for a rollback that returns only variables or secrets, which is what the user wants of it.
pub fn judge(effects: Vec<Effect>, change: &StackTransition<'_>, undoes_values: bool) -> Verdict {
    let intent = if undoes_values { Intent::Edit } else { intent(change) };
    let mut verdict = Verdict { losses: Vec::new(), warnings: Vec::new() };
    let mut named = BTreeSet::new();
    for Effect { loss, asked_by } in effects {
        match (asked_by, intent) {
            (AskedBy::Edit, Intent::Edit) | (AskedBy::EditOrReturn, Intent::Edit | Intent::Return) => {}
            (AskedBy::EditWithWarning, Intent::Edit) => verdict.warnings.push(loss.text),
            // An earlier effect of the same name has the more specific cause.
            (AskedBy::Edit | AskedBy::EditWithWarning | AskedBy::EditOrReturn, _) if named.contains(&loss.name) => {}
            (AskedBy::Nothing | AskedBy::Edit | AskedBy::EditWithWarning | AskedBy::EditOrReturn, _) => {
                named.insert(loss.name.clone());
                verdict.losses.push(loss);
            }
        }
    }
    verdict
}

fn intent(change: &StackTransition<'_>) -> Intent {
    if change.wanted.returns() {
        return Intent::Return;
    }
    let (Some(checkout), Some(now)) = (&change.wanted.checkout, change.wanted.sources.as_deref()) else {
        return Intent::Edit;
    };
    let files = inputs::FileDifference::of(change);
    if checkout.has_default_files && files.is_some() {
        return Intent::OtherInputs;
    }
    let Some(last) = change.history.last_sources(now) else { return Intent::Edit };
    let lacks_file = files.as_ref().is_some_and(|files| files.lacks_one);
    // Files of values are rarely in git, so each checkout has its own. In a commit they are edits.
    let has_other_values = !checkout.is_commit && values::differ_in_files(change);
    // In the same directory, a file that has changed or is gone shows what the user has done.
    let is_other_checkout = now.directory != last.directory && (lacks_file || has_other_values);
    if is_other_checkout || inputs::has_other_env_files(last, now) { Intent::OtherInputs } else { Intent::Edit }
}

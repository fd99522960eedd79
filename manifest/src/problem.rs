//! Problems in files, with their locations, and the budget from which all expansions of these files spend.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::sources::Need;

use skep_proto::text::is_unprintable;

/// Identifies one of the files that are read together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct FileId(u32);

impl FileId {
    /// Files are numbered from 0 in the order of their registration.
    pub fn position(self) -> usize {
        self.0 as usize
    }
}

/// A location in a file. Lines and columns count from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct SourceLocation {
    pub file: FileId,
    /// 0 for the file as a whole.
    pub line: usize,
    /// In characters.
    pub column: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub location: SourceLocation,
    /// The problem, and how to fix it.
    pub message: String,
    pub kind: ProblemKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProblemKind {
    Plain,
    /// The value refers to an object, or a key of one, that may still come.
    Missing,
    /// A warning that a container will wait on its node for a ConfigMap or Secret, or for a key of one.
    Awaited,
    /// A warning for an object that is stored with it. Any other object is refused.
    RefusedIfNew,
    /// A warning that an image runs as it is, although the file says how to build it.
    NotBuilt,
}

/// The variables that one value refers to.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct References {
    pub set: BTreeSet<String>,
    /// Unset or empty, with or without a default.
    pub valueless: BTreeSet<String>,
    /// The value names an optional file of variables that does not exist, or files without any.
    pub lacks_file: bool,
    /// The value names files of variables, which leave these empty.
    pub empty_in_files: BTreeSet<String>,
    /// The value as the file has it, if Compose gives it another spelling.
    pub respelt: Option<String>,
    /// Unset and without a default.
    unset: Vec<String>,
}

impl References {
    pub fn add(&mut self, name: &str, value: Option<&String>) {
        let names = if value.is_some_and(|value| !value.is_empty()) { &mut self.set } else { &mut self.valueless };
        names.insert(name.to_owned());
    }
}

#[derive(Clone, PartialEq, Eq)]
struct File {
    name: String,
    text: String,
    /// What a release keeps of a file that the given ones refer to.
    kept: Option<(String, Need)>,
    /// Positions of its problems and warnings, where files are separate.
    problems: Vec<usize>,
    warnings: Vec<usize>,
}

/// Files may contain passwords, so their text is not printed.
impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "File({})", self.name)
    }
}

/// The problems of files that are read together, sorted by file and location.
///
/// `Display` prints each as `FILE:LINE:COLUMN: MESSAGE`, with the line and a caret below the column.
#[derive(Debug, Clone, PartialEq, Eq, Default, thiserror::Error)]
pub struct Problems {
    files: Vec<File>,
    problems: Vec<Problem>,
    /// Number of problems beyond [`MAX_PROBLEMS`].
    more: usize,
    warnings: Vec<Problem>,
    more_warnings: u32,
    /// By the location of the value.
    references: BTreeMap<SourceLocation, References>,
    /// Bytes that variables and referenced files have added.
    expanded: usize,
    /// Whether each file has its own limit on problems and warnings.
    are_separate: bool,
}

/// Characters that are shown of a line.
const MAX_EXCERPT: usize = 160;
/// Problems that are kept; others are only counted.
const MAX_PROBLEMS: usize = 100;
/// The same for each file, where files are separate.
const MAX_PROBLEMS_OF_FILE: usize = 20;
/// Characters of a message; one that repeats a long value is cut.
const MAX_MESSAGE: usize = 2000;
/// Bytes that variables and referenced files may add to all files together.
const MAX_EXPANDED: usize = 64 << 20;

impl Problems {
    pub fn new() -> Self {
        Self::default()
    }

    /// For files that succeed or fail one by one: the problems of one never displace those of another.
    pub fn of_separate_files() -> Self {
        Self { are_separate: true, ..Self::default() }
    }

    /// The bytes that can still be spent.
    pub fn budget(&self) -> usize {
        MAX_EXPANDED.saturating_sub(self.expanded)
    }

    /// Spends bytes before they are copied. False, with a problem, when they exceed the budget.
    #[must_use]
    pub fn spend(&mut self, bytes: usize, location: SourceLocation) -> bool {
        let was_exceeded = self.expanded > MAX_EXPANDED;
        self.expanded = self.expanded.saturating_add(bytes);
        if self.expanded > MAX_EXPANDED && (!was_exceeded || self.are_separate) {
            let text = format!("variables and files add more than {MAX_EXPANDED} bytes to the stack: split it");
            self.add(location, text);
        }
        self.expanded <= MAX_EXPANDED
    }

    /// Registers a file. Its text is kept for excerpts.
    pub fn file(&mut self, name: &str, text: &str) -> FileId {
        let id = u32::try_from(self.files.len()).unwrap_or(u32::MAX);
        self.files.push(File {
            name: name.to_owned(),
            text: text.to_owned(),
            kept: None,
            problems: Vec::new(),
            warnings: Vec::new(),
        });
        FileId(id)
    }

    pub(crate) fn keep(&mut self, file: FileId, text: &str, need: Need) {
        if let Some(file) = self.files.get_mut(file.position()) {
            file.kept = Some((text.to_owned(), need));
        }
    }

    /// By path. A file that was read twice has the greater need.
    pub(crate) fn kept(&self) -> BTreeMap<&String, &(String, Need)> {
        let mut all: Vec<_> = self.files.iter().filter_map(|file| Some((&file.name, file.kept.as_ref()?))).collect();
        all.sort_by_key(|(_, (_, need))| *need);
        all.into_iter().collect()
    }

    pub fn name(&self, file: FileId) -> &str {
        self.files.get(file.0 as usize).map_or("", |f| &f.name)
    }

    pub fn add(&mut self, location: SourceLocation, message: impl ToString) {
        self.push(Problem { location, message: message.to_string(), kind: ProblemKind::Plain });
    }

    /// Adds the problem that an object refers to another one, or to a key of it, that does not exist.
    pub fn add_missing(&mut self, location: SourceLocation, message: impl ToString) {
        self.push(Problem { location, message: message.to_string(), kind: ProblemKind::Missing });
    }

    fn push(&mut self, problem: Problem) {
        let own = if self.are_separate { self.files.get_mut(problem.location.file.position()) } else { None };
        self.more += usize::from(!keep(problem, &mut self.problems, own.map(|file| &mut file.problems)));
    }

    /// Whether a file has a problem, which may be the cause of another one.
    pub fn has_any_in(&self, file: FileId) -> bool {
        match self.files.get(file.position()) {
            Some(file) if self.are_separate => !file.problems.is_empty(),
            _ => self.count() > 0,
        }
    }

    /// Records the unset variables of a value, which may be the cause of a problem with it.
    pub fn unset(&mut self, location: SourceLocation, names: &[String]) {
        self.references_at(location).unset.extend_from_slice(names);
    }

    pub fn references_at(&mut self, location: SourceLocation) -> &mut References {
        self.references.entry(location).or_default()
    }

    pub fn references(&self) -> &BTreeMap<SourceLocation, References> {
        &self.references
    }

    /// Those of the variables that any value refers to.
    pub fn referred(&self, variables: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        let names: BTreeSet<_> = self.references.values().flat_map(|found| &found.set).collect();
        let mut referred = variables.clone();
        referred.retain(|name, _| names.contains(name));
        referred
    }

    /// Replaces the values of stored variables in all messages by `${NAME}`.
    pub fn conceal(&mut self, stored: &BTreeMap<String, String>) {
        let stored = self.referred(stored);
        for problem in self.problems.iter_mut().chain(&mut self.warnings) {
            problem.message = skep_proto::model::stack::variables::concealed(&problem.message, &stored);
        }
    }

    pub fn warn_not_built(&mut self, location: SourceLocation, message: impl Into<String>) {
        self.push_warning(Problem { location, message: message.into(), kind: ProblemKind::NotBuilt });
    }

    /// Adds a problem that does not prevent the apply.
    pub fn warn(&mut self, location: SourceLocation, message: impl Into<String>) {
        self.push_warning(Problem { location, message: message.into(), kind: ProblemKind::Plain });
    }

    pub fn warn_awaited(&mut self, location: SourceLocation, message: impl Into<String>) {
        self.push_warning(Problem { location, message: message.into(), kind: ProblemKind::Awaited });
    }

    /// Adds a warning that another object, which may still come, would make pointless.
    pub fn warn_missing(&mut self, location: SourceLocation, message: impl Into<String>) {
        self.push_warning(Problem { location, message: message.into(), kind: ProblemKind::Missing });
    }

    /// Adds a problem that earlier releases accepted. Separate files are stored objects, which must keep running, so
    /// for them it is a warning.
    pub fn refuse_if_new(&mut self, location: SourceLocation, message: impl Into<String>) {
        if self.are_separate {
            self.push_warning(Problem { location, message: message.into(), kind: ProblemKind::RefusedIfNew });
        } else {
            self.add(location, message.into());
        }
    }

    fn push_warning(&mut self, warning: Problem) {
        let own = if self.are_separate { self.files.get_mut(warning.location.file.position()) } else { None };
        self.more_warnings += u32::from(!keep(warning, &mut self.warnings, own.map(|file| &mut file.warnings)));
    }

    /// Removes problems of these files that `known` has too, and all their warnings: an earlier apply accepted them.
    pub fn remove_known(&mut self, files: &BTreeSet<FileId>, known: &Self) {
        let is_known = |problem: &Problem| known.problems.iter().any(|other| other.message == problem.message);
        self.problems.retain(|problem| !(files.contains(&problem.location.file) && is_known(problem)));
        self.warnings.retain(|warning| !files.contains(&warning.location.file));
    }

    /// The warnings as `FILE:LINE:COLUMN: MESSAGE`, and the number of those that were not kept.
    pub fn warnings(&self) -> Vec<String> {
        let line = |w: &Problem| match w.location {
            SourceLocation { line: 0, file, .. } => format!("{}: {}", self.name(file), w.message),
            SourceLocation { line, column, file } => format!("{}:{line}:{column}: {}", self.name(file), w.message),
        };
        let more = (self.more_warnings > 0).then(|| format!("and {} more warnings", self.more_warnings));
        self.warnings.iter().map(line).chain(more).collect()
    }

    /// The warnings that were kept.
    pub fn all_warnings(&self) -> &[Problem] {
        &self.warnings
    }

    pub fn all(&self) -> &[Problem] {
        &self.problems
    }

    /// Includes the problems that were not kept.
    pub fn count(&self) -> usize {
        self.problems.len() + self.more
    }

    /// Returns `value`, unless there are problems.
    ///
    /// # Errors
    /// The problems, sorted by location.
    pub fn finish<T>(self, value: T) -> Result<T, Self> {
        if self.problems.is_empty() { Ok(value) } else { Err(self.into_error()) }
    }

    /// Sorts the problems by location.
    pub fn into_error(mut self) -> Self {
        for problem in &mut self.problems {
            let names = self.references.get(&problem.location).into_iter().flat_map(|found| &found.unset);
            for name in names.filter(|name| !problem.message.contains(name.as_str())).collect::<BTreeSet<_>>() {
                problem.message.push_str(&format!("; the variable {name} is not set"));
            }
        }
        self.problems.sort_by_key(|p| p.location);
        self
    }

    fn show(&self, f: &mut fmt::Formatter<'_>, problem: &Problem) -> fmt::Result {
        let Problem { location, message, .. } = problem;
        let Some(file) = self.files.get(location.file.0 as usize) else { return f.write_str(message) };
        if location.line == 0 {
            return write!(f, "{}: {message}", file.name);
        }
        write!(f, "{}:{}:{}: {message}", file.name, location.line, location.column)?;
        if let Some(line) = file.text.lines().nth(location.line - 1) {
            // A long line is shown from shortly before the column.
            let start = if location.column > MAX_EXCERPT { location.column - MAX_EXCERPT / 2 } else { 0 };
            let shown: String =
                line.chars().skip(start).take(MAX_EXCERPT).map(|c| if is_unprintable(c) { ' ' } else { c }).collect();
            let number = location.line.to_string();
            write!(f, "\n  {number} | {shown}")?;
            let column = location.column.saturating_sub(start).max(1);
            write!(f, "\n  {:width$} | {:>column$}", "", "^", width = number.len())?;
        }
        Ok(())
    }
}

/// Adds a problem to `all`; false when there is no room. `own` has the positions of those of its file, if that has a limit
/// of its own.
fn keep(mut problem: Problem, all: &mut Vec<Problem>, own: Option<&mut Vec<usize>>) -> bool {
    if let Some((end, _)) = problem.message.char_indices().nth(MAX_MESSAGE) {
        problem.message = format!("{}…", &problem.message[..end]);
    }
    // A value that is read several times (through an alias or `extends`) has one problem.
    let (is_known, has_room) = match &own {
        Some(own) => {
            // References to objects that may still come must not displace errors.
            let alike = own.iter().filter(|at| all[**at].kind == problem.kind);
            (own.iter().any(|at| all[*at] == problem), alike.count() < MAX_PROBLEMS_OF_FILE)
        }
        None => (all.contains(&problem), all.len() < MAX_PROBLEMS),
    };
    if !is_known && has_room {
        if let Some(own) = own {
            own.push(all.len());
        }
        all.push(problem);
    }
    is_known || has_room
}

impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, problem) in self.problems.iter().enumerate() {
            if i > 0 {
                writeln!(f)?;
            }
            self.show(f, problem)?;
        }
        if self.more > 0 {
            write!(f, "\nand {} more", self.more)?;
        }
        Ok(())
    }
}

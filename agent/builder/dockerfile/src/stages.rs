//! A Dockerfile as stages, and what they depend on.

use std::collections::BTreeMap;

use super::expand::Expander;
use super::instruction::{Instruction, Kind, parse};
use super::mount::Mount;
use super::{Error, Lines, Warning, lines};

/// Limit on stages. Each may wait for all before it.
const MAX_STAGES: usize = 1_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dockerfile {
    /// The escape character.
    pub escape: char,
    /// `# syntax=`; empty without one.
    pub syntax: String,
    /// `ARG` before the first `FROM`.
    pub arguments: Vec<GlobalArgument>,
    pub stages: Vec<Stage>,
    /// `# check=`; empty without one.
    pub(crate) check: String,
    /// The comments right above an instruction, by its first line.
    pub(crate) comments: BTreeMap<u32, Vec<String>>,
    /// What reading the lines found; see [`Self::check`].
    pub(crate) warnings: Vec<Warning>,
}

/// One name that an `ARG` before the first `FROM` declares.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GlobalArgument {
    pub name: String,
    /// With its variables.
    pub default: Option<String>,
    pub lines: Lines,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stage {
    /// In lower case; empty without a name.
    pub name: String,
    /// What `FROM` names, with its variables.
    pub image: String,
    /// `--platform`, with its variables.
    pub platform: String,
    /// The line of `FROM`.
    pub text: String,
    pub lines: Lines,
    /// Without `FROM`.
    pub instructions: Vec<Instruction>,
}

/// What a stage begins with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Base {
    /// No files.
    Scratch,
    /// Number of a stage.
    Stage(usize),
    Image(String),
}

impl Dockerfile {
    /// Reads a Dockerfile.
    ///
    /// # Errors
    /// The first mistake, with its lines.
    pub fn parse(content: &[u8]) -> Result<Self, Error> {
        let source = lines::read(content)?;
        let mut made = Self {
            escape: source.escape,
            syntax: source.syntax,
            arguments: Vec::new(),
            stages: Vec::new(),
            check: source.check,
            comments: source.comments,
            warnings: source.warnings,
        };
        for line in &source.lines {
            let instruction = parse(line, source.escape)?;
            match (instruction.kind, made.stages.last_mut()) {
                (Kind::From { image, platform, name }, _) => {
                    if made.stages.len() == MAX_STAGES {
                        return Err(Error::new(line.lines, format!("more than {MAX_STAGES} stages")));
                    }
                    let text = instruction.text;
                    let lines = instruction.lines;
                    made.stages.push(Stage { name, image, platform, text, lines, instructions: Vec::new() });
                }
                (kind, Some(stage)) => stage.instructions.push(Instruction { kind, ..instruction }),
                (Kind::Arg(arguments), None) => {
                    for (name, default) in arguments {
                        made.arguments.push(GlobalArgument { name, default, lines: line.lines });
                    }
                }
                (_, None) => return Err(Error::new(line.lines, "no build stage in current context: begin with FROM")),
            }
        }
        if made.stages.is_empty() {
            return Err(Error::new((1, 1), "the Dockerfile has no FROM"));
        }
        Ok(made)
    }

    /// The number of the stage to build: by name or number, else the last one.
    ///
    /// # Errors
    /// If there is none of that name.
    pub fn target(&self, name: &str) -> Result<usize, Error> {
        if name.is_empty() {
            return Ok(self.stages.len() - 1);
        }
        self.find(name, self.stages.len()).ok_or_else(|| {
            let names: Vec<&str> = self.stages.iter().map(|stage| &stage.name[..]).filter(|n| !n.is_empty()).collect();
            let known = if names.is_empty() { "no stage has a name".to_owned() } else { names.join(", ") };
            Error::new((1, 1), format!("target stage {name:?} could not be found (stages: {known})"))
        })
    }

    /// The stage that `--from=NAME` means in stage `of`; `None` for an image.
    ///
    /// # Errors
    /// For a number that no earlier stage has, and a stage that comes later.
    pub fn source(&self, name: &str, of: usize, at: Lines) -> Result<Option<usize>, Error> {
        if let Some(found) = self.find(name, of) {
            return Ok(Some(found));
        }
        let is_number = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_digit());
        if is_number {
            return Err(Error::new(at, format!("invalid stage index {name}: stages before this one have 0 to {of}")));
        }
        match self.find(name, self.stages.len()) {
            Some(_) => Err(Error::new(at, format!("stage {name:?} begins only after this one: move it up"))),
            None => Ok(None),
        }
    }

    /// The last stage of that name, or the one of that number, before stage `before`.
    fn find(&self, name: &str, before: usize) -> Option<usize> {
        let stages = &self.stages[..before];
        let by_name = stages.iter().rposition(|stage| !stage.name.is_empty() && stage.name.eq_ignore_ascii_case(name));
        by_name.or_else(|| name.parse().ok().filter(|number| *number < before))
    }

    /// Variables for the lines of `FROM`: arguments before the first one, with the values that the client gives.
    ///
    /// # Errors
    /// A default that cannot be expanded.
    pub fn global_arguments(
        &self,
        expander: &Expander,
        given: &BTreeMap<String, String>,
        platform: &BTreeMap<String, String>,
    ) -> Result<BTreeMap<String, String>, Error> {
        let mut values = platform.clone();
        values
            .extend(given.iter().filter(|(name, _)| platform.contains_key(*name)).map(|(a, b)| (a.clone(), b.clone())));
        for GlobalArgument { name, default, lines } in &self.arguments {
            let value = match (given.get(name), default) {
                (Some(value), _) => Some(value.clone()),
                (None, Some(default)) => Some(
                    expander
                        .word(default, &|name: &str| values.get(name).cloned())
                        .map_err(|text| Error::new(*lines, text))?,
                ),
                (None, None) => None,
            };
            values.extend(value.map(|value| (name.clone(), value)));
        }
        Ok(values)
    }

    /// What a stage begins with, and its platform, which may be empty.
    ///
    /// # Errors
    /// If the name is empty once its variables are replaced.
    pub fn base(
        &self,
        stage: usize,
        expander: &Expander,
        arguments: &BTreeMap<String, String>,
    ) -> Result<(Base, String), Error> {
        let Stage { image, platform, lines, .. } = &self.stages[stage];
        let expand = |text: &str| {
            expander.word(text, &|name: &str| arguments.get(name).cloned()).map_err(|text| Error::new(*lines, text))
        };
        let name = expand(image)?;
        let platform = expand(platform)?;
        if name.is_empty() {
            let text = format!("base name ({image}) should not be blank: give its ARG a value before the first FROM");
            return Err(Error::new(*lines, text));
        }
        // Only by its name: `FROM 0` is an image.
        let found = self.stages[..stage].iter().rposition(|s| !s.name.is_empty() && s.name.eq_ignore_ascii_case(&name));
        let base = match found {
            Some(found) => Base::Stage(found),
            None if name == "scratch" => Base::Scratch,
            None => Base::Image(name),
        };
        Ok((base, platform))
    }

    /// Stages that `COPY --from` and `RUN --mount` of a stage name.
    pub fn sources(&self, stage: usize) -> Vec<usize> {
        let mut found: Vec<usize> = Vec::new();
        for instruction in &self.stages[stage].instructions {
            match &instruction.kind {
                Kind::Copy(copy) if !copy.from.is_empty() => found.extend(self.find(&copy.from, stage)),
                Kind::Run(run) => {
                    let mounts = run.mounts.iter().filter_map(|mount| Mount::parse(mount).ok());
                    let names = mounts.map(|mount| mount.from).filter(|from| !from.is_empty());
                    found.extend(names.filter_map(|name| self.find(&name, stage)));
                }
                _ => {}
            }
        }
        found.sort_unstable();
        found.dedup();
        found
    }

    /// All stages that the target needs, itself included, in their order.
    pub fn needed(&self, target: usize, base: impl Fn(usize) -> Option<usize>) -> Vec<usize> {
        let mut is_needed = vec![false; self.stages.len()];
        is_needed[target] = true;
        // A stage depends on earlier ones only.
        for stage in (0..=target).rev() {
            if is_needed[stage] {
                self.sources(stage).into_iter().chain(base(stage)).for_each(|other| is_needed[other] = true);
            }
        }
        (0..self.stages.len()).filter(|stage| is_needed[*stage]).collect()
    }
}

/// The arguments that describe platforms (Dockerfile reference, "Automatic platform ARGs in the global scope").
/// Platforms are `OS/ARCH[/VARIANT]`.
pub fn platform_arguments(target: &str, build: &str, stage: &str) -> BTreeMap<String, String> {
    let mut arguments = BTreeMap::new();
    for (prefix, platform) in [("TARGET", target), ("BUILD", build)] {
        let mut parts = platform.split('/');
        arguments.insert(format!("{prefix}PLATFORM"), platform.to_owned());
        for key in ["OS", "ARCH", "VARIANT"] {
            arguments.insert(format!("{prefix}{key}"), parts.next().unwrap_or_default().to_owned());
        }
        arguments.insert(format!("{prefix}OSVERSION"), String::new());
    }
    arguments.insert("TARGETSTAGE".to_owned(), if stage.is_empty() { "default" } else { stage }.to_owned());
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "ARG V=1\nARG W=a$V\nFROM base:$W AS Build\nRUN make\nFROM scratch AS unused\n\
        FROM build\nFROM alpine AS tools\nFROM 0\nCOPY --from=BUILD /a /\nRUN --mount=from=tools,target=/t x\nCOPY --from=2 b /";

    #[test]
    fn only_what_the_target_reaches_is_needed() {
        let file = Dockerfile::parse(FILE.as_bytes()).unwrap();
        let expander = Expander::new(file.escape);
        let platform = platform_arguments("linux/arm/v7", "linux/amd64", "");
        let arguments = file.global_arguments(&expander, &BTreeMap::new(), &platform).unwrap();
        let bases: Vec<Base> = (0..5).map(|at| file.base(at, &expander, &arguments).unwrap().0).collect();
        let image = |name: &str| Base::Image(name.to_owned());
        assert_eq!(bases, [image("base:a1"), Base::Scratch, Base::Stage(0), image("alpine"), image("0")]);
        let base = |stage: usize| match bases[stage] {
            Base::Stage(other) => Some(other),
            _ => None,
        };
        assert_eq!(file.needed(4, base), [0, 2, 3, 4]);
        assert_eq!(file.needed(file.target("tools").unwrap(), base), [3]);
        let given = BTreeMap::from([("W".to_owned(), "x".to_owned())]);
        let arguments = file.global_arguments(&expander, &given, &platform).unwrap();
        assert_eq!(file.base(0, &expander, &arguments).unwrap().0, image("base:x"));
        assert_eq!(arguments["TARGETVARIANT"], "v7");
    }

    #[test]
    fn stages_are_found_by_name_or_number() {
        let file = Dockerfile::parse(FILE.as_bytes()).unwrap();
        assert_eq!(file.target(""), Ok(4));
        assert_eq!(file.target("BUILD"), Ok(0));
        assert_eq!(file.target("1"), Ok(1));
        let missing = file.target("x").unwrap_err().text;
        assert_eq!(missing, "target stage \"x\" could not be found (stages: build, unused, tools)");
        assert_eq!(file.source("nginx", 4, (1, 1)), Ok(None));
        assert!(file.source("7", 4, (1, 1)).unwrap_err().text.contains("invalid stage index 7"));
        assert!(file.source("tools", 1, (1, 1)).unwrap_err().text.contains("move it up"));
    }

    #[test]
    fn a_file_without_a_stage_is_refused() {
        for (text, line, expected) in [
            ("", 1, "no FROM"),
            ("RUN a", 1, "begin with FROM"),
            ("FROM a\n\nFORM b", 3, "line 3: unknown instruction"),
            ("ARG A\nFROM $A", 2, "should not be blank"),
        ] {
            let parsed = Dockerfile::parse(text.as_bytes());
            let based = parsed.and_then(|file| file.base(0, &Expander::new('\\'), &BTreeMap::new()).map(drop));
            let error = based.unwrap_err();
            assert!(error.text.contains(expected) && error.lines.0 == line, "{text:?}: {error:?}");
        }
    }
}

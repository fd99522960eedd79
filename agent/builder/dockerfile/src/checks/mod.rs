//! BuildKit's checks (docs.docker.com, "Build checks"), under the names that it has for them.

mod style;
mod variables;

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::glob::Ignore;

use super::stages::{Base, Dockerfile};
use super::{Error, Expander, Lines, Warning};
use style::Inherited;

/// Limit on the findings in one Dockerfile.
const MAX_WARNINGS: usize = 1_000;
/// Rules that apply only when `experimental=` names them.
const EXPERIMENTAL: [&str; 1] = ["InvalidDefinitionDescription"];

/// What checks know beside the Dockerfile.
pub struct Surroundings<'a> {
    /// See [`crate::platform_arguments`].
    pub automatic: &'a BTreeMap<String, String>,
    /// See [`Dockerfile::global_arguments`].
    pub global: &'a BTreeMap<String, String>,
    /// The stages that are built, in their order.
    pub stages: Vec<usize>,
    /// By the number of the stage that begins with it. Rules that depend on an unknown image are not applied.
    pub images: BTreeMap<usize, BaseImage>,
    pub ignore: Ignore,
    pub is_reference: fn(&str) -> bool,
    /// The build argument `BUILDKIT_DOCKERFILE_CHECK`, which replaces the directive.
    pub options: Option<&'a str>,
    /// Findings of the caller, to which the same options apply.
    pub found: Vec<Warning>,
}

#[derive(Debug, Clone, Default)]
pub struct BaseImage {
    /// Names of its variables; `None` if its triggers may define more.
    pub variables: Option<BTreeSet<String>>,
    pub has_shell: bool,
}

/// `skip=RULE,RULE;experimental=all;error=true`.
#[derive(Default)]
struct Options<'a> {
    skipped: BTreeSet<&'a str>,
    experimental: BTreeSet<&'a str>,
    is_error: bool,
}

impl<'a> Surroundings<'a> {
    /// For all stages, with nothing known of images and the context.
    pub fn of(
        file: &Dockerfile,
        automatic: &'a BTreeMap<String, String>,
        global: &'a BTreeMap<String, String>,
    ) -> Self {
        Self {
            automatic,
            global,
            stages: (0..file.stages.len()).collect(),
            images: BTreeMap::new(),
            ignore: Ignore::default(),
            is_reference: |name| !name.is_empty(),
            options: None,
            found: Vec::new(),
        }
    }
}

impl Dockerfile {
    /// The findings in the order of their lines, without those that `# check=skip=…` names at the top of the file or
    /// above their instruction.
    pub fn check(&self, around: &Surroundings<'_>) -> Vec<Warning> {
        let mut found: Vec<Warning> = around.found.iter().chain(&self.warnings).take(MAX_WARNINGS).cloned().collect();
        style::casing(self, &mut found);
        style::descriptions(self, &mut found);
        for (at, stage) in self.stages.iter().enumerate() {
            style::stage_name(&self.stages[..at], stage, &mut found);
        }
        variables::bases(self, around, &mut found);
        self.check_stages(around, &mut found);
        let of_file = Options::read(around.options.unwrap_or(&self.check));
        found.retain(|warning| {
            let own = self.options_above(warning.lines);
            let names = |rules: &BTreeSet<&str>| rules.contains("all") || rules.contains(warning.rule);
            match EXPERIMENTAL.contains(&warning.rule) {
                true => names(&of_file.experimental) || names(&own.experimental),
                false => !names(&of_file.skipped) && !names(&own.skipped),
            }
        });
        found.sort_by_key(|warning| warning.lines);
        found
    }

    /// Whether a finding can fail the build. `options` is [`Surroundings::options`].
    pub fn is_strict(&self, options: Option<&str>) -> bool {
        Options::read(options.unwrap_or(&self.check)).is_error
    }

    /// # Errors
    /// With `# check=error=true`, the first finding.
    pub fn refuse_violations(&self, warnings: &[Warning], options: Option<&str>) -> Result<(), Error> {
        match warnings.first() {
            Some(first) if self.is_strict(options) => {
                Err(Error::new(first.lines, format!("lint violation found for rules: {}: {}", first.rule, first.text)))
            }
            _ => Ok(()),
        }
    }

    fn check_stages(&self, around: &Surroundings<'_>, found: &mut Vec<Warning>) {
        let expander = Expander::new(self.escape);
        let mut ends: BTreeMap<usize, (Inherited, Option<BTreeSet<String>>)> = BTreeMap::new();
        for number in around.stages.iter().copied() {
            let stage = &self.stages[number];
            let (inherited, mut defined) = match self.base(number, &expander, around.global) {
                Ok((Base::Stage(other), _)) => {
                    let (inherited, defined) =
                        ends.get(&other).map_or_else(Default::default, |(a, b)| (*a, b.as_ref()));
                    let has_triggers =
                        self.stages[other].instructions.iter().any(|i| matches!(i.kind, crate::Kind::Onbuild(_)));
                    let is_paid = |names: &&BTreeSet<String>| {
                        expander.spend(names.iter().map(|name| name.len() + 32).sum()).is_ok()
                    };
                    let defined = if has_triggers { None } else { defined.filter(is_paid).cloned() };
                    (inherited, defined)
                }
                Ok((Base::Scratch, _)) => (Inherited::default(), Some(BTreeSet::new())),
                Ok((Base::Image(_), _)) | Err(_) => {
                    let BaseImage { variables, has_shell } = around.images.get(&number).cloned().unwrap_or_default();
                    (Inherited { has_workdir: false, has_shell }, variables)
                }
            };
            if let Some(defined) = &mut defined {
                defined.insert("PATH".to_owned());
                variables::uses(stage, &expander, defined, found);
            }
            variables::ignored_sources(stage, around, found);
            ends.insert(number, (style::instructions(stage, inherited, found), defined));
        }
    }

    fn options_above(&self, lines: Lines) -> Options<'_> {
        let mut comments = self.comments.get(&lines.0).into_iter().flatten();
        let text = comments.find_map(|comment| comment.split_once('=').filter(|(name, _)| name.trim() == "check"));
        text.map(|(_, text)| Options::read(text)).unwrap_or_default()
    }
}

impl<'a> Options<'a> {
    fn read(text: &'a str) -> Self {
        let mut options = Self::default();
        for (name, value) in text.split(';').filter_map(|option| option.split_once('=')) {
            let rules = value.split(',').filter_map(|rule| rule.split_whitespace().next());
            match name.trim() {
                "skip" => options.skipped.extend(rules),
                "experimental" => options.experimental.extend(rules),
                "error" => options.is_error = matches!(value.trim(), "1" | "t" | "T" | "true" | "True" | "TRUE"),
                _ => {}
            }
        }
        options
    }
}

fn add(found: &mut Vec<Warning>, rule: &'static str, description: &'static str, text: String, lines: Lines) {
    if found.len() < MAX_WARNINGS {
        found.push(Warning { rule, description, text, lines });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings(text: &str) -> Vec<Warning> {
        let file = Dockerfile::parse(text.as_bytes()).unwrap();
        let automatic = crate::platform_arguments("linux/amd64", "linux/amd64", "");
        let global = file.global_arguments(&Expander::new('\\'), &BTreeMap::new(), &automatic).unwrap();
        let ignore = Ignore::new(&["*.key".to_owned()]).unwrap();
        file.check(&Surroundings { ignore, ..Surroundings::of(&file, &automatic, &global) })
    }

    fn rules(text: &str) -> Vec<(&'static str, u32)> {
        warnings(text).iter().map(|warning| (warning.rule, warning.lines.0)).collect()
    }

    #[test]
    fn findings_have_buildkits_names() {
        let text = "FROM a as Build\nMAINTAINER x\nWORKDIR src\nrun make\nENV A b\nARG API_TOKEN\nCMD a\nCMD [\"b\"]\nFROM a AS build";
        let expected = [
            ("FromAsCasing", 1),
            ("StageNameCasing", 1),
            ("MaintainerDeprecated", 2),
            ("WorkdirRelativePath", 3),
            ("ConsistentInstructionCasing", 4),
            ("LegacyKeyValueFormat", 5),
            ("SecretsUsedInArgOrEnv", 6),
            ("JSONArgsRecommended", 7),
            ("MultipleInstructionsDisallowed", 7),
            ("DuplicateStageName", 9),
        ];
        assert_eq!(rules(text), expected);
        assert_eq!(rules("FROM a AS b\nWORKDIR /a\nWORKDIR b\nENV PUBLIC_KEY=a\nCMD [\"b\"]"), []);
    }

    #[test]
    fn a_directive_skips_checks_or_makes_them_errors() {
        assert_eq!(
            rules("# check=skip=JSONArgsRecommended\nFROM a\nMAINTAINER x\nCMD a"),
            [("MaintainerDeprecated", 3)]
        );
        assert_eq!(rules("# check=skip=all\nFROM a\nMAINTAINER x\nCMD a"), []);
        assert_eq!(
            rules("FROM a\n# check=skip=MaintainerDeprecated\nMAINTAINER x\nMAINTAINER y"),
            [("MaintainerDeprecated", 4)]
        );
        let strict = "# check=error=true\nFROM a\nCMD a";
        let file = Dockerfile::parse(strict.as_bytes()).unwrap();
        assert_eq!(file.refuse_violations(&warnings(strict), None).unwrap_err().lines, (3, 3));
        assert_eq!(file.refuse_violations(&warnings(strict), Some("error=false")), Ok(()));
        let described = "# the base\nFROM a AS b\n# V is a version\nARG V";
        assert_eq!(rules(described), []);
        assert_eq!(rules(&format!("# check=experimental=all\n{described}")), [("InvalidDefinitionDescription", 3)]);
    }

    #[test]
    fn a_stage_inherits_directory_shell_and_variables() {
        let text = "FROM scratch AS a\nWORKDIR /a\nSHELL [\"sh\"]\nARG A\nENV B=$A\nFROM a\nWORKDIR b/$A/$B\nCMD x $C";
        assert_eq!(rules(text), []);
    }

    #[test]
    fn variables_must_be_defined_where_the_base_is_known() {
        let texts = |text: &str| warnings(text).into_iter().map(|warning| warning.text).collect::<Vec<_>>();
        assert_eq!(
            texts("FROM scratch\nENV PATH=$PAHT:/a"),
            ["Usage of undefined variable '$PAHT' (did you mean $PATH?)"]
        );
        assert_eq!(rules("ARG V=1\nFROM scratch\nCOPY $V /\nARG V W=$V\nCOPY $W /"), [("UndefinedVar", 3)]);
        assert_eq!(rules("FROM unknown\nCOPY $V /"), []);
        assert_eq!(texts("ARG TAG=1\nFROM a:1$TAGS"), ["FROM argument 'TAGS' is not declared (did you mean TAG?)"]);
        assert_eq!(rules("ARG IMAGE\nFROM $IMAGE"), [("InvalidDefaultArgInFrom", 2)]);
    }

    #[test]
    fn platforms_ports_and_sources_are_checked() {
        let text = "FROM --platform=linux/arm64 a AS on-arm64\nFROM --platform=linux/arm64 a\nEXPOSE 80/TCP 1:2\nCOPY a.key a /";
        let expected = [
            ("FromPlatformFlagConstDisallowed", 2),
            ("ExposeProtoCasing", 3),
            ("ExposeInvalidFormat", 3),
            ("CopyIgnoredFile", 4),
        ];
        assert_eq!(rules(text), expected);
    }

    #[test]
    fn the_page_of_a_rule_has_its_name() {
        let url = |rule| Warning { rule, description: "", text: String::new(), lines: (1, 1) }.url();
        assert_eq!(url("JSONArgsRecommended"), "https://docs.docker.com/go/dockerfile/rule/json-args-recommended/");
        assert_eq!(url("StageNameCasing"), "https://docs.docker.com/go/dockerfile/rule/stage-name-casing/");
    }
}

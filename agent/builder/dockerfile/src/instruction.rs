//! From a logical line to an instruction (Dockerfile reference).

use std::time::Duration;

use skep_proto::model::container::Healthcheck;
use skep_proto::units::parse_lenient_duration;

use super::flags::Flags;
use super::lines::{self, Heredoc, Line};
use super::words::{json_words, list, nearest, raw_words, with_heredocs_joined};
use super::{Error, Lines};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instruction {
    pub kind: Kind,
    /// As written, with continued lines joined: `RUN make`.
    pub text: String,
    pub lines: Lines,
}

/// Variables are not replaced yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    From {
        image: String,
        platform: String,
        name: String,
    },
    Run(Box<Run>),
    Copy(Box<Copy>),
    Cmd(Command),
    Entrypoint(Command),
    /// (name, value), both with their quotes.
    Env(Vec<(String, String)>),
    Label(Vec<(String, String)>),
    /// `None` without a default.
    Arg(Vec<(String, Option<String>)>),
    Workdir(String),
    User(String),
    Volume(Vec<String>),
    Expose(Vec<String>),
    StopSignal(String),
    Shell(Vec<String>),
    Healthcheck(Healthcheck),
    /// An instruction for builds that begin with the image.
    Onbuild(String),
    Maintainer(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// `["/bin/echo", "hello"]`.
    Exec(Vec<String>),
    /// Run by the shell.
    Shell(String),
}

impl Command {
    /// The program and its arguments. The shell form runs in `shell`, or in the default one if that is empty.
    pub fn words(&self, shell: &[String]) -> Vec<String> {
        match self {
            Self::Exec(words) => words.clone(),
            Self::Shell(text) if shell.is_empty() => vec!["/bin/sh".to_owned(), "-c".to_owned(), text.clone()],
            Self::Shell(text) => shell.iter().chain([text]).cloned().collect(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run {
    pub command: Command,
    /// Values of `--mount`, see [`super::Mount::parse`].
    pub mounts: Vec<String>,
    /// `default`, `none`, `host` or empty.
    pub network: String,
    /// `insecure`, `sandbox` or empty.
    pub security: String,
    /// The command is this script and nothing else.
    pub script: Option<Heredoc>,
}

/// `COPY` and `ADD`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[allow(clippy::struct_excessive_bools)] // Each is an option.
pub struct Copy {
    pub is_add: bool,
    pub from: String,
    pub chown: String,
    pub chmod: String,
    pub link: bool,
    pub parents: bool,
    pub exclude: Vec<String>,
    pub checksum: String,
    pub keep_git_dir: bool,
    /// `None`: local archives only.
    pub unpack: Option<bool>,
    pub sources: Vec<String>,
    pub target: String,
    /// Sources that are in the Dockerfile itself.
    pub heredocs: Vec<Heredoc>,
}

const NAMES: [&str; 18] = [
    "ADD",
    "ARG",
    "CMD",
    "COPY",
    "ENTRYPOINT",
    "ENV",
    "EXPOSE",
    "FROM",
    "HEALTHCHECK",
    "LABEL",
    "MAINTAINER",
    "ONBUILD",
    "RUN",
    "SHELL",
    "STOPSIGNAL",
    "USER",
    "VOLUME",
    "WORKDIR",
];

/// Parses a single instruction: an `ONBUILD` of a base image, or a `--change`.
///
/// # Errors
/// [`Error`].
pub fn parse_instruction(text: &str) -> Result<Instruction, Error> {
    let source = lines::read(text.as_bytes())?;
    match &source.lines[..] {
        [line] => parse(line, source.escape),
        _ => Err(Error::new((1, 1), format!("{text:?} is not one instruction"))),
    }
}

/// Parses one logical line.
pub fn parse(line: &Line, escape: char) -> Result<Instruction, Error> {
    let word = line.text.split_whitespace().next().unwrap_or_default();
    let rest = line.text[word.len()..].trim();
    let at = line.lines;
    let fail = |what: String| Error::new(at, format!("dockerfile parse error on line {}: {what}", at.0));
    let Some(name) = NAMES.into_iter().find(|name| name.eq_ignore_ascii_case(word)) else {
        let near = nearest(&word.to_ascii_uppercase(), NAMES).map(|name| format!(" (did you mean {name}?)"));
        let shown: String = word.chars().take(64).collect();
        return Err(fail(format!("unknown instruction: {shown}{}", near.unwrap_or_default())));
    };
    let (mut flags, rest) = match name {
        "ADD" | "COPY" | "FROM" | "RUN" | "HEALTHCHECK" => Flags::take(name, rest, escape, at),
        _ => (Flags::take(name, "", escape, at).0, rest),
    };
    let is_none = name == "HEALTHCHECK" || name == "CMD" || name == "ENTRYPOINT" || name == "SHELL";
    if rest.is_empty() && !is_none {
        return Err(fail(match name {
            "FROM" => "FROM requires either one or three arguments".to_owned(),
            "COPY" | "ADD" => format!("{name} requires at least two arguments"),
            "WORKDIR" | "USER" | "STOPSIGNAL" | "MAINTAINER" => format!("{name} requires exactly one argument"),
            _ => format!("{name} requires at least one argument"),
        }));
    }
    let command = || json_words(rest).map_or_else(|| Command::Shell(rest.to_owned()), Command::Exec);
    let kind = match name {
        "FROM" => from(rest, &mut flags).map_err(|error| fail(error.text))?,
        "RUN" => Kind::Run(Box::new(run(rest, line, &mut flags)?)),
        "COPY" | "ADD" => {
            let copy = copy(name == "ADD", rest, line, &mut flags)?;
            if copy.sources.is_empty() {
                let why =
                    "requires at least two arguments, but only one was provided. Destination could not be determined";
                return Err(fail(format!("{name} {why}")));
            }
            Kind::Copy(Box::new(copy))
        }
        "CMD" => Kind::Cmd(command()),
        "ENTRYPOINT" => Kind::Entrypoint(command()),
        "ENV" => Kind::Env(pairs(name, rest, escape).map_err(fail)?),
        "LABEL" => Kind::Label(pairs(name, rest, escape).map_err(fail)?),
        "ARG" => Kind::Arg(arguments(rest, escape).map_err(fail)?),
        "WORKDIR" => Kind::Workdir(rest.to_owned()),
        "USER" => Kind::User(rest.to_owned()),
        "VOLUME" => {
            let paths = list(rest);
            if paths.is_empty() || paths.iter().any(|path| path.trim().is_empty()) {
                return Err(fail("VOLUME specified can not be an empty string".to_owned()));
            }
            Kind::Volume(paths)
        }
        "EXPOSE" => Kind::Expose(rest.split_whitespace().map(str::to_owned).collect()),
        "STOPSIGNAL" => Kind::StopSignal(rest.to_owned()),
        "SHELL" => match json_words(rest) {
            Some(words) if !words.is_empty() => Kind::Shell(words),
            _ => return Err(fail("SHELL requires the arguments to be in JSON form".to_owned())),
        },
        "HEALTHCHECK" => Kind::Healthcheck(healthcheck(rest, &mut flags).map_err(|error| fail(error.text))?),
        "ONBUILD" => Kind::Onbuild(onbuild(rest, line, escape)?),
        _ => Kind::Maintainer(rest.to_owned()),
    };
    flags.finish()?;
    Ok(Instruction { kind, text: line.text.clone(), lines: at })
}

fn from(rest: &str, flags: &mut Flags) -> Result<Kind, Error> {
    let platform = flags.value("platform")?;
    let words: Vec<&str> = rest.split_whitespace().collect();
    let (image, name) = match words[..] {
        [image] => (image, ""),
        [image, word, name] if word.eq_ignore_ascii_case("AS") => (image, name),
        _ => return Err(Error::new((0, 0), "FROM requires either one or three arguments")),
    };
    let name = name.to_ascii_lowercase();
    let is_valid = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '_' | '.');
    let starts_with_letter = name.starts_with(|c: char| c.is_ascii_lowercase());
    if !name.is_empty() && (!starts_with_letter || !name.chars().all(is_valid)) {
        let text =
            format!("invalid name for build stage: \"{name}\", name can't start with a number or contain symbols");
        return Err(Error::new((0, 0), text));
    }
    Ok(Kind::From { image: image.to_owned(), platform, name })
}

fn run(rest: &str, line: &Line, flags: &mut Flags) -> Result<Run, Error> {
    let mounts = flags.values("mount")?;
    let network = flags.value("network")?;
    let security = flags.value("security")?;
    let wrong = |option: &str, value: &str| {
        Error::new(line.lines, format!("dockerfile parse error on line {}: invalid {option} {value:?}", line.lines.0))
    };
    if !matches!(network.as_str(), "" | "default" | "none" | "host") {
        return Err(wrong("network mode", &network));
    }
    if !matches!(security.as_str(), "" | "sandbox" | "insecure") {
        return Err(wrong("security mode", &security));
    }
    let mut run = Run { command: Command::Shell(String::new()), mounts, network, security, script: None };
    if let Some(words) = json_words(rest) {
        run.command = Command::Exec(words);
        return Ok(run);
    }
    if let [heredoc] = &line.heredocs[..]
        && rest.split_whitespace().eq(heredoc.word.split_whitespace())
    {
        run.command = Command::Shell(heredoc.text());
        run.script = Some(heredoc.clone());
        return Ok(run);
    }
    // The shell reads them itself.
    let mut text = rest.to_owned();
    for heredoc in &line.heredocs {
        text.push_str(&format!("\n{}{}", heredoc.content, heredoc.name));
    }
    run.command = Command::Shell(text);
    Ok(run)
}

fn copy(is_add: bool, rest: &str, line: &Line, flags: &mut Flags) -> Result<Copy, Error> {
    let mut words = if line.heredocs.is_empty() { list(rest) } else { with_heredocs_joined(list(rest)) };
    let target = words.pop().unwrap_or_default();
    let mut copy = Copy {
        is_add,
        chown: flags.value("chown")?,
        chmod: flags.value("chmod")?,
        link: flags.is_set("link")?,
        exclude: flags.values("exclude")?,
        sources: words,
        target,
        heredocs: line.heredocs.clone(),
        ..Copy::default()
    };
    if is_add {
        copy.checksum = flags.value("checksum")?;
        copy.keep_git_dir = flags.is_set("keep-git-dir")?;
        copy.unpack = flags.switch("unpack")?;
    } else {
        copy.from = flags.value("from")?;
        copy.parents = flags.is_set("parents")?;
    }
    Ok(copy)
}

/// `NAME=VALUE…`, or the old form `NAME VALUE`.
fn pairs(instruction: &str, rest: &str, escape: char) -> Result<Vec<(String, String)>, String> {
    let words = raw_words(rest, escape);
    if !words.first().is_some_and(|word| word.contains('=')) {
        let (name, value) =
            rest.split_once(char::is_whitespace).ok_or_else(|| format!("{instruction} must have two arguments"))?;
        return Ok(vec![(name.to_owned(), value.trim().to_owned())]);
    }
    let pair = |word: &String| match word.split_once('=') {
        Some(("", _)) => Err(format!("{instruction} names can not be blank")),
        Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
        None => Err(format!("Syntax error - can't find = in {word:?}. Must be of the form: name=value")),
    };
    words.iter().map(pair).collect()
}

fn arguments(rest: &str, escape: char) -> Result<Vec<(String, Option<String>)>, String> {
    let argument = |word: &String| match word.split_once('=') {
        Some(("", _)) => Err("ARG names can not be blank".to_owned()),
        Some((name, value)) => Ok((name.to_owned(), Some(value.to_owned()))),
        None => Ok((word.clone(), None)),
    };
    raw_words(rest, escape).iter().map(argument).collect()
}

fn healthcheck(rest: &str, flags: &mut Flags) -> Result<Healthcheck, Error> {
    let mut duration = |name: &str| -> Result<Duration, Error> {
        let text = flags.value(name)?;
        if text.is_empty() {
            return Ok(Duration::ZERO);
        }
        let parsed = parse_lenient_duration(&text)
            .ok_or_else(|| Error::new((0, 0), format!("invalid duration {text:?} for --{name}")))?;
        if !parsed.is_zero() && parsed < Duration::from_millis(1) {
            return Err(Error::new((0, 0), format!("Interval \"{name}\" cannot be less than 1ms")));
        }
        Ok(parsed)
    };
    let mut check = Healthcheck {
        interval: duration("interval")?,
        timeout: duration("timeout")?,
        start_period: duration("start-period")?,
        start_interval: duration("start-interval")?,
        ..Healthcheck::default()
    };
    let retries = flags.value("retries")?;
    if !retries.is_empty() {
        let wrong = || Error::new((0, 0), format!("--retries must be a number of at least 0, not {retries:?}"));
        check.retries = retries.parse().map_err(|_| wrong())?;
    }
    let word = rest.split_whitespace().next().unwrap_or_default();
    let rest = rest[word.len()..].trim();
    check.test = match word.to_ascii_uppercase().as_str() {
        "NONE" if rest.is_empty() => vec!["NONE".to_owned()],
        "NONE" => return Err(Error::new((0, 0), "HEALTHCHECK NONE takes no arguments")),
        "CMD" if rest.is_empty() => return Err(Error::new((0, 0), "Missing command after HEALTHCHECK CMD")),
        "CMD" => match json_words(rest) {
            Some(words) => std::iter::once("CMD".to_owned()).chain(words).collect(),
            None => vec!["CMD-SHELL".to_owned(), rest.to_owned()],
        },
        "" => return Err(Error::new((0, 0), "HEALTHCHECK requires at least one argument")),
        other => {
            let text = format!("Unknown type {other:?} in HEALTHCHECK (try CMD)");
            return Err(Error::new((0, 0), text));
        }
    };
    Ok(check)
}

fn onbuild(rest: &str, line: &Line, escape: char) -> Result<String, Error> {
    let fail = |what: &str| Error::new(line.lines, format!("dockerfile parse error on line {}: {what}", line.lines.0));
    // Before the trigger is parsed, which would recurse.
    if rest.split_whitespace().next().is_some_and(|word| word.eq_ignore_ascii_case("ONBUILD")) {
        return Err(fail("Chaining ONBUILD via `ONBUILD ONBUILD` isn't allowed"));
    }
    let trigger = Line { text: rest.to_owned(), ..line.clone() };
    match parse(&trigger, escape)?.kind {
        Kind::From { .. } => return Err(fail("FROM isn't allowed as an ONBUILD trigger")),
        Kind::Maintainer(_) => return Err(fail("MAINTAINER isn't allowed as an ONBUILD trigger")),
        _ => {}
    }
    let mut text = rest.to_owned();
    for heredoc in &line.heredocs {
        text.push_str(&format!("\n{}{}", heredoc.content, heredoc.name));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(text: &str) -> Kind {
        parse_instruction(text).unwrap_or_else(|error| panic!("{text}: {error}")).kind
    }

    #[test]
    fn each_form_is_read() {
        let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>();
        let pair = |a: &str, b: &str| (a.to_owned(), b.to_owned());
        assert_eq!(
            kind("from --platform=linux/arm64 a:1 as Build"),
            Kind::From { image: "a:1".into(), platform: "linux/arm64".into(), name: "build".into() }
        );
        assert_eq!(kind("CMD [\"a\", \"b c\"]"), Kind::Cmd(Command::Exec(words(&["a", "b c"]))));
        assert_eq!(kind("CMD ['a']"), Kind::Cmd(Command::Shell("['a']".into())));
        assert_eq!(kind("ENTRYPOINT exec a"), Kind::Entrypoint(Command::Shell("exec a".into())));
        assert_eq!(kind("ENV A=1 B=\"x y\""), Kind::Env(vec![pair("A", "1"), pair("B", "\"x y\"")]));
        assert_eq!(kind("ENV A x  y"), Kind::Env(vec![pair("A", "x  y")]));
        assert_eq!(kind("ARG a b=c"), Kind::Arg(vec![("a".into(), None), ("b".into(), Some("c".into()))]));
        assert_eq!(kind("VOLUME [\"/a\"]"), Kind::Volume(words(&["/a"])));
        assert_eq!(kind("EXPOSE 80 53/udp"), Kind::Expose(words(&["80", "53/udp"])));
        assert_eq!(kind("ONBUILD RUN <<E\na\nE"), Kind::Onbuild("RUN <<E\na\nE".into()));
        let Kind::Healthcheck(check) = kind("HEALTHCHECK --interval=5m --retries=2 CMD curl x") else { panic!() };
        assert_eq!((check.interval, check.retries), (Duration::from_secs(300), 2));
        assert_eq!(check.test, words(&["CMD-SHELL", "curl x"]));
    }

    #[test]
    fn options_come_before_the_arguments() {
        let Kind::Copy(copy) = kind("COPY --from=a --chown=1:2 --link --exclude=*.md --exclude=x a b /c --d/") else {
            panic!()
        };
        assert_eq!((copy.from.as_str(), copy.chown.as_str(), copy.link), ("a", "1:2", true));
        assert_eq!((copy.exclude.len(), copy.sources.len(), copy.target.as_str()), (2, 3, "--d/"));
        let Kind::Run(run) = kind("RUN --mount=type=cache,target=/a --network=none make") else { panic!() };
        assert_eq!((run.mounts.len(), run.network.as_str()), (1, "none"));
        assert_eq!(run.command, Command::Shell("make".into()));
    }

    #[test]
    fn a_switch_needs_no_value() {
        let unpack = |text: &str| match kind(text) {
            Kind::Copy(copy) => copy.unpack,
            other => panic!("{other:?}"),
        };
        assert_eq!(unpack("ADD a /"), None);
        assert_eq!(unpack("ADD --unpack a /"), Some(true));
        assert_eq!(unpack("ADD --unpack=false a /"), Some(false));
    }

    #[test]
    fn a_script_is_a_heredoc_alone() {
        let Kind::Run(run) = kind("RUN <<-EOF\n\tone\n\tEOF") else { panic!() };
        assert_eq!(run.command, Command::Shell("one\n".into()));
        assert!(run.script.is_some());
        let Kind::Run(run) = kind("RUN cat <<EOF >x\none\nEOF") else { panic!() };
        assert_eq!((run.command, run.script), (Command::Shell("cat <<EOF >x\none\nEOF".into()), None));
    }

    #[test]
    fn errors_say_what_to_write() {
        for (text, expected) in [
            ("FORM a", "dockerfile parse error on line 1: unknown instruction: FORM (did you mean FROM?)"),
            ("XYZZY a", "dockerfile parse error on line 1: unknown instruction: XYZZY"),
            ("FROM a b", "FROM requires either one or three arguments"),
            ("FROM a AS 1x", "invalid name for build stage: \"1x\""),
            ("COPY a", "Destination could not be determined"),
            ("COPY --colour=red a b", "unknown flag: --colour"),
            ("COPY --from a b", "Missing a value on flag: from"),
            ("ENV A", "ENV must have two arguments"),
            ("ENV A=1 B", "can't find = in \"B\""),
            ("SHELL a", "SHELL requires the arguments to be in JSON form"),
            ("HEALTHCHECK a", "Unknown type \"A\" in HEALTHCHECK (try CMD)"),
            ("ONBUILD FROM a", "FROM isn't allowed as an ONBUILD trigger"),
            ("RUN", "RUN requires at least one argument"),
            ("RUN --network=x a", "invalid network mode \"x\""),
        ] {
            let error = parse_instruction(text).unwrap_err().text;
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}

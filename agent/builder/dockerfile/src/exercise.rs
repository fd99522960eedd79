//! The entry point for fuzzers.

use std::collections::BTreeMap;

use skep_proto::glob::Ignore;

use super::{Dockerfile, Expander, ExposedPorts, Mount, Surroundings, platform_arguments};
use skep_proto::git::GitAddress;

/// Reads the bytes as everything that this crate parses: a Dockerfile with its checks and expansions, a heredoc, a mount,
/// a port, the address of a repository and a `.dockerignore`. No input may panic, or take unbounded time or memory.
pub fn exercise(bytes: &[u8]) {
    let value = |name: &str| (name.len() < 3).then(|| "a/b.c".to_owned());
    let automatic = platform_arguments("linux/amd64", "linux/amd64", "");
    if let Ok(file) = Dockerfile::parse(bytes) {
        let expander = Expander::new(file.escape);
        let global = file.global_arguments(&expander, &BTreeMap::new(), &automatic).unwrap_or_default();
        let all: Vec<usize> = (0..file.stages.len()).collect();
        for stage in &all {
            let _ = file.base(*stage, &expander, &global);
        }
        file.needed(all.len() - 1, |_| None);
        let warnings = file.check(&Surroundings::of(&file, &automatic, &global));
        let _ = file.refuse_violations(&warnings, None);
        warnings.iter().for_each(|warning| drop(warning.url()));
    }
    let text = String::from_utf8_lossy(bytes);
    let expander = Expander::new('\\');
    let _ = (expander.word(&text, &value), expander.text(&text, &value));
    let _ = (Mount::parse(&text), text.parse::<ExposedPorts>(), GitAddress::parse(&text));
    if let Ok(ignore) = Ignore::new(&Ignore::lines(&text)) {
        ignore.excludes(&bytes[..bytes.len().min(255)]);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const VALID: &str = "# syntax=docker/dockerfile:1\n# check=experimental=all\nARG V=1 W=a${V:-b}\n# b is the base\n\
        FROM --platform=$BUILDPLATFORM a:$W AS b\nENV A=\"${V%%.*}\" B=${A//a/b}\nRUN --mount=type=cache,target=/a,uid=1 \\\n\
        cat << 'E'\n$x\nE\nFROM b\n# check=skip=all\nCOPY --from=b --exclude=**/[a-c]? [\"x\", \"/y\"]\nEXPOSE 1:2-3/udp\n\
        HEALTHCHECK --interval=5s CMD [\"a\"]\nONBUILD ADD https://example.com/a.git#v:d /\nWORKDIR $B\nCMD a\n";

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 300,
            rng_seed: proptest::test_runner::RngSeed::Fixed(16),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn arbitrary_text_never_panics(parts in proptest::collection::vec(prop_oneof![
            Just("FROM a AS b\n".to_owned()), Just("RUN --mount=type=cache,target=/a <<E\n".to_owned()), Just("E\n".to_owned()),
            Just("COPY --from=b [\"x\"".to_owned()), Just("ENV a=${b:-".to_owned()), Just("ONBUILD ".to_owned()),
            Just("HEALTHCHECK --interval=".to_owned()), Just("\\\n".to_owned()), Just("# escape=`\n".to_owned()),
            Just("${x//[*?]/".to_owned()), "\\PC{0,12}", "[ \\t\\n\"'$\\{\\}\\[\\]<>=,!*?/-]{0,8}",
        ], 0..12)) {
            exercise(parts.concat().as_bytes());
        }

        #[test]
        fn a_damaged_dockerfile_never_panics(edits in proptest::collection::vec((0..VALID.len(), any::<Option<u8>>()), 0..6)) {
            let mut bytes = VALID.as_bytes().to_vec();
            for (at, byte) in edits {
                let at = at % bytes.len();
                bytes.splice(at..=at, byte);
            }
            exercise(&bytes);
        }
    }

    #[test]
    fn the_sample_is_valid_and_nesting_ends_early() {
        assert_eq!(Dockerfile::parse(VALID.as_bytes()).unwrap().stages.len(), 2);
        let nested = format!("FROM a\n{}RUN a", "ONBUILD \\\n".repeat(100_000));
        assert!(Dockerfile::parse(nested.as_bytes()).unwrap_err().text.contains("Chaining ONBUILD"));
    }
}

//! Dockerfile instructions that change an image's configuration (Dockerfile reference), for `docker import --change` and
//! `docker commit --change`.

use std::collections::HashSet;
use std::error::Error;

use skep_dockerfile::{Expander, ExposedPorts, Kind, parse_instruction};
use skep_proto::model::engine::ImageConfig;

use super::error::ImageError;

/// Applies instructions in their order.
///
/// # Errors
/// [`ImageError::Invalid`] with the first line that is invalid, or that does more than change the configuration.
pub fn apply_changes(config: &mut ImageConfig, lines: &[String]) -> Result<(), ImageError> {
    let expander = Expander::new('\\');
    let mut has_command = false;
    // Some clients send all instructions in one text.
    for line in lines.iter().flat_map(|text| text.lines()).filter(|line| !line.trim().is_empty()) {
        let invalid = |why: String| ImageError::Invalid(format!("cannot apply change {line:?}: {why}"));
        let kind = parse_instruction(line).map_err(|error| invalid(error.text))?.kind;
        has_command |= matches!(kind, Kind::Cmd(_));
        if matches!(kind, Kind::Entrypoint(_)) && !has_command {
            // The earlier command holds arguments for the earlier entry point.
            config.command.clear();
        }
        apply(config, kind, line, &expander).map_err(|why| invalid(why.to_string()))?;
    }
    Ok(())
}

fn apply(config: &mut ImageConfig, kind: Kind, line: &str, expander: &Expander) -> Result<(), Box<dyn Error>> {
    // All values of one instruction see the variables from before it.
    let before = config.env.clone();
    let value = |name: &str| before.iter().find_map(|entry| Some(entry.strip_prefix(name)?.strip_prefix('=')?.into()));
    let expand = |text: &str| expander.word(text, &value);
    match kind {
        Kind::Cmd(command) => config.command = command.words(&config.shell),
        Kind::Entrypoint(command) => config.entrypoint = command.words(&config.shell),
        Kind::Workdir(dir) => {
            let dir = expand(&dir)?;
            config.dir = if dir.starts_with('/') { dir } else { format!("{}/{dir}", config.dir.trim_end_matches('/')) };
        }
        Kind::User(user) => config.user = expand(&user)?,
        Kind::StopSignal(signal) => config.stop_signal = expand(&signal)?,
        Kind::Expose(words) => {
            let mut known: HashSet<_> = config.exposed.iter().copied().collect();
            for word in expand(&words.join(" "))?.split_whitespace() {
                let ExposedPorts { protocol, numbers } = word.parse()?;
                expander.spend(numbers.len())?;
                config.exposed.extend(numbers.map(|number| (protocol, number)).filter(|port| known.insert(*port)));
            }
        }
        Kind::Volume(paths) => {
            for path in paths {
                config.volumes.extend(Some(expand(&path)?).filter(|path| !config.volumes.contains(path)));
            }
        }
        Kind::Env(pairs) => {
            for (name, value) in pairs {
                let prefix = format!("{}=", expand(&name)?);
                let entry = format!("{prefix}{}", expand(&value)?);
                match config.env.iter_mut().find(|known| known.starts_with(&prefix)) {
                    Some(known) => *known = entry,
                    None => config.env.push(entry),
                }
            }
        }
        Kind::Label(pairs) => {
            for (name, value) in pairs {
                config.labels.insert(expand(&name)?, expand(&value)?);
            }
        }
        Kind::Healthcheck(check) => config.healthcheck = Some(check),
        Kind::Onbuild(trigger) => config.on_build.push(trigger),
        Kind::From { .. } | Kind::Run(_) | Kind::Copy(_) | Kind::Arg(_) | Kind::Shell(_) | Kind::Maintainer(_) => {
            let word = line.split_whitespace().next().unwrap_or_default();
            return Err(format!("{} is not a valid change command", word.to_lowercase()).into());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use skep_proto::model::container::Healthcheck;
    use skep_proto::model::service::Protocol;

    use super::*;

    fn changed(lines: &[&str]) -> Result<ImageConfig, String> {
        let mut config = ImageConfig::default();
        let lines: Vec<String> = lines.iter().map(|line| (*line).to_owned()).collect();
        apply_changes(&mut config, &lines).map_err(|e| e.to_string())?;
        Ok(config)
    }

    #[test]
    fn changes_are_dockerfile_instructions() {
        let lines = [
            "CMD [\"lost\"]",
            "CMD [\"a\", \"b c\"]",
            "ENTRYPOINT sh -x",
            "ENV A=1 B=\"two words\" C=t\\ hree",
            "env A 4",
            "EXPOSE 80 53/udp 80/tcp",
            "WORKDIR /srv",
            "WORKDIR app",
            "USER 1000:1000",
            "LABEL k=v 'l m'=n",
            "VOLUME [\"/d\"]",
            "STOPSIGNAL SIGINT",
            "ONBUILD RUN make",
            "HEALTHCHECK --interval=1m30s --retries=3 CMD curl -f http://localhost/",
        ];
        assert_eq!(
            changed(&lines),
            Ok(ImageConfig {
                command: vec!["a".into(), "b c".into()],
                entrypoint: vec!["/bin/sh".into(), "-c".into(), "sh -x".into()],
                env: vec!["A=4".into(), "B=two words".into(), "C=t hree".into()],
                exposed: vec![(Protocol::Tcp, 80), (Protocol::Udp, 53)],
                dir: "/srv/app".into(),
                user: "1000:1000".into(),
                labels: [("k".into(), "v".into()), ("l m".into(), "n".into())].into(),
                volumes: vec!["/d".into()],
                stop_signal: "SIGINT".into(),
                on_build: vec!["RUN make".into()],
                healthcheck: Some(Healthcheck {
                    test: vec!["CMD-SHELL".into(), "curl -f http://localhost/".into()],
                    interval: Duration::from_secs(90),
                    retries: 3,
                    ..Healthcheck::default()
                }),
                ..ImageConfig::default()
            })
        );
    }

    #[test]
    fn the_error_names_the_invalid_change() {
        assert_eq!(
            changed(&["RUN ls"]),
            Err("cannot apply change \"RUN ls\": run is not a valid change command".into())
        );
        let broken =
            ["USER", "ENV A", "EXPOSE x", "EXPOSE 99999", "LABEL k=\"v", "ENV =x", "USER ${x", "ONBUILD FROM a"];
        for line in
            broken.into_iter().chain(["HEALTHCHECK CMD", "HEALTHCHECK --every=1s NONE", "ONBUILD ONBUILD RUN a"])
        {
            assert!(changed(&[line]).is_err(), "{line}");
        }
    }

    #[test]
    fn variables_have_their_earlier_values() {
        let lines = [
            "ENV PATH=/bin HOME='$PATH'",
            "ENV PATH=$PATH:/opt/bin A=\"${none:-a b}\" B=${PATH:+set} C=\\$PATH",
            "WORKDIR ${HOME}/x",
        ];
        let config = changed(&lines).unwrap();
        assert_eq!(config.env, ["PATH=/bin:/opt/bin", "HOME=$PATH", "A=a b", "B=set", "C=$PATH"]);
        assert_eq!(config.dir, "/$PATH/x");
    }

    #[test]
    fn a_new_entry_point_removes_the_earlier_command() {
        let mut config = ImageConfig { command: vec!["old".into()], ..ImageConfig::default() };
        apply_changes(&mut config, &["ENTRYPOINT [\"a\"]".into()]).unwrap();
        assert_eq!((config.entrypoint, config.command), (vec!["a".to_owned()], vec![]));
    }
}

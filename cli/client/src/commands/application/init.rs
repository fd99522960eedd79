//! `skep init`.

use std::path::Path;

use anyhow::{Context, bail, ensure};
use clap::Args;

use crate::commands::apply::compose_file;

const FILE: &str = "compose.yaml";
/// Where generators put a site. Their output comes before the project's own folder, which may have a template.
const SITES: [&str; 6] = ["dist", "build", "_site", "out", "public", "."];
/// Serves the site without its dot files, such as `.git` and `.env`.
const SITE_IMAGE: &str = "\
FROM nginx:alpine
COPY . /usr/share/nginx/html
RUN cd /usr/share/nginx/html && chmod -R a+rX . && rm -f compose.yaml compose.*.yaml \\
 && find . -name '.?*' ! -name .well-known -prune -exec rm -rf {} +";

/// Write a Compose file for a folder with a Dockerfile, or with static files
#[derive(Debug, Args)]
pub struct InitFlags {
    /// The port on which the program listens [default: the Dockerfile's EXPOSE port]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// The site's host, like shop.example.com [default: a name below the cluster's base domain]
    #[arg(long = "route", value_name = "HOST")]
    route: Option<String>,
}

pub fn run(flags: &InitFlags) -> anyhow::Result<()> {
    if let Some(present) = compose_file(Path::new(""), "") {
        bail!("there is a {} already: `skep apply` runs it", present.display());
    }
    std::fs::write(FILE, text(Path::new("."), flags)?).with_context(|| format!("writing {FILE}"))?;
    println!("Wrote {FILE}. `skep apply` builds and runs it.");
    Ok(())
}

fn text(directory: &Path, flags: &InitFlags) -> anyhow::Result<String> {
    let (keys, port) = match std::fs::read(directory.join("Dockerfile")) {
        Ok(dockerfile) => {
            let port = flags.port.or_else(|| exposed(&String::from_utf8_lossy(&dockerfile)));
            let port = port.context("the Dockerfile exposes no port: name your program's port with --port")?;
            (
                "build: .\n    env_file: [{path: .env, required: false}]    # also those of `skep env set`".to_owned(),
                port,
            )
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let site = SITES.iter().find(|site| directory.join(site).join("index.html").is_file());
            let site = site.context("this folder has neither a Dockerfile nor an index.html")?;
            ensure!(flags.port.is_none(), "--port is for a Dockerfile: static files are served on port 80");
            let image: String = SITE_IMAGE.lines().map(|line| format!("\n        {line}")).collect();
            (format!("build:\n      context: {site}\n      dockerfile_inline: |{image}"), 80)
        }
        Err(error) => return Err(error).context("reading Dockerfile"),
    };
    let route = match &flags.route {
        Some(host) => {
            let route = format!("{host} -> {port}");
            let labels = [(skep_proto::labels::ROUTE_LABEL.to_owned(), route.clone())].into();
            ensure!(
                skep_proto::model::route::read(&labels).is_ok(),
                "--route must look like shop.example.com, not {host:?}"
            );
            format!("{route:?}")
        }
        None => format!("{port}    # or shop.example.com -> {port}"),
    };
    Ok(format!("services:\n  web:\n    {keys}\n    restart: always\n    x-route: {route}\n"))
}

/// The first TCP port of the last `EXPOSE`, which is that of the final stage.
fn exposed(dockerfile: &str) -> Option<u16> {
    dockerfile.lines().rev().find_map(|line| {
        let mut words = line.split_whitespace();
        words.next().filter(|word| word.eq_ignore_ascii_case("EXPOSE"))?;
        words.find_map(|word| word.trim_suffix("/tcp").parse().ok())
    })
}

#[cfg(test)]
mod tests {
    use skep_manifest::reader::VariableFile;
    use skep_manifest::{Disk, Input, Options};

    use super::*;

    struct Empty;

    impl Disk for Empty {
        fn read(&self, _: &Path, _: usize) -> std::io::Result<Vec<u8>> {
            Ok(Vec::new())
        }

        fn read_variables(&self, _: &Path) -> std::io::Result<VariableFile> {
            Err(std::io::ErrorKind::NotFound.into())
        }
    }

    /// The context of the build, and the route.
    fn written(files: &[(&str, &str)], route: Option<&str>) -> anyhow::Result<String> {
        let folder = tempfile::tempdir()?;
        for (name, content) in files {
            let path = folder.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).and_then(|()| std::fs::write(path, content))?;
        }
        let text = text(folder.path(), &InitFlags { port: None, route: route.map(str::to_owned) })?;
        let options = Options { directory: "/shop".into(), domain: "apps.test".into(), ..Options::default() };
        let stack =
            skep_manifest::read(&[Input { name: FILE.into(), text, directory: "/shop".into() }], &options, &Empty)?;
        let web = &stack.parts.services[0];
        Ok(format!(
            "{} {}:{}",
            web.build.as_ref().unwrap().context,
            web.spec.routes()[0].host,
            web.spec.routes()[0].port
        ))
    }

    #[test]
    fn the_file_builds_the_dockerfile_or_else_the_generated_site() {
        let dockerfile = ("Dockerfile", "FROM a\r\nEXPOSE 5173\r\nFROM b\r\nexpose 53/udp 3000/tcp\r\n");
        assert_eq!(written(&[dockerfile, ("index.html", "")], None).unwrap(), "/shop shop.apps.test:3000");
        let site = [("index.html", ""), ("dist/index.html", "")];
        assert_eq!(written(&site, Some("example.com")).unwrap(), "/shop/dist example.com:80");
        assert!(written(&[("Dockerfile", "FROM a")], None).unwrap_err().to_string().contains("--port"));
        assert!(written(&site, Some("a b")).is_err() && written(&[], None).is_err());
    }
}

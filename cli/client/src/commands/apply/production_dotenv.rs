//! Keeps production's `.env` out of the images and the mounts of an environment. Many programs read that file by
//! themselves, and would then connect to production's database.

use std::path::Path;

use anyhow::ensure;
use skep_manifest::Stack;

use super::builds::missing_source;
use super::commit::build_inputs::BuildInputs;
use super::files;

/// A `.env` that git tracks holds defaults for everybody, and may stay.
pub fn check(stack: &Stack, builds: bool) -> anyhow::Result<()> {
    let Some(sources) = stack.kept.as_ref().filter(|sources| sources.environment.is_some()) else { return Ok(()) };
    let project = Path::new(&sources.directory);
    let dotenv = project.join(".env");
    if !dotenv.is_file() || files::is_tracked(project, ".env") {
        return Ok(());
    }
    let refusal = |what: String, file: &str| {
        format!(
            "{what} would give production's .env to {}: add the line .env to {file}; nothing was changed",
            stack.name
        )
    };
    for (written, path) in stack.checkout.iter().flat_map(|checkout| &checkout.paths) {
        let is_sent = files::sends(Path::new(&path.absolute), project, &dotenv)?;
        ensure!(!is_sent, refusal(format!("the mount of {written}"), ".skepignore"));
    }
    for service in &stack.parts.services {
        if let Some(build) = &service.build
            && missing_source(build).is_none()
            && builds
        {
            let is_copied = BuildInputs::read(build, &[])?.reads(&dotenv);
            ensure!(!is_copied, refusal(format!("the build of {}", service.key), ".dockerignore"));
        }
    }
    Ok(())
}

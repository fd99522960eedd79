//! Keeps production's files of values out of the images and the mounted folders of an environment. Many programs read
//! such a file by themselves, and would then connect to production's database.

use std::path::{Path, PathBuf};

use skep_manifest::Stack;
use skep_proto::model::stack::wanted::checkout::Checkout;

use super::builds::missing_source;
use super::commit::build_inputs::BuildInputs;
use super::files;

/// Leaves only the files that exist here and are private. One that git tracks holds defaults for everybody.
pub fn keep_private(checkout: &mut Checkout) {
    let is_private = |path: &Path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        path.is_file() && !path.parent().is_some_and(|folder| files::is_tracked(folder, &name))
    };
    checkout.production_files.retain(|path| is_private(Path::new(path)));
    // The file may be a link to another one in the same folder or context.
    let targets = checkout.production_files.iter().filter_map(|path| Path::new(path).canonicalize().ok());
    let targets: Vec<String> = targets.map(|path| path.display().to_string()).collect();
    checkout.production_files.extend(targets);
}

pub fn of(checkout: Option<&Checkout>) -> Vec<PathBuf> {
    checkout.iter().flat_map(|checkout| &checkout.production_files).map(PathBuf::from).collect()
}

/// Names the files that a build would have copied, because it may fail without them.
pub fn notes(stack: &Stack) -> anyhow::Result<Vec<String>> {
    let files = of(stack.checkout.as_ref());
    let mut notes = Vec::new();
    if files.is_empty() {
        return Ok(notes);
    }
    for service in &stack.parts.services {
        let Some(build) = service.build.as_ref().filter(|build| missing_source(build).is_none()) else { continue };
        let inputs = BuildInputs::read(build, &[])?;
        for file in files.iter().filter(|file| inputs.reads(file)) {
            notes.push(format!(
                "{} has production's values, and is left out of the build of {}",
                file.display(),
                service.key
            ));
        }
    }
    Ok(notes)
}

//! Builds the images that Compose files describe, before the plan is made.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use skep_docker_json::types::image::Distribution;
use skep_manifest::Stack;
use skep_manifest::stack::{ImageBuild, StackService};
use skep_stack::Revision;

use super::build_output::Folded;
use crate::client::{Client, encode};
use crate::commands::build::{self, BuildFlags};

/// Builds the image of each service that has a `build` section, and pins the service to the result: equal sources give
/// the same image, and so no change. The output of builds goes to standard error.
///
/// # Errors
/// Of the first build that fails, before anything in the cluster is changed.
pub async fn run(client: &Client, stack: &mut Stack, is_quiet: bool) -> anyhow::Result<()> {
    let image_of = |service: &StackService| service.spec.task.images().next().unwrap_or_default().to_owned();
    // Each build with the positions of its services. Equal ones run once.
    let mut builds: Vec<(ImageBuild, Vec<usize>)> = Vec::new();
    for (position, service) in stack.parts.services.iter().enumerate() {
        let Some(build) = &service.build else { continue };
        if let Some(missing) = missing_source(build) {
            let missing = missing.display();
            let image = image_of(service);
            ensure!(build.has_image, "{}: {missing} to build from does not exist", service.key);
            eprintln!("warning: {}: {missing} does not exist, so nothing is built: {image} runs as it is", service.key);
            continue;
        }
        let build = ImageBuild { has_image: false, ..build.clone() };
        match builds.iter_mut().find(|(other, _)| *other == build) {
            Some((_, services)) => services.push(position),
            None => builds.push((build, vec![position])),
        }
    }
    for (mut build, positions) in builds {
        let services = || positions.iter().map(|position| &stack.parts.services[*position]);
        let (images, keys): (Vec<_>, Vec<_>) = services().map(|one| (image_of(one), one.key.clone())).unzip();
        let keys = skep_proto::text::listed(&keys, "and");
        build.tags.extend(images.iter().filter(|image| **image != images[0]).cloned());
        if !is_quiet {
            eprintln!("building {} for {keys}", images[0]);
        }
        let mut output = Folded::new(std::io::stderr());
        let left_out = super::production_files::of(stack.checkout.as_ref());
        let flags = BuildFlags { left_out, ..flags(&stack.name, &build, &images[0], is_quiet) };
        let built = build::build(flags, client, &mut output).await;
        let cached = output.finish()?;
        if built.with_context(|| format!("building the image of {keys}"))?.code != ExitCode::SUCCESS {
            bail!("the image of {keys} was not built; nothing was changed");
        }
        if cached > 0 {
            eprintln!("{cached} {} cached", if cached == 1 { "step was" } else { "steps were" });
        }
        for (position, image) in positions.into_iter().zip(&images) {
            let service = &mut stack.parts.services[position];
            pin(client, service, image).await?;
            stack.parts.directives.built.insert(service.spec.annotations.name.clone());
        }
    }
    Ok(())
}

/// Refuses a build whose sources this checkout had at the last release. Its old image would run without the edits.
pub fn check_sources(stack: &Stack, last: Option<&Revision>) -> anyhow::Result<()> {
    let Some(last) = last.map(|last| &last.wanted) else { return Ok(()) };
    if stack.kept.as_ref().zip(last.sources.as_ref()).is_none_or(|(now, then)| now.directory != then.directory) {
        return Ok(());
    }
    for service in &stack.parts.services {
        if last.directives.built.contains(&service.spec.annotations.name)
            && let Some(missing) = service.build.as_ref().and_then(missing_source)
        {
            bail!(
                "{}: {} does not exist, and the last release was built here; nothing was changed: correct `build`, or \
                 add --no-build to run the earlier image",
                service.key,
                missing.display()
            );
        }
    }
    Ok(())
}

/// An environment builds its images under names of its own, so that production's tags keep their meaning.
pub fn keep_apart(stack: &mut Stack) {
    stack.use_default_image_names(|build| missing_source(build).is_none());
}

/// The note of a plan for which nothing was built.
pub fn not_compared(stack: &Stack) -> Option<String> {
    let is_built =
        |service: &&StackService| service.build.as_ref().is_some_and(|build| missing_source(build).is_none());
    let built: Vec<_> =
        stack.parts.services.iter().filter(is_built).map(|s| s.spec.annotations.name.as_str()).collect();
    (!built.is_empty()).then(|| {
        format!(
            "builds were not compared: an apply builds {}, and changes those whose sources changed",
            built.join(", ")
        )
    })
}

/// The folder or Dockerfile that this machine lacks. Manifests are often applied where the sources are not.
pub fn missing_source(build: &ImageBuild) -> Option<PathBuf> {
    if build.is_remote() {
        return None;
    }
    let context = PathBuf::from(&build.context);
    if !context.is_dir() || build.dockerfile_inline.is_some() {
        return (!context.is_dir()).then_some(context);
    }
    let names = match build.dockerfile.as_str() {
        "" => &["Dockerfile", "dockerfile"][..],
        name => &[name],
    };
    let exists = names.iter().any(|name| context.join(name).exists());
    (!exists).then(|| context.join(names[0]))
}

/// Names the digest, so that a new build is a change and all nodes run the same image.
async fn pin(client: &Client, service: &mut StackService, image: &str) -> anyhow::Result<()> {
    let digest = digest_of(client, image).await?;
    if let Some(container) = service.spec.task.containers.first_mut() {
        container.image = format!("{image}@{digest}");
    }
    Ok(())
}

/// The digest that an image's name stands for.
///
/// # Errors
/// When neither a node nor a registry has the image.
pub async fn digest_of(client: &Client, image: &str) -> anyhow::Result<String> {
    Ok(client.get::<Distribution>(&format!("/distribution/{}/json", encode_path(image))).await?.descriptor.digest)
}

fn encode_path(image: &str) -> String {
    image.split('/').map(encode).collect::<Vec<_>>().join("/")
}

/// The path of the Dockerfile if the build names it.
pub fn dockerfile(build: &ImageBuild) -> Option<String> {
    match (&build.dockerfile, build.is_remote()) {
        (file, _) if file.is_empty() => None,
        (file, true) => Some(file.clone()),
        (file, false) => Some(Path::new(&build.context).join(file).to_string_lossy().into_owned()),
    }
}

pub fn flags(stack: &str, build: &ImageBuild, image: &str, is_quiet: bool) -> BuildFlags {
    let text = |value: &String| (!value.is_empty()).then(|| value.clone());
    BuildFlags {
        add_host: build.hosts.clone(),
        build_arg: build.args.clone(),
        file: dockerfile(build),
        inline: build.dockerfile_inline.clone(),
        label: build.labels.clone(),
        network: text(&build.network),
        no_cache: build.no_cache,
        platform: build.platforms.first().cloned(),
        pull: build.pull,
        quiet: is_quiet,
        shm_size: text(&build.shm_size),
        tag: std::iter::once(image.to_owned()).chain(build.tags.iter().cloned()).collect(),
        target: text(&build.target),
        path: build.context.clone(),
        stack: Some(stack.to_owned()),
        contexts: build.contexts.clone(),
        ..BuildFlags::default()
    }
}

//! Names that the Compose file in the current directory supplies.

use anyhow::{Context, ensure};
use clap::Args;
use serde_json::Value;
use skep_manifest::compose::service_name;
use skep_proto::model::stack::wanted::sources::Environment;

use super::apply::InputFlags;
use crate::client::{Client, encode, is_not_found};

const PRODUCTION: &str = "production";

#[derive(Debug, Clone, Default, Args)]
pub struct EnvironmentFlag {
    /// The environment, such as staging, with its own stack, variables and hosts [default: production]
    #[arg(short, long, value_name = "NAME", value_parser = environment_name)]
    pub environment: Option<String>,
}

/// For commands in which `-e` sets a variable, as in Docker.
#[derive(Debug, Clone, Default, Args)]
pub struct LongEnvironmentFlag {
    /// The environment whose services are meant, such as staging [default: production]
    #[arg(long, global = true, value_name = "NAME", value_parser = environment_name)]
    environment: Option<String>,
}

#[derive(Debug, Clone, Default, Args)]
pub struct StackName {
    /// The stack [default: the stack of the Compose file in the current directory]
    stack: Option<String>,
    #[command(flatten)]
    environment: EnvironmentFlag,
}

/// The same as a flag, for commands with other arguments.
#[derive(Debug, Clone, Args)]
pub struct StackFlag {
    /// The stack [default: the stack of the Compose file in the current directory]
    #[arg(long)]
    stack: Option<String>,
    #[command(flatten)]
    environment: EnvironmentFlag,
}

fn environment_name(text: &str) -> Result<String, &'static str> {
    let is_valid = skep_stack::is_stack_name(text) && !text.contains('_') && !text.ends_with('-') && text != "override";
    is_valid
        .then(|| text.to_owned())
        .ok_or("write lower-case letters, digits and -, like staging, or pr-12 for a preview")
}

impl EnvironmentFlag {
    /// `None` for production.
    pub fn name(&self) -> Option<&str> {
        self.environment.as_deref().filter(|name| *name != PRODUCTION)
    }

    pub fn dotenv(&self) -> String {
        Environment::dotenv(self.own().as_ref())
    }

    pub fn is_preview(&self) -> bool {
        self.own().is_some_and(|own| own.is_preview())
    }

    pub fn own(&self) -> Option<Environment> {
        self.name().map(|name| Environment { name: name.to_owned(), has_override: false })
    }
}

impl LongEnvironmentFlag {
    pub fn get(&self) -> EnvironmentFlag {
        EnvironmentFlag { environment: self.environment.clone() }
    }
}

impl StackFlag {
    pub async fn for_change(self, client: &Client) -> anyhow::Result<String> {
        StackName { stack: self.stack, environment: self.environment }.for_change(client).await
    }

    pub fn get(self) -> anyhow::Result<String> {
        StackName { stack: self.stack, environment: self.environment }.get()
    }
}

impl StackName {
    pub fn of_directory(environment: EnvironmentFlag) -> Self {
        Self { stack: None, environment }
    }

    pub fn get(self) -> anyhow::Result<String> {
        match (self.stack, self.environment.own()) {
            (Some(project), Some(environment)) => Ok(environment.stack(&project)),
            (Some(stack), None) => Ok(stack),
            (None, _) => of_directory(&self.environment),
        }
    }

    /// An ordinary stack may have the name that an environment would get.
    pub async fn for_change(self, client: &Client) -> anyhow::Result<String> {
        let (is_environment, stack) = (self.environment.name().is_some(), self.get()?);
        if is_environment && let Some(last) = super::apply::cluster::last_revision(client, &stack).await? {
            ensure!(
                last.wanted.environment().is_some(),
                "the stack {stack} is no environment: give the stack's name, and omit -e"
            );
        }
        Ok(stack)
    }

    /// A single number is a revision of the directory's stack, unless a stack has it as its name.
    pub async fn with_revision(self, revision: Option<u64>, client: &Client) -> anyhow::Result<(String, Option<u64>)> {
        if let (Some(given), None) = (&self.stack, revision)
            && let Ok(number) = given.parse()
            && super::apply::cluster::last_revision(client, given).await?.is_none()
        {
            return Ok((of_directory(&self.environment)?, Some(number)));
        }
        Ok((self.get()?, revision))
    }
}

pub fn of_directory(environment: &EnvironmentFlag) -> anyhow::Result<String> {
    const ADVICE: &str = "name a stack, or run this where its Compose file is";
    let files = InputFlags::of_directory(environment.clone()).gather().ok().context(ADVICE)?;
    let opened = files.open();
    ensure!(opened.is_named, "name a stack: the Compose file here has problems, which `skep apply --dry-run` lists");
    Ok(opened.name)
}

/// Replaces the file's names of services by those in the cluster. In production, a service that has the given name itself
/// comes first. In another environment, a name never means a service outside of it.
pub async fn qualify_services(
    client: &Client,
    names: Vec<&mut String>,
    environment: &EnvironmentFlag,
) -> anyhow::Result<()> {
    let stack = match of_directory(environment) {
        _ if names.is_empty() => return Ok(()),
        Err(_) if environment.name().is_none() => return Ok(()),
        stack => stack?,
    };
    // The command itself reports errors.
    let exists = async |name: &str| matches!(service(client, name).await, Ok(Some(_)));
    for given in names {
        // `scale` has SERVICE=REPLICAS.
        let end = given.find('=').unwrap_or(given.len());
        let qualified = service_name(&stack, key_in(&stack, &given[..end]));
        if environment.name().is_some() || (!exists(&given[..end]).await && exists(&qualified).await) {
            given.replace_range(..end, &qualified);
        }
    }
    Ok(())
}

/// A service's name in the file, from that or from its name in the cluster.
pub fn key_in<'a>(stack: &str, name: &'a str) -> &'a str {
    name.strip_prefix(stack).and_then(|rest| rest.strip_prefix('_')).unwrap_or(name)
}

/// The service that a command for containers means by `name`. A container that has exactly this name comes first.
pub async fn service_for(client: &Client, name: &str, environment: &EnvironmentFlag) -> anyhow::Result<Option<String>> {
    let stack = match of_directory(environment) {
        Err(_) if environment.name().is_none() => return Ok(None),
        stack => stack?,
    };
    let qualified = service_name(&stack, key_in(&stack, name));
    if environment.name().is_some() {
        ensure!(service(client, &qualified).await?.is_some(), "the stack {stack} has no service {name}");
        return Ok(Some(qualified));
    }
    // The route also takes prefixes of ids, such as `db`.
    let container = client.get::<Value>(&format!("/containers/{}/json", encode(name))).await;
    let is_container = container.is_ok_and(|found| !found["Id"].as_str().is_some_and(|id| id.starts_with(name)));
    let is_service = !is_container && matches!(service(client, &qualified).await, Ok(Some(_)));
    Ok(is_service.then_some(qualified))
}

/// The service with exactly that name. The route also takes prefixes of ids, such as `db`.
pub async fn service(client: &Client, name: &str) -> anyhow::Result<Option<Value>> {
    match client.get::<Value>(&format!("/services/{}", encode(name))).await {
        Err(error) if is_not_found(&error) => Ok(None),
        found => Ok(Some(found?).filter(|found| found["Spec"]["Name"] == name)),
    }
}

//! Names that the Compose file in the current directory supplies.

use anyhow::{Context, bail, ensure};
use clap::Args;
use serde_json::Value;
use skep_manifest::compose::service_name;
use skep_proto::model::stack::wanted::sources::Environment;

use super::apply::InputFlags;
use super::stack::services_of;
use crate::client::{Client, encode, is_forbidden, is_not_found};

const PRODUCTION: &str = "production";

#[derive(Debug, Clone, Default, Args)]
pub struct EnvironmentFlag {
    /// The environment, such as staging, with its own stack, variables and hosts [default: production]
    #[arg(short, long, value_name = "NAME", value_parser = environment_name)]
    pub environment: Option<String>,
}

/// For commands in which `-e` also sets a variable, as in Docker.
#[derive(Debug, Clone, Default, Args)]
pub struct LongEnvironmentFlag {
    /// The environment whose services are meant, such as staging [default: production]
    #[arg(long, global = true, value_name = "NAME", value_parser = environment_name)]
    environment: Option<String>,
    /// The stack whose services are meant [default: the stack of the Compose file in the current directory]
    #[arg(long, global = true)]
    stack: Option<String>,
}

#[derive(Debug, Clone, Default, Args)]
pub struct StackName {
    /// The stack, as with --stack
    #[arg(value_name = "STACK")]
    name: Option<String>,
    #[command(flatten)]
    flags: StackFlag,
}

/// The application that a command means.
#[derive(Debug, Clone, Default, Args)]
pub struct StackFlag {
    /// The stack [default: the stack of the Compose file in the current directory]
    #[arg(long)]
    pub stack: Option<String>,
    #[command(flatten)]
    pub environment: EnvironmentFlag,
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

    fn choose(&mut self, name: String) -> anyhow::Result<()> {
        if let Some(other) = &self.environment
            && *other != name
        {
            bail!("both {other} and {name} are environments: name one, and give a variable as NAME=VALUE");
        }
        self.environment = Some(name);
        Ok(())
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
    pub fn get(&self) -> StackFlag {
        StackFlag { stack: self.stack.clone(), environment: EnvironmentFlag { environment: self.environment.clone() } }
    }

    /// Takes the name of an environment out of `values`, which are those of `-e`, and returns the chosen environment.
    /// Any other name without a value gets the client's value, as in Docker.
    ///
    /// # Errors
    /// When two environments are named, or a name may be a mistyped environment. The command would run in production.
    pub async fn take_from(&self, values: &mut Vec<String>, client: &Client) -> anyhow::Result<StackFlag> {
        let mut chosen = self.get();
        for value in std::mem::take(values) {
            let is_environment = is_environment(client, self.stack.clone(), &value).await?;
            let own = if value.contains('=') { None } else { std::env::var(&value).ok() };
            match ShortFlag::of(value, is_environment, own)? {
                ShortFlag::Variable(variable) => values.push(variable),
                ShortFlag::Environment(name) => chosen.environment.choose(name)?,
            }
        }
        Ok(chosen)
    }
}

/// What one `-e` of `exec` or `service run` means.
#[derive(Debug, PartialEq, Eq)]
enum ShortFlag {
    Environment(String),
    Variable(String),
}

impl ShortFlag {
    /// `own` is the value of the client's variable of that name.
    fn of(text: String, is_environment: bool, own: Option<String>) -> anyhow::Result<Self> {
        if is_environment {
            return Ok(Self::Environment(text));
        }
        if let Some(value) = own {
            return Ok(Self::Variable(format!("{text}={value}")));
        }
        ensure!(
            environment_name(&text).is_err(),
            "-e {text} names neither an environment of the project in this directory nor a variable that is set: \
             write --environment {text} for an environment, or -e {text}=VALUE for a variable"
        );
        Ok(Self::Variable(text))
    }
}

/// Whether the project, by default that in the current directory, has an environment of that name.
async fn is_environment(client: &Client, project: Option<String>, name: &str) -> anyhow::Result<bool> {
    let Ok(name) = environment_name(name) else { return Ok(false) };
    let environment = EnvironmentFlag { environment: Some(name) };
    let Ok(stack) = (StackFlag { stack: project, environment: environment.clone() }).get() else { return Ok(false) };
    if environment.name().is_none() || environment.is_preview() {
        return Ok(true);
    }
    let unknown = || format!("cannot find out whether -e means the stack {stack}");
    if super::apply::cluster::last_revision(client, &stack).await.with_context(unknown)?.is_some() {
        return Ok(true);
    }
    // An environment gets its variables before its first apply.
    let values = super::apply::cluster::values(client, &stack).await.with_context(unknown)?;
    Ok(!values.variables.is_empty() || std::path::Path::new(&environment.dotenv()).exists())
}

impl StackFlag {
    pub fn is_environment(&self) -> bool {
        self.environment.name().is_some()
    }

    /// Whether the user has said which stack is meant. Otherwise a name may also mean something outside it.
    pub fn is_given(&self) -> bool {
        self.stack.is_some() || self.is_environment()
    }

    pub fn get(&self) -> anyhow::Result<String> {
        match (&self.stack, self.environment.own()) {
            (Some(project), Some(environment)) => Ok(environment.stack(project)),
            (Some(stack), None) => Ok(stack.clone()),
            (None, _) => of_directory(&self.environment),
        }
    }
}

impl StackName {
    pub fn of(flags: StackFlag) -> Self {
        Self { name: None, flags }
    }

    pub fn get(self) -> anyhow::Result<String> {
        if let (Some(name), Some(stack)) = (&self.name, &self.flags.stack) {
            ensure!(name == stack, "both {name} and --stack {stack} name a stack: give one");
        }
        StackFlag { stack: self.name.or(self.flags.stack), environment: self.flags.environment }.get()
    }

    pub fn is_environment(&self) -> bool {
        self.flags.is_environment()
    }

    /// A single number is a revision, unless a stack has it as its name.
    pub async fn with_revision(self, revision: Option<u64>, client: &Client) -> anyhow::Result<(String, Option<u64>)> {
        if let (Some(given), None) = (&self.name, revision)
            && let Ok(number) = given.parse()
            && (self.flags.stack.is_some() || super::apply::cluster::last_revision(client, given).await?.is_none())
        {
            return Ok((self.flags.get()?, Some(number)));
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

/// Replaces the file's names of services by those in the cluster. A service that has the given name itself comes first,
/// unless the user has named the stack or the environment.
pub async fn qualify_services(client: &Client, names: Vec<&mut String>, application: &StackFlag) -> anyhow::Result<()> {
    let stack = match application.get() {
        _ if names.is_empty() => return Ok(()),
        Err(_) if !application.is_given() => return Ok(()),
        stack => stack?,
    };
    // The command itself reports errors.
    let exists = async |name: &str| matches!(service(client, name).await, Ok(Some(_)));
    for given in names {
        // `scale` has SERVICE=REPLICAS.
        let end = given.find('=').unwrap_or(given.len());
        let qualified = service_name(&stack, key_in(&stack, &given[..end]));
        if application.is_given() && !exists(&qualified).await {
            check_allowed(client, &stack).await?;
        }
        if application.is_given() || (!exists(&given[..end]).await && exists(&qualified).await) {
            given.replace_range(..end, &qualified);
        }
    }
    Ok(())
}

/// To a token, the services of a forbidden stack seem not to exist.
async fn check_allowed(client: &Client, stack: &str) -> anyhow::Result<()> {
    match services_of(client, stack, &[]).await {
        Err(error) if is_forbidden(&error) => Err(error),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// A service's name in the file, from that or from its name in the cluster.
pub fn key_in<'a>(stack: &str, name: &'a str) -> &'a str {
    name.strip_prefix(stack).and_then(|rest| rest.strip_prefix('_')).unwrap_or(name)
}

/// The service that a command for containers means by `name`. A container that has exactly this name comes first.
pub async fn service_for(client: &Client, name: &str, application: &StackFlag) -> anyhow::Result<Option<String>> {
    let stack = match application.get() {
        Err(_) if !application.is_given() => return Ok(None),
        stack => stack?,
    };
    let qualified = service_name(&stack, key_in(&stack, name));
    if application.is_given() {
        if service(client, &qualified).await?.is_none() {
            // The stack itself may be missing, or forbidden.
            services_of(client, &stack, &[]).await?;
            bail!("the stack {stack} has no service {name}");
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    fn meaning(text: &str, is_environment: bool, own: Option<&str>) -> Option<ShortFlag> {
        ShortFlag::of(text.into(), is_environment, own.map(str::to_owned)).ok()
    }

    #[test]
    fn a_name_is_a_variable_only_if_it_is_no_environment() {
        let staging = Some(ShortFlag::Environment("staging".into()));
        let variable = |text: &str| Some(ShortFlag::Variable(text.into()));
        assert_eq!(meaning("staging", true, None), staging);
        assert_eq!(meaning("staging", true, Some("1")), staging);
        assert_eq!(meaning("staging=1", false, None), variable("staging=1"));
        assert_eq!(meaning("debug", false, Some("1")), variable("debug=1"));
        assert_eq!(meaning("TERM", false, Some("xterm")), variable("TERM=xterm"));
        assert_eq!(meaning("TERM", false, None), variable("TERM"));
    }

    #[test]
    fn a_mistyped_environment_is_refused() {
        assert_eq!(meaning("stagin", false, None), None);
    }

    #[test]
    fn a_command_has_one_environment() {
        let mut chosen = EnvironmentFlag::default();
        chosen.choose("staging".into()).unwrap();
        chosen.choose("staging".into()).unwrap();
        assert!(chosen.choose(PRODUCTION.into()).is_err());
        assert_eq!(chosen.name(), Some("staging"));
    }
}

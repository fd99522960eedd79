//! `skep exec`.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use clap::Args;
use skep_docker_json::types::container::{ExecCreate, ExecCreated, ExecInspect, ExecStart, Words};

use crate::client::{Client, encode, parse};
use crate::commands::project::{self, LongEnvironmentFlag};
use crate::commands::service::one_off::TaskChoice;
use crate::commands::text_lines;
use crate::terminal;
use crate::terminal::session::{End, Session};

/// Run a command in a service of the application, or in a container
#[derive(Debug, Args)]
pub struct ExecFlags {
    #[command(flatten)]
    process: ProcessFlags,
    #[command(flatten)]
    environment: LongEnvironmentFlag,
    /// A container or a service of the Compose file here, and the command. A service gets your input and terminal
    /// without -i and -t
    #[arg(required = true, num_args = 2.., trailing_var_arg = true, value_names = ["NAME", "COMMAND"])]
    container_and_command: Vec<String>,
}

#[derive(Debug, Args)]
#[allow(clippy::struct_excessive_bools, reason = "Docker's flags")]
pub struct ProcessFlags {
    /// Run the command in the background
    #[arg(short, long)]
    detach: bool,
    /// Keys that detach from the command, such as ctrl-a,d
    #[arg(long, default_value = "")]
    detach_keys: String,
    /// A variable as NAME=VALUE or NAME, or an environment of the project such as staging; may be repeated
    #[arg(short, long)]
    pub env: Vec<String>,
    /// File of environment variables, one per line; may be repeated
    #[arg(long)]
    env_file: Vec<PathBuf>,
    /// Connect standard input
    #[arg(short, long)]
    pub interactive: bool,
    /// Grant all capabilities
    #[arg(long)]
    privileged: bool,
    /// Allocate a terminal
    #[arg(short, long)]
    tty: bool,
    /// User, by name or id, with an optional :GROUP
    #[arg(short, long)]
    user: Option<String>,
    /// Working directory
    #[arg(short, long)]
    workdir: Option<String>,
}

pub async fn run(mut flags: ExecFlags, client: &Client) -> anyhow::Result<ExitCode> {
    let environment = flags.environment.take_from(&mut flags.process.env, client).await?;
    let [container, command @ ..] = flags.container_and_command.as_slice() else { bail!("a container is required") };
    let Some(service) = project::service_for(client, container, &environment).await? else {
        return execute(flags.process, container, command, client).await;
    };
    // As with `docker compose exec`.
    let tty = flags.process.tty || (terminal::is_input_a_terminal() && std::io::stdout().is_terminal());
    let container = TaskChoice::default().container(client, &service).await?;
    let command = command.strip_prefix(&["--".to_owned()]).unwrap_or(command);
    execute(ProcessFlags { interactive: true, tty, ..flags.process }, &container, command, client).await
}

/// The exit code is the command's.
pub async fn execute(
    flags: ProcessFlags,
    container: &str,
    command: &[String],
    client: &Client,
) -> anyhow::Result<ExitCode> {
    let stdin = flags.interactive && !flags.detach;
    ensure!(!(flags.tty && stdin) || terminal::is_input_a_terminal(), "the input device is not a TTY: -t needs one");
    let env = [text_lines(&flags.env_file)?, flags.env].concat();
    let request = ExecCreate {
        user: flags.user.unwrap_or_default(),
        privileged: flags.privileged,
        tty: flags.tty,
        attach_stdin: stdin,
        attach_stdout: !flags.detach,
        attach_stderr: !flags.detach,
        detach_keys: flags.detach_keys.clone(),
        env,
        working_dir: flags.workdir.unwrap_or_default(),
        cmd: Words(command.to_vec()),
        console_size: None,
    };
    let created: ExecCreated =
        parse(&client.post(&format!("/containers/{}/exec", encode(container)), &request).await?)?;
    let path = format!("/exec/{}", created.id);
    let console_size =
        if flags.tty && !flags.detach { terminal::size().map(|size| [size.rows, size.columns]) } else { None };
    let start = ExecStart { detach: flags.detach, tty: flags.tty, console_size };
    if flags.detach {
        client.post(&format!("{path}/start"), &start).await?;
        return Ok(ExitCode::SUCCESS);
    }
    let connection = client.hijack(&format!("{path}/start"), serde_json::to_vec(&start)?).await?;
    let session = Session { tty: flags.tty, stdin, detach_keys: &flags.detach_keys, object: path.clone() };
    if session.run(client, connection).await? == End::Detached {
        bail!("read escape sequence");
    }
    let ended: ExecInspect = client.get(&format!("{path}/json")).await?;
    let code = ended.exit_code.context("the output is incomplete: the stream has ended before the command")?;
    Ok(ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX)))
}

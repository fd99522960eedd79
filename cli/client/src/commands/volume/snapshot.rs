//! `skep volume snapshot`.

use clap::{Args, Subcommand};
use http::Method;
use skep_proto::model::recovery::{Snapshot, SnapshotList, SnapshotRequest};
use skep_proto::quantity::bytes;
use skep_proto::text::printable;

use super::status::time;
use crate::client::{Client, encode, parse};
use crate::commands::each;
use crate::output::format::Format;
use crate::output::table::Table;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct SnapshotArgs {
    #[command(subcommand)]
    action: Option<Action>,
    /// The volume
    #[arg(required = true)]
    volume: Option<String>,
    /// The snapshot's name [default: the time]
    name: Option<String>,
    /// The node whose copy to use, if each replica has its own copy
    #[arg(long)]
    node: Option<String>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the snapshots on all nodes
    #[command(alias = "list")]
    Ls {
        /// Only list the snapshots of this volume
        volume: Option<String>,
        /// json, or a text with fields such as {{.Name}}
        #[arg(long)]
        format: Option<String>,
    },
    /// Remove snapshots of a volume
    #[command(alias = "remove")]
    Rm {
        /// The volume
        volume: String,
        /// The snapshots
        #[arg(required = true)]
        names: Vec<String>,
        /// The node, if several nodes have a snapshot of the same name
        #[arg(long)]
        node: Option<String>,
    },
}

pub async fn run(args: SnapshotArgs, client: &Client) -> anyhow::Result<()> {
    match args.action {
        None => {
            let name = args.name.unwrap_or_else(|| jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S").to_string());
            let volume = args.volume.unwrap_or_default();
            let request = SnapshotRequest { name, node: args.node.unwrap_or_default() };
            let made: Vec<Snapshot> =
                parse(&client.post(&format!("/skep/volumes/{}/snapshots", encode(&volume)), &request).await?)?;
            for other in made.iter().filter(|snapshot| snapshot.volume != volume) {
                eprintln!("{} has a snapshot of the same moment.", printable(&other.volume));
            }
            println!("{}", request.name);
            Ok(())
        }
        Some(Action::Ls { volume, format }) => {
            let SnapshotList { snapshots, warnings } = client.get("/skep/snapshots").await?;
            warnings.iter().for_each(|warning| eprintln!("{}", printable(warning)));
            let mut table = Table::new(&["VOLUME", "NAME", "NODE", "TIME", "SIZE"]);
            for one in snapshots.into_iter().filter(|one| volume.as_ref().is_none_or(|volume| one.volume == *volume)) {
                table.row([one.volume, one.name, one.node, time(one.at), bytes(one.size)]);
            }
            table.print_as(format.as_deref().map(Format::parse).transpose()?.as_ref())
        }
        Some(Action::Rm { volume, names, node }) => {
            let volume = encode(&volume);
            let node = encode(&node.unwrap_or_default());
            let remove = async |name: &str| {
                client
                    .call(
                        Method::DELETE,
                        &format!("/skep/volumes/{volume}/snapshots/{}?node={node}", encode(name)),
                        None,
                    )
                    .await?;
                println!("{name}");
                Ok(())
            };
            each(&names, remove).await
        }
    }
}

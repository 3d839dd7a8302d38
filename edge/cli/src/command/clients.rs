//! `malachi client`: who uses the cluster, and how much.

use std::process::ExitCode;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use client::clients::{Order, Query};
use types::limits::LIST_ITEMS_MAX;
use views::clients::{ClientList, ClientTraffic};

use crate::connect::{self, ConnectArgs};
use crate::print::{self, Table};
use crate::{failure, units};

/// One client must not widen every row of the table. The JSON has the whole id.
const ID_CHARS_MAX: usize = 100;

/// Subcommands of `client`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List the clients of all nodes, the largest first
    ///
    /// Rates cover the last 10 seconds. A user who may not describe the cluster sees only their own clients. To slow
    /// one down, use `malachi quota set`.
    #[command(visible_alias = "ls")]
    List(List),
}

/// Arguments of `client list`.
#[derive(Debug, clap::Args)]
pub(crate) struct List {
    /// Only the clients whose user, id, address or software contains this text, or whose state is this
    #[arg(value_name = "TEXT")]
    search: Option<String>,
    /// Only this user's clients (--user is the one who logs in)
    #[arg(long, value_name = "USER")]
    for_user: Option<String>,
    /// Only the clients that have this among their busiest topics
    #[arg(long)]
    topic: Option<String>,
    /// Sum each user's clients into one row
    #[arg(long)]
    by_user: bool,
    /// What to sort by. The load is all bytes, and 1 KiB for each request
    #[arg(long, default_value = "load", value_parser = PossibleValuesParser::new(Order::ALL.map(Order::name))
        .try_map(|name| Order::from_name(&name).ok_or("unknown order")))]
    sort: Order,
    /// Maximum number of rows
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=i64::from(LIST_ITEMS_MAX)))]
    limit: u32,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) async fn run(Command::List(args): Command) -> anyhow::Result<ExitCode> {
    let client = args.connect.open(connect::ADMIN).await?;
    let query = Query {
        user: args.for_user,
        topic: args.topic,
        search: args.search,
        by_user: args.by_user,
        order: args.sort,
        max: args.limit,
    };
    query.check().map_err(failure::usage)?;
    let list = ClientList::from(client.list_clients(query).await?);
    if !list.missing.nodes.is_empty() {
        let nodes = print::printable(&list.missing.nodes.join(", "));
        print::note(&format_args!("warning: no answer from {nodes}, whose clients are left out"));
    }
    if args.json {
        print::json(&list)?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut table = Table::new(&[
        "USER",
        "CLIENT ID",
        "ADDRESS",
        "SOFTWARE",
        "CONNS",
        "IN/S",
        "OUT/S",
        "REQUESTS/S",
        "ERRORS/S",
        "STATE",
        "TOPICS",
    ]);
    for item in list.items {
        table.row(cells(item));
    }
    table.print("(no clients)")?;
    if list.more {
        print::note(&"Smaller clients are left out. Search for one, or raise --limit.");
    }
    Ok(ExitCode::SUCCESS)
}

fn shorten(id: String) -> String {
    if id.chars().count() > ID_CHARS_MAX { format!("{id:.ID_CHARS_MAX$}...") } else { id }
}

fn cells(item: ClientTraffic) -> Vec<String> {
    let state = item.throttled.then_some("throttled").into_iter().chain(item.last_error.as_deref());
    let state = Vec::from_iter(state).join(",");
    let cells = [
        item.user,
        item.client_id.map_or_else(|| "(several)".to_owned(), shorten),
        item.address.unwrap_or_default(),
        item.software.filter(|software| !software.is_empty()).or(item.protocol).unwrap_or_default(),
        item.connections.to_string(),
        units::size_cell(item.bytes_in_per_second as u64),
        units::size_cell(item.bytes_out_per_second as u64),
        format!("{:.1}", item.requests_per_second),
        format!("{:.1}", item.errors_per_second),
        state,
        item.topics.join(","),
    ];
    cells.into_iter().map(|cell| if cell.is_empty() { "-".to_owned() } else { cell }).collect()
}

//! `malachi topic accept-loss`: gives up records that cannot be read any more.

use types::AcceptedLoss;

use super::consent::Consent;
use crate::connect::{self, ConnectArgs};
use crate::print;

/// Arguments of `topic accept-loss`.
#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("loss").required(true)))]
pub(crate) struct Args {
    /// Topic name
    topic: String,
    /// Give up the missing or corrupt objects that were uploaded up to this backup round
    #[arg(long, group = "loss")]
    round: Option<u64>,
    /// Let compaction remove the lost batches of the segment with this token
    #[arg(long, group = "loss")]
    loss_token: Option<u32>,
    /// Wait again for what was given up, unless it has been removed since
    #[arg(long, group = "loss")]
    withdraw: bool,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn run(args: Args) -> anyhow::Result<()> {
    let loss = match (args.round, args.loss_token) {
        (Some(round), _) => AcceptedLoss::Objects { round },
        (None, Some(token)) => AcceptedLoss::Batches { token },
        (None, None) => AcceptedLoss::Nothing,
    };
    let client = args.connect.open(connect::ADMIN).await?;
    if !args.withdraw {
        args.consent.confirm_permanent(
            "Readers will skip these records, and compaction may remove them, even if you restore them later.",
        )?;
    }
    client.accept_loss(&args.topic, loss).await?;
    let result = if args.withdraw { "no longer accepted" } else { "accepted" };
    Ok(print::line(&format_args!("Loss in topic \"{}\" {result}", args.topic))?)
}

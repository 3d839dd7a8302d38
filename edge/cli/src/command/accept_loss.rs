//! `malachi topic accept-loss`: gives up records that cannot be read any more.

use client::Client;
use types::{AcceptedLoss, OpenGap};

use super::consent::Consent;
use super::partitions;
use crate::connect::{self, ConnectArgs};
use crate::print;

const CONSEQUENCE: &str =
    "Readers will skip these records, and compaction may remove them, even if you restore them later.";

/// Arguments of `topic accept-loss`.
#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("loss")))]
pub(crate) struct Args {
    /// Topic name
    topic: String,
    /// Give up the missing or corrupt objects that were uploaded up to this backup round instead, which
    /// `malachi explain` shows
    #[arg(long, group = "loss")]
    round: Option<u64>,
    /// Give up only the lost batches of the segment with this token, which `malachi explain` shows
    #[arg(long, group = "loss")]
    loss_token: Option<u32>,
    /// Stop again at what was given up, unless it has been removed since
    #[arg(long, group = "loss")]
    withdraw: bool,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn run(args: Args) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    let loss = match (args.round, args.loss_token) {
        (Some(round), _) => AcceptedLoss::Objects { round },
        (None, Some(token)) => AcceptedLoss::Batches { token },
        (None, None) if args.withdraw => AcceptedLoss::Nothing,
        (None, None) => return accept_gaps(&client, &args).await,
    };
    if !args.withdraw {
        args.consent.confirm_permanent(CONSEQUENCE)?;
    }
    client.accept_loss(&args.topic, loss).await?;
    let result = if args.withdraw { "no longer accepted" } else { "accepted" };
    Ok(print::line(&format_args!("Loss in topic \"{}\" {result}", args.topic))?)
}

/// Accepts only the gaps that it has shown, so not one that appears while the operator reads the question.
async fn accept_gaps(client: &Client, args: &Args) -> anyhow::Result<()> {
    let topic = &args.topic;
    let terms = partitions::terms_of(client, topic).await;
    let mut accepted = 0;
    loop {
        let gaps = client.list_gaps(topic).await?;
        if gaps.is_empty() {
            break;
        }
        for gap in &gaps {
            print::line(&format_args!("lost: {}", gap.describe(terms)))?;
        }
        args.consent.confirm_permanent(CONSEQUENCE)?;
        client.accept_gaps(topic, &gaps).await?;
        accepted += gaps.len();
        if gaps.len() < OpenGap::LIST_MAX {
            break;
        }
    }
    match accepted {
        0 => print::line(&format_args!("Topic \"{topic}\" has no known gap; a lost object needs --round"))?,
        _ => print::line(&format_args!("Loss in topic \"{topic}\" accepted: {accepted} gap(s)"))?,
    }
    Ok(())
}

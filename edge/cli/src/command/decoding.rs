//! `--decode`: prints records with the JSON that their schemas make of them.

use std::collections::BTreeSet;
use std::io::Write;

use client::{Page, Record};
use schema::{Decoded, Decoder, Error, Lookups, Registry, SchemaId};

use super::output::Output;
use super::reading::warn;
use crate::failure::{self, Code};
use crate::print;

/// Binary data can look like any number of schema ids.
const WARNINGS_MAX: usize = 100;

pub(super) struct Decoding {
    decoder: Decoder,
    /// What the command reads, unless a page names its topic.
    topic: String,
    warned: BTreeSet<SchemaId>,
}

impl Decoding {
    pub(super) fn start(registry: Registry, topic: &str) -> anyhow::Result<Self> {
        // Only the server has a panic hook to opt out of.
        let decoder = Decoder::start(registry, |work| work())?;
        Ok(Self { decoder, topic: topic.to_owned(), warned: BTreeSet::new() })
    }

    /// If it fails or is cancelled, a part of the page may not have been written.
    pub(super) async fn write_page<W: Write>(
        &mut self,
        output: &mut Output<W>,
        page: &Page,
        topic: Option<&str>,
    ) -> anyhow::Result<()> {
        let records = page.decode_records()?;
        let records: Vec<&Record> = records.iter().collect();
        let mut ids = page.ids();
        let mut rest = records.as_slice();
        while !rest.is_empty() {
            let turn =
                self.decoder.decode_some(topic.unwrap_or(&self.topic), rest, &mut Lookups::default()).await;
            for (record, decoded) in rest.iter().zip(&turn) {
                self.check("key", decoded.key.as_ref(), topic)?;
                self.check("value", decoded.value.as_ref(), topic)?;
                output.write_record(record, decoded, ids.next(), topic)?;
            }
            output.flush()?;
            rest = &rest[turn.len()..];
        }
        Ok(())
    }

    /// Fails if a later attempt could decode the part, so that a group does not commit it undecoded.
    fn check(&mut self, name: &str, part: Option<&Decoded>, topic: Option<&str>) -> anyhow::Result<()> {
        let Some(Decoded { id, json: Err(error), .. }) = part else { return Ok(()) };
        if matches!(error, Error::Unavailable(_)) {
            return Err(failure::error(
                Code::SCHEMA_REGISTRY_FAILED,
                format!("cannot get schema {id}: {error}"),
            ));
        }
        if self.warned.len() < WARNINGS_MAX && self.warned.insert(*id) {
            let scope = if self.warned.len() == WARNINGS_MAX { "any" } else { "this" };
            let message = format!(
                "a {name} with the schema id {id} stays undecoded: {error} (the last warning for {scope} id)"
            );
            warn("not_decoded", topic.unwrap_or(&self.topic), &print::printable(&message));
        }
        Ok(())
    }
}

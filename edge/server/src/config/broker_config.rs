//! `MALACHI_KAFKA_BROKER_CONFIG`: settings under the names that they have in Kafka's `server.properties`.

use broker::api::settings::BROKER_CONFIG;
use types::settings::{self, Definition, OFF, Scope};

use super::Values;

/// A name of Kafka's for a setting that we keep in milliseconds.
struct Coarse {
    alias: &'static str,
    name: &'static str,
    unit_ms: i64,
}

const COARSE: [Coarse; 4] = [
    Coarse { alias: "log.retention.minutes", name: settings::RETENTION_MS, unit_ms: 60_000 },
    Coarse { alias: "log.retention.hours", name: settings::RETENTION_MS, unit_ms: 3_600_000 },
    Coarse { alias: "log.roll.hours", name: settings::SEGMENT_MS, unit_ms: 3_600_000 },
    Coarse { alias: "offsets.retention.minutes", name: "kafka.group.retention.ms", unit_ms: 60_000 },
];

struct Entry<'a> {
    written_name: &'a str,
    definition: &'static Definition,
    value: String,
    unit_ms: i64,
}

/// Passes each entry on to its own variable, or keeps it in `values.broker_config` if it has none.
pub(super) fn expand(values: &mut Values) {
    let text = values.text(BROKER_CONFIG).unwrap_or_default().to_owned();
    let mut entries = Vec::new();
    // As in Kafka, the finest unit wins, and then the last entry.
    for word in text.split_whitespace().rev() {
        match parse(word) {
            Ok(entry) => entries.push(entry),
            Err(problem) => values.refuse(BROKER_CONFIG, &format!("has {word:?}: {problem}")),
        }
    }
    entries.sort_by_key(|entry| (entry.definition.name, entry.unit_ms));
    entries.dedup_by_key(|entry| entry.definition.name);
    for Entry { written_name, definition, value, .. } in entries {
        if !definition.has_effect {
            values.warn(BROKER_CONFIG, &format!("has {written_name}, which has no effect"));
        }
        let Some(variable) = definition.any_variable() else {
            values.broker_config.merge([(definition.name.to_owned(), Some(value))]);
            continue;
        };
        if let Err(problem) = values.set_from(BROKER_CONFIG, variable.name, variable.spell(&value)) {
            values.refuse(BROKER_CONFIG, &format!("has {written_name}, which {problem}"));
        }
    }
}

fn parse(word: &str) -> Result<Entry<'_>, String> {
    let (written_name, text) = word.split_once('=').ok_or("expected NAME=VALUE")?;
    let entry = if let Some(coarse) = COARSE.iter().find(|coarse| coarse.alias == written_name) {
        let count: i32 = text.parse().map_err(|_| "expected an integer")?;
        let value = if count < 0 { OFF.to_owned() } else { (i64::from(count) * coarse.unit_ms).to_string() };
        let definition = settings::definition(coarse.name).expect("the setting is in the table");
        Entry { written_name, definition, value, unit_ms: coarse.unit_ms }
    } else {
        let definition = settings::of_broker_name(written_name)
            .ok_or("docs/reference/kafka-configs.md lists no such broker config")?;
        Entry { written_name, definition, value: text.to_owned(), unit_ms: 1 }
    };
    let name = entry.definition.name;
    if matches!(name, settings::LEADER_THROTTLED_RATE | settings::FOLLOWER_THROTTLED_RATE) {
        return Err("it can only be set while the broker runs".to_owned());
    }
    // Its variable cannot be off, and would fall back to a day.
    if name == settings::LOCAL_RETENTION_MS && entry.value.starts_with('-') {
        return Err("give an age, or turn it off with `malachi config set local.retention.ms=off`".to_owned());
    }
    settings::check(Scope::Cluster, name, Some(&entry.value)).map_err(|error| error.to_string())?;
    Ok(entry)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::sources::Sources;

    fn resolve(text: &str) -> Values {
        let pairs = [("MALACHI_KAFKA_BROKER_CONFIG", text), ("MALACHI_KAFKA_PARTITIONS", "2")];
        let pairs = pairs.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
        Values::resolve(&Sources::read(pairs, None))
    }

    #[test]
    fn entries_reach_their_variables_and_the_finest_unit_wins() {
        let values =
            resolve("log.retention.minutes=2 log.retention.hours=1\nmessage.max.bytes=5 num.partitions=2");
        assert!(values.problems.is_empty(), "{:?}", values.problems);
        assert_eq!(values.optional_number("RETENTION_MAX_AGE_MS"), Some(120_000));
        assert_eq!(Vec::from_iter(values.broker_config.iter()), [(settings::MESSAGE_BYTES, "5")]);
        let unlimited = resolve("log.retention.ms=-1 log.retention.hours=1");
        assert!(unlimited.problems.is_empty(), "{:?}", unlimited.problems);
        assert_eq!(unlimited.optional_number("RETENTION_MAX_AGE_MS"), None);
    }

    #[test]
    fn entry_that_would_not_act_is_refused() {
        for text in [
            "typo=1",
            "message.max.bytes",
            "num.partitions=3",
            "log.cleanup.policy=compact",
            "log.local.retention.ms=-1",
        ] {
            assert_eq!(resolve(text).problems.len(), 1, "{text}");
        }
    }
}

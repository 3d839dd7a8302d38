//! The parts of [`Config`] that the cluster metadata overrides, because they must be equal on all nodes.
//!
//! Names and texts are stored in the metadata, so they never change. They are those of the server's settings.

use std::sync::Arc;
use std::time::Duration;

use metadata::cluster::{Declaration, DeclaredValue};

use super::config::{Config, MinDomains, Policy};

/// A setting for which the node uses the cluster's value instead of its own. An empty text means unset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OverriddenSetting {
    /// The variable's name without `MALACHI_`.
    pub name: Arc<str>,
    pub configured: Arc<str>,
    pub effective: Arc<str>,
}

/// Whether the cluster metadata stores the setting whose variable is `MALACHI_` and `name`.
#[must_use]
pub fn is_cluster_wide(name: &str) -> bool {
    FIELDS.iter().any(|field| field.name == name)
}

pub fn declaration(config: &Config) -> Declaration {
    FIELDS.iter().map(|field| (field.name.into(), (field.get)(config))).collect()
}

/// Sets every cluster-wide setting to the text that `text_of` returns for its name.
pub fn apply<'a>(config: &mut Config, text_of: impl Fn(&str) -> &'a str) {
    FIELDS.iter().for_each(|field| (field.set)(config, text_of(field.name)));
    // The nodes may agree on one of the two before the other.
    config.group_hand_over_timeout = config.group_hand_over_timeout.max(config.group_session_timeout);
}

struct Field {
    name: &'static str,
    get: fn(&Config) -> DeclaredValue,
    set: fn(&mut Config, &str),
}

macro_rules! field {
    // A count or a switch, which is safer when higher or on.
    ($name:literal, plain $($path:ident).+) => {
        Field {
            name: $name,
            get: |config| value(Some(config.$($path).+), config.$($path).+ as u64),
            set: |config, text| config.$($path).+ = text.parse().unwrap_or(config.$($path).+),
        }
    };
    // A retention limit, which is safest when unset.
    ($name:literal, limit $($path:ident).+) => {
        Field {
            name: $name,
            get: |config| value(config.$($path).+, config.$($path).+.unwrap_or(u64::MAX)),
            set: |config, text| config.$($path).+ = text.parse().ok(),
        }
    };
    ($name:literal, optional $($path:ident).+) => {
        Field {
            name: $name,
            get: |config| value(config.$($path).+.as_ref(), 0),
            set: |config, text| config.$($path).+ = text.parse().ok(),
        }
    };
    // A duration, which is safer when longer.
    ($name:literal, retention $($path:ident).+) => {
        Field {
            name: $name,
            get: |config| {
                let ms = u64::try_from(config.$($path).+.as_millis()).unwrap_or(u64::MAX);
                value(Some(ms), ms)
            },
            set: |config, text| config.$($path).+ = text.parse().map_or(config.$($path).+, Duration::from_millis),
        }
    };
    ($name:literal, millis $($path:ident).+) => {
        Field {
            name: $name,
            get: |config| value(Some(config.$($path).+.as_millis()), 0),
            set: |config, text| config.$($path).+ = text.parse().map_or(config.$($path).+, Duration::from_millis),
        }
    };
}

const FIELDS: &[Field] = &[
    field!("ACL_STRICT", plain acl_strict),
    field!("GROUP_ACL_STRICT", plain group_acl_strict),
    field!("RETENTION_MAX_AGE_MS", limit retention.age_ms_max),
    field!("RETENTION_MAX_BYTES", limit retention.bytes_max),
    field!("RETENTION_MAX_TOPIC_BYTES", limit retention.topic_bytes_max),
    field!("RETENTION_MAX_NODE_BYTES", limit retention.node_bytes_max),
    field!("RETENTION_UNRESOLVED_POLICY_MAX_AGE_MS", limit retention.unresolved_age_ms_max),
    field!("TRASH_RETENTION_MS", retention retention.trash),
    field!("STOP_AT_DATA_LOSS", plain retention.stop_at_loss),
    field!("REPLICATION_FACTOR", plain segment_replicas),
    field!("VNODE_REPLICATION_FACTOR", plain vnode_replicas),
    field!("SEGMENT_BALANCE", plain balance_replicas),
    field!("GROUP_SESSION_TIMEOUT_MS", millis group_session_timeout),
    field!("GROUP_HAND_OVER_TIMEOUT_MS", millis group_hand_over_timeout),
    field!("VNODE_MAX_SKEW", optional placement.max_skew),
    field!("VNODE_REQUIRE", optional placement.vnode_require),
    field!("VNODE_PREFER", optional placement.vnode_prefer),
    Field {
        name: "SPREAD_BY",
        get: |config| value(config.placement.spread_by.as_ref(), 0),
        set: |config, text| config.placement.spread_by = (!text.is_empty()).then(|| text.into()),
    },
    field!("KAFKA_GROUP_RETENTION_MS", retention kafka.group_retention),
    field!("KAFKA_TRANSACTIONAL_ID_RETENTION_MS", retention kafka.transactional_id_retention),
    field!("TIER_BACKUP_INTERVAL_MS", millis tier.backup_interval),
    field!("TIER_KEPT_PERIOD_MS", retention tier.kept_period),
    field!("TIER_KEPT_SPACING_MS", millis tier.kept_spacing),
    field!("TIER_LOCAL_MAX_AGE_MS", retention tier.local_age_max),
    // A stricter placement is not safer: one that cannot be met stops all writes.
    Field {
        name: "MIN_DOMAINS",
        get: |config| value(config.placement.min_domains.map(|min| min.count), 0),
        set: |config, text| {
            let soft = |count| MinDomains { count, policy: Policy::Soft };
            config.placement.min_domains = text.parse().ok().map(soft);
        },
    },
    // Completes the previous field.
    Field {
        name: "PLACEMENT_POLICY",
        get: |config| value(Some(if config.placement.is_strict() { "hard" } else { "soft" }), 0),
        set: |config, text| {
            if let (Some(min), "hard") = (&mut config.placement.min_domains, text) {
                min.policy = Policy::Hard;
            }
        },
    },
    Field {
        name: "NODE_DOMAINS",
        get: |config| {
            let pairs = config.placement.topology.iter().map(|(node, domain)| format!("{node}={domain}"));
            value(Some(pairs.collect::<Vec<_>>().join(",")), 0)
        },
        set: |config, text| {
            let pairs = text.split(',').filter_map(|pair| pair.split_once('='));
            config.placement.topology = pairs.map(|(node, domain)| (node.into(), domain.into())).collect();
        },
    },
];

fn value(value: Option<impl ToString>, safety: u64) -> DeclaredValue {
    DeclaredValue { text: value.map(|value| value.to_string()).unwrap_or_default().into(), safety }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_can_be_changed_and_restored_through_its_text() {
        let mut config = Config::new(types::NodeId(1), 1);
        let defaults = declaration(&config);
        let changed = |name: &str| match (name, &*defaults[name].text) {
            ("NODE_DOMAINS", _) => "a=x,b=y",
            (_, "soft") => "hard",
            (_, "true") => "false",
            (_, "false") => "true",
            _ => "7",
        };
        apply(&mut config, changed);
        for (name, value) in declaration(&config) {
            assert_eq!(&*value.text, changed(&name), "{name}");
        }
        apply(&mut config, |name| &*defaults[name].text);
        assert_eq!(declaration(&config), defaults);
    }
}

//! Passes the server's settings on to the node.

use super::Config;

impl Config {
    /// Sets all of `node` that depends on the settings alone, and not on the machine, the disks or the ports.
    pub(crate) fn apply_to(&self, node: &mut broker::Config) {
        for (name, value) in self.started_with.iter() {
            node.set(name, value);
        }
        self.apply_cluster(node);
        self.apply_storage(node);
        node.budget.consume_rates = self.consume_rates.clone();
        node.frame_bytes_max = self.connections.frame_bytes_max;
        node.certificates_have_two_names = self.identity.external.certificates_have_two_names();
        node.permissions_age_max = self.identity.permissions_age_max;
        let lockout = self.identity.lockout;
        node.lockout.attempts_max = lockout.attempts_max;
        node.lockout.duration_ms = u64::try_from(lockout.base.as_millis()).unwrap_or(u64::MAX);
        node.lockout.progressive = lockout.progressive;
    }

    fn apply_cluster(&self, node: &mut broker::Config) {
        let cluster = &self.cluster;
        node.accepts_peers = cluster.peering_enabled;
        node.machine_version_pin = cluster.machine_version_pin;
        node.lease = cluster.lease;
        node.auto_rebalance = cluster.auto_rebalance;
        node.rebalance = cluster.rebalance;
        node.replication_timeout = cluster.replicate_timeout;
        node.follower_lag_max = cluster.follower_lag_max;
        node.follower_lag_bytes_max = cluster.follower_lag_bytes_max;
        node.repair_bytes_per_second = cluster.repair_bytes_per_second;
        node.replace_after = cluster.replace_after;
        node.shutdown_grace = self.shutdown_grace;
    }

    fn apply_storage(&self, node: &mut broker::Config) {
        let storage = &self.storage;
        node.snapshot_bytes = storage.snapshot_bytes;
        node.raft_log.file_bytes = 4 * storage.snapshot_bytes;
        node.segment_bytes = storage.segment_bytes;
        node.segment_age = Some(storage.segment_age);
        node.prepare_segments = storage.prepares_segments;
        node.store.interval = storage.flush_interval;
        node.records_in_flight_max = storage.in_flight_records_max;
        node.orphans = storage.orphans;
        let maintenance = storage.maintenance.clone();
        node.budget.remote_cache_bytes = maintenance.remote_cache_bytes;
        node.retention = maintenance.retention;
        node.orphan_sweep = maintenance.orphan_sweep;
        node.scrub = maintenance.scrub;
        node.compaction.bytes_per_second = maintenance.compaction_bytes_per_second;
        node.auto_split = maintenance.auto_split;
        node.lag = maintenance.lag;
        node.tier = maintenance.tier;
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use broker::api::settings::declaration;
    use types::NodeId;
    use types::settings::{self, Definition};

    use super::super::sources::Sources;
    use super::super::{list, load_from};

    /// The configuration of a node in production.
    fn node(pairs: &[(&str, &str)]) -> broker::Config {
        let pairs = [("CONFIG_ENV", "prod"), ("REQUIRE_TLS", "false")].iter().chain(pairs);
        let pairs = pairs.map(|(name, text)| (format!("MALACHI_{name}"), (*text).to_owned()));
        let mut node = broker::Config::new(NodeId(1), 1);
        load_from(Sources::read(pairs, None)).unwrap().config.apply_to(&mut node);
        node
    }

    /// Tests start from `broker::Config::new`, so it must be what an operator gets, but with open groups.
    #[test]
    fn no_setting_has_a_second_default() {
        assert!(node(&[]).settings().group_acl_strict);
        let started = node(&[("GROUP_ACL_STRICT", "false")]);
        let mut plain = broker::Config::new(NodeId(1), 1);
        for (name, value) in started.started_with().iter() {
            assert_eq!(value, settings::definition(name).unwrap().default, "{name}");
            plain.set(name, value);
        }
        assert_eq!(*plain.settings(), settings::ClusterConfig::default());
        let [started, plain] = [started, plain].map(|config| format!("{config:#?}"));
        let differences = Vec::from_iter(started.lines().zip(plain.lines()).filter(|(a, b)| a != b));
        assert_eq!(differences, [], "the server's default, and that of the node");
    }

    #[test]
    fn balance_delay_keeps_its_old_name() {
        let delay = |name, value| node(&[(name, value)]).balance_delay();
        assert_eq!(delay("PRIMARY_BALANCE_DELAY_MS", "5s"), Some(std::time::Duration::from_secs(5)));
        assert_eq!(delay("BALANCE_DELAY_MS", "0"), None);
    }

    #[test]
    fn vnode_factor_counts_as_set_only_if_it_is() {
        let is_set = |pairs| node(pairs).started_with().get(settings::VNODE_REPLICAS).is_some();
        assert!(!is_set(&[]));
        assert!(is_set(&[("LOG_VNODE_REPLICATION_FACTOR", "3")]));
    }

    #[test]
    fn each_variable_of_the_table_is_listed_once() {
        for variable in settings::ALL.iter().filter_map(Definition::any_variable) {
            let count = list::all().filter(|setting| setting.is_named(variable.name)).count();
            assert_eq!(count, 1, "{}", variable.name);
        }
    }

    #[test]
    fn values_are_declared_as_earlier_releases_spell_them() {
        let declared = declaration(&node(&[
            ("ACL_STRICT", "Yes"),
            ("GROUP_SESSION_TIMEOUT_MS", "10m"),
            ("MIN_DOMAINS", "2"),
            ("NODE_DOMAINS", "b@h2=r=2, a@h1 = r1"),
            ("PLACEMENT_POLICY", "HARD"),
            ("RETENTION_MAX_AGE_MS", "0"),
            ("RETENTION_MAX_BYTES", "18446744073709551615"),
            ("SPREAD_BY", " rack "),
            ("VNODE_PREFER", "disk=ssd, !spot"),
        ]));
        for (name, text, safety) in [
            ("acl.strict", "true", u64::MAX),
            ("group.hand.over.timeout.ms", "600000", 0),
            ("node.domains", "a@h1=r1,b@h2=r=2", 0),
            ("placement.min.domains", "2", 0),
            ("placement.spread.by", "rack", 0),
            ("placement.strict.domains", "true", 0),
            ("retention.ms", "0", 0),
            ("retention.range.bytes", "18446744073709551615", u64::MAX),
            ("retention.topic.bytes", "-1", u64::MAX),
            ("trash.retention.ms", "86400000", 86_400_000),
            ("vnode.max.skew", "-1", 0),
            ("vnode.prefer", "disk=ssd, !spot", 0),
            ("vnode.require", "", 0),
        ] {
            assert_eq!((&*declared[name].text, declared[name].safety), (text, safety), "{name}");
        }
    }
}

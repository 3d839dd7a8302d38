//! Node configuration.

use std::fmt::Display;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use metadata::cluster::LockoutRules;
pub use placement::lease::Timing;
use types::collections::{SortedMap, SortedSet};
use types::settings::{self, ClusterConfig, Defaults, Settings};
use types::{Incarnation, NodeId, limits};

use crate::api::build::Build;
use crate::api::maintenance_config::{
    AutoSplitConfig, CompactionConfig, LagConfig, OrphanSweepConfig, RetentionConfig, ScrubConfig,
};
use crate::api::session::Permissions;

/// Default lockout rules: five failures lock for five minutes, and repeated lockouts last progressively
/// longer.
pub(crate) const LOCKOUT_RULES: LockoutRules = LockoutRules {
    attempts_max: NonZeroU32::new(5).expect("five is not zero"),
    duration_ms: 300_000,
    progressive: true,
    retention_ms: 3_600_000,
};

const SNAPSHOT_BYTES_DEFAULT: u64 = 4 * 1024 * 1024;
const SNAPSHOT_ENTRIES_DEFAULT: u64 = 50_000;
const REPLACE_AFTER_DEFAULT: Duration = Duration::from_secs(300);

const REPLICATION_TIMEOUT: Duration = Duration::from_secs(15);
const FOLLOWER_LAG_MAX: Duration = Duration::from_secs(10);
/// One default-sized segment. A follower that far behind is unlikely to catch up.
const FOLLOWER_LAG_BYTES_MAX: u64 = limits::SEGMENT_BYTES_DEFAULT;
/// A fraction of a typical disk's read throughput.
const REPAIR_BYTES_PER_SECOND: u64 = 64 * 1024 * 1024;

/// Identity, seed and limits of one node.
#[derive(Clone, Debug)]
pub struct Config {
    /// Identifies this node's data directories. A wiped node gets a new id.
    pub node: NodeId,
    /// Only labels the manifests of backups.
    pub cluster: types::ControlPlaneId,
    /// Seed for generated ids. Must be random and different for every process.
    pub seed: u128,
    pub identity: NodeIdentity,
    /// The machine versions and formats that this node supports.
    pub build: Build,
    /// The cluster is not created at, or finalized to, a higher machine version than this. At least 1. A new
    /// cluster has [`Build::version_min`] regardless.
    pub machine_version_pin: Option<metadata::machine::Version>,
    /// The format of the data directories.
    pub format: u16,
    /// What to do on a first start, when there is no metadata.
    pub bootstrap: BootstrapMode,
    /// Whether other nodes can connect, and so may replace a corrupt Raft replica.
    pub accepts_peers: bool,
    /// A non-member of a vnode evicts a topic that it has not used for one to two times this long.
    pub topic_idle: Duration,
    /// How long a node must be dead before its replicas are replaced. Should exceed the duration of a
    /// restart.
    pub replace_after: Duration,
    /// How long a planned stop may take.
    pub shutdown_grace: Duration,
    /// The paths of the log directory and the Raft directory, for diagnostics.
    pub directories: [String; 2],
    /// The number of nodes that the cluster was set up with. If set, a new cluster spreads its vnodes over them at once.
    pub initial_nodes: Option<usize>,
    /// Duration and renewal of the lease that guards ring changes.
    pub lease: Timing,
    /// Whether the members of vnodes spread by themselves. If unset, they do from machine version 6 on.
    pub auto_rebalance: Option<bool>,
    /// Makes that wait for a stable plan, besides the balance delay.
    pub rebalance: Option<Rebalance>,
    /// The ring grows by itself to at most this many vnodes. Only tests change it.
    pub automatic_vnodes_max: usize,
    /// Which differences of load the balancer ignores. Only tests change it.
    pub load_tolerance: placement::plan::Tolerance,
    /// How long a write waits for a quorum. On timeout its outcome is unknown and the segment is sealed.
    pub replication_timeout: Duration,
    /// How long a follower may lag or be unreachable before the segment is rolled to a healthier replica set.
    pub follower_lag_max: Duration,
    /// How many bytes a follower may lag before the segment is rolled to a healthier replica set.
    pub follower_lag_bytes_max: u64,
    /// Average read rate limit for repairing and moving replicas. At least 1.
    pub repair_bytes_per_second: u64,
    /// Size at which an active segment is sealed, counting stored frames.
    pub segment_bytes: u64,
    /// Whether to register the next segment before the current one is full.
    pub prepare_segments: bool,
    /// Maximum number of segments or replicas that a background scan visits per step, which bounds append
    /// latency. At least 1.
    pub scan_batch_max: usize,
    /// The items that a periodic scan visits per interval, on average, while nothing changes.
    pub idle_scan_items: usize,
    /// Age at which an active segment is sealed. `None` disables time-based rolling.
    pub segment_age: Option<Duration>,
    /// Maximum size of a response body.
    pub frame_bytes_max: usize,
    /// Bytes of other keys' records after which a fetch returns an empty page. Only tests change it.
    pub filtered_bytes_max: u64,
    /// Produce requests are refused above this many unacknowledged records. With `None`, only the byte limit
    /// applies.
    pub records_in_flight_max: Option<u64>,
    /// Maximum number of pending long polls.
    pub long_polls_max: usize,
    /// Memory for the committed positions of all consumer groups. New groups are refused beyond it.
    pub position_bytes_max: usize,
    pub budget: crate::budget::Limits,
    /// Snapshot the metadata and compact the Raft log after this many bytes of entries.
    pub snapshot_bytes: u64,
    /// Snapshot the metadata and compact the Raft log after this many entries.
    pub snapshot_entries: u64,
    /// What to do with orphaned replicas.
    pub orphans: OrphanPolicy,
    /// Timing and safety limits of the orphan sweep.
    pub orphan_sweep: OrphanSweepConfig,
    pub compaction: CompactionConfig,
    /// When sealed segments expire.
    pub retention: RetentionConfig,
    /// Background verification of sealed replicas.
    pub scrub: ScrubConfig,
    /// Automatic splitting and merging of ranges.
    pub auto_split: AutoSplitConfig,
    /// Which consumer groups appear in lag metrics.
    pub lag: LagConfig,
    /// Users to create at startup if they do not exist.
    pub seed_users: Vec<SeedUser>,
    /// Whether certificates log in, and are bound by the deny rules of both their subject and their common name.
    pub certificates_have_two_names: bool,
    /// A node that has not confirmed its users and grants for this long refuses logins.
    pub permissions_age_max: Duration,
    /// When failed logins lock an account.
    pub lockout: LockoutRules,
    pub kafka: super::kafka::Config,
    pub tier: super::tier::TierConfig,
    pub store: storage::store::Config,
    pub raft_log: storage::raft_log::Config,
    started_with: Settings,
    in_effect: ClusterConfig,
}

/// Settings for automatic rebalancing of vnode members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rebalance {
    /// How often a plan is computed.
    pub interval: Duration,
    /// Number of consecutive identical plans required before one is executed. 0 is treated as 1.
    pub stabilization: u32,
}

impl Default for Rebalance {
    fn default() -> Self {
        Self { interval: Duration::from_secs(30), stabilization: 3 }
    }
}

/// The information that a node advertises to the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeIdentity {
    /// Human-readable name, unique in the cluster.
    pub name: Arc<str>,
    /// Address for peers, as `host:port`.
    pub peer: Arc<str>,
    /// Address for clients, as `host:port`.
    pub client: Option<Arc<str>>,
    /// Labels such as rack or zone.
    pub attributes: SortedMap<Arc<str>, Arc<str>>,
    /// Feature flags that the node supports. It adds those of its [`Build`].
    pub flags: SortedSet<Arc<str>>,
    /// Nonzero, and increases with every restart.
    pub incarnation: Incarnation,
}

/// How a node without metadata finds its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootstrapMode {
    /// Create a new cluster.
    Create {
        /// Initial number of vnodes. 0 is treated as 1.
        vnodes: u32,
    },
    /// Wait for a connection to an existing cluster and join it.
    Join,
}

/// What to do with replicas on disk that are not in the metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OrphanPolicy {
    /// Log and delete them.
    Delete,
    /// Log them, and delete only those whose topic or offsets the metadata is known to have deleted. This
    /// protects topics that are newer than the metadata.
    Known,
    /// Log them only.
    Report,
    /// Do not search for them.
    Off,
}

/// A user to create at startup if the name does not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeedUser {
    pub name: Arc<str>,
    /// PHC string.
    pub hash: Arc<str>,
    /// Permissions that apply to all topics.
    pub permissions: Permissions,
}

impl Config {
    /// Creates a configuration with the defaults of a server in production, but with open consumer groups.
    #[must_use]
    pub fn new(node: NodeId, seed: u128) -> Self {
        Self {
            node,
            cluster: types::ControlPlaneId(0),
            seed,
            identity: NodeIdentity {
                name: "node".into(),
                peer: "localhost:4043".into(),
                client: None,
                attributes: SortedMap::new(),
                flags: SortedSet::new(),
                incarnation: Incarnation(1),
            },
            build: Build::CURRENT,
            machine_version_pin: None,
            format: Build::CURRENT.format(),
            bootstrap: BootstrapMode::Create { vnodes: 1 },
            accepts_peers: false,
            topic_idle: Duration::from_secs(60),
            replace_after: REPLACE_AFTER_DEFAULT,
            shutdown_grace: Duration::from_secs(5),
            directories: ["log", "raft"].map(str::to_owned),
            initial_nodes: None,
            lease: Timing::default(),
            auto_rebalance: None,
            rebalance: None,
            automatic_vnodes_max: placement::vnodes::AUTOMATIC_MAX,
            load_tolerance: placement::plan::Tolerance::default(),
            replication_timeout: REPLICATION_TIMEOUT,
            follower_lag_max: FOLLOWER_LAG_MAX,
            follower_lag_bytes_max: FOLLOWER_LAG_BYTES_MAX,
            repair_bytes_per_second: REPAIR_BYTES_PER_SECOND,
            segment_bytes: limits::SEGMENT_BYTES_DEFAULT,
            prepare_segments: true,
            scan_batch_max: limits::SCAN_STEP_ITEMS_MAX,
            idle_scan_items: limits::SCAN_STEP_ITEMS_MAX,
            segment_age: Defaults::default().number(settings::SEGMENT_MS).map(Duration::from_millis),
            frame_bytes_max: limits::FRAME_BYTES_DEFAULT,
            filtered_bytes_max: limits::FETCH_FILTERED_BYTES_MAX,
            records_in_flight_max: None,
            long_polls_max: limits::PENDING_FETCHES_MAX,
            position_bytes_max: 256 * 1024 * 1024,
            budget: crate::budget::Limits::default(),
            snapshot_bytes: SNAPSHOT_BYTES_DEFAULT,
            snapshot_entries: SNAPSHOT_ENTRIES_DEFAULT,
            orphans: OrphanPolicy::Known,
            orphan_sweep: OrphanSweepConfig::default(),
            compaction: CompactionConfig::default(),
            retention: RetentionConfig::default(),
            scrub: ScrubConfig::default(),
            auto_split: AutoSplitConfig::default(),
            lag: LagConfig::default(),
            seed_users: Vec::new(),
            certificates_have_two_names: false,
            kafka: super::kafka::Config::default(),
            tier: super::tier::TierConfig::default(),
            permissions_age_max: Duration::from_secs(30),
            lockout: LOCKOUT_RULES,
            store: storage::store::Config::default(),
            raft_log: storage::raft_log::Config::default(),
            started_with: Settings::default(),
            in_effect: ClusterConfig::default(),
        }
    }

    /// The cluster's values in effect on this node.
    #[must_use]
    pub fn settings(&self) -> &ClusterConfig {
        &self.in_effect
    }

    /// The settings of the table that the node was started with. The others have their defaults.
    #[must_use]
    pub fn started_with(&self) -> &Settings {
        &self.started_with
    }

    /// Starts the node with this value, which must be spelled as all nodes spell it.
    ///
    /// # Panics
    ///
    /// If the table has no such setting.
    pub fn set(&mut self, name: &str, value: impl Display) {
        assert!(settings::definition(name).is_some(), "{name} is not in the table of settings");
        let text = value.to_string();
        self.in_effect.set(name, &text);
        self.started_with.merge([(name.to_owned(), Some(text))]);
    }

    /// Like [`set`](Self::set), for a setting in milliseconds.
    pub fn set_period(&mut self, name: &str, period: Duration) {
        self.set(name, period.as_millis());
    }

    /// How long balancing waits for a node or a load. `None` if it is off.
    #[must_use]
    pub fn balance_delay(&self) -> Option<Duration> {
        Some(self.in_effect.balance_delay).filter(|delay| !delay.is_zero())
    }

    /// Zero turns balancing off.
    pub fn set_balance_delay(&mut self, delay: Duration) {
        self.set_period(settings::BALANCE_DELAY_MS, delay);
    }

    /// Like [`set`](Self::set), for a limit. `None` turns it off.
    pub fn set_limit(&mut self, name: &str, limit: Option<u64>) {
        match limit {
            Some(limit) => self.set(name, limit),
            None => self.set(name, settings::OFF),
        }
    }

    /// Follows the cluster's values, which replace those that the node was started with.
    pub fn adopt(&mut self, defaults: &Defaults) {
        self.in_effect = ClusterConfig::of(defaults);
    }
}

//! What a build supports, and which release introduced each machine version and on-disk format.
//!
//! This is a value, not a set of constants, so that the simulator can mix builds in one process.

use metadata::machine::Version;

/// The capabilities of one binary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Build {
    /// The release's name, in characters from `a-z 0-9 . _ -`.
    pub release: &'static str,
    /// The lowest machine version of a cluster that the build serves. It still replays logs from the first.
    pub version_min: Version,
    /// Oldest first; never empty. The build supports all that the last one does.
    milestones: &'static [Milestone],
}

/// A release that raised the machine version or the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Milestone {
    release: &'static str,
    version: Version,
    format: u16,
    /// The feature flag that raises existing directories to `format`.
    flag: Option<&'static str>,
}

const V0_4: Milestone = Milestone { release: "0.4.0", version: Version::FIRST, format: 4, flag: None };
const V0_5: Milestone = Milestone { release: "0.5.0", version: Version::SHARE_GROUPS, ..V0_4 };
const V0_6: Milestone = Milestone { release: "0.6.0", version: Version::RELEASE_0_6, ..V0_5 };
const V0_7: Milestone = Milestone { release: "0.7.0", version: Version::RELEASE_0_7, ..V0_6 };
const CANARY: Milestone = Milestone {
    release: concat!(env!("CARGO_PKG_VERSION"), "-canary"),
    version: Version(Version::BUILD.0 + 1),
    format: Build::CURRENT.format() + 1,
    flag: Some("canary"),
};
const _: () = assert!(Build::CURRENT.version().0 == Version::BUILD.0, "a new version needs a milestone");

impl Build {
    /// The oldest on-disk format that the build reads. New directories have it until their cluster's flags raise it,
    /// so that adding a node does not end rollback.
    pub const FORMAT_MIN: u16 = V0_4.format;
    /// This source tree.
    pub const CURRENT: Self = Self {
        release: env!("CARGO_PKG_VERSION"),
        version_min: V0_4.version,
        milestones: &[V0_4, V0_5, V0_6, V0_7],
    };
    /// Stands in for the next release in the upgrade drill. No real release can open data that it has raised.
    pub const CANARY: Self =
        Self { release: CANARY.release, milestones: &[V0_4, V0_5, V0_6, V0_7, CANARY], ..Self::CURRENT };

    /// The highest machine version that the build applies.
    #[must_use]
    pub const fn version(self) -> Version {
        self.milestones[self.milestones.len() - 1].version
    }

    /// The highest on-disk format that the build reads.
    #[must_use]
    pub const fn format(self) -> u16 {
        self.milestones[self.milestones.len() - 1].format
    }

    /// The feature flags that the build supports, each with the format that it leads to.
    pub fn flags(self) -> impl Iterator<Item = (&'static str, u16)> {
        self.milestones.iter().filter_map(|milestone| Some((milestone.flag?, milestone.format)))
    }

    /// The flag that a cluster created at `version` enables, unless new directories have its format.
    pub fn initial_flag(self, version: Version) -> Option<&'static str> {
        let milestone = self.milestones.iter().rfind(|milestone| milestone.version <= version)?;
        milestone.flag.filter(|_| milestone.format > Self::FORMAT_MIN)
    }

    /// The oldest release that supports both `version` and `format`, or `None` if it is newer than this build.
    #[must_use]
    pub fn floor(self, version: Version, format: u16) -> Option<&'static str> {
        let supports = |milestone: &&Milestone| milestone.version >= version && milestone.format >= format;
        self.milestones.iter().find(supports).map(|milestone| milestone.release)
    }
}

impl Default for Build {
    fn default() -> Self {
        Self::CURRENT
    }
}

//! The JSON shapes of the HTTP API and of the CLI's `--json` output, built from wire responses.
//!
//! - Doc comments here become the descriptions in the OpenAPI document.
//! - Scripts depend on the keys: add keys, but never rename or remove one.
//! - JavaScript rounds integers above 2^53, so node ids, cluster ids and partitions' offsets are strings.

/// Declares the JSON form of the enum of the same name in `wire::response`, which has no serde support.
macro_rules! wire_enum {
    ($(#[doc = $doc:tt])* $name:ident: $($variant:ident),+) => {
        $(#[doc = $doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, utoipa::ToSchema)]
        #[serde(rename_all = "snake_case")]
        pub enum $name {
            $($variant),+
        }

        impl $name {
            /// The name in JSON and in tables.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => wire::response::$name::$variant.name()),+
                }
            }
        }

        impl From<wire::response::$name> for $name {
            fn from(value: wire::response::$name) -> Self {
                match value {
                    $(wire::response::$name::$variant => Self::$variant),+
                }
            }
        }
    };
}

pub mod access;
pub mod change;
pub mod checkup;
pub mod clients;
pub mod cluster;
pub mod cluster_health;
pub mod config;
pub mod doctor;
pub mod dump;
pub mod explain;
pub mod facts;
pub mod group;
mod group_state;
pub mod history;
pub mod join;
pub mod lockouts;
pub mod next_records;
mod page;
pub mod partition;
pub mod policy;
pub mod quantity;
pub mod quota;
mod raft_health;
pub mod record;
pub mod replay;
pub mod ring;
pub mod risks;
pub mod segment;
pub mod setting;
pub mod share_group;
mod source;
pub mod tier;
pub mod topic;
pub mod transaction;
pub mod trash;
pub mod upgrade;
pub mod user_transfer;
pub mod zones;

pub use page::{Missing, Page, SortedPage};
pub use source::Source;

/// A name as a field of a wire request.
pub fn wire_name(name: impl AsRef<[u8]>) -> wire::Str {
    Some(bytes::Bytes::copy_from_slice(name.as_ref()))
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

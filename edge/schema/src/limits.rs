//! The bounds on schemas, records, the cache and the use of the registry.

use std::time::Duration;

use crate::{Result, invalid};

const MIB: usize = 1024 * 1024;

/// The registry's responses for one schema and all its references.
pub const SCHEMA_BYTES_MAX: usize = 4 * MIB;
pub const REFERENCES_MAX: usize = 256;
/// A name with its namespace. Every definition repeats the namespace in memory.
pub const NAME_BYTES_MAX: usize = 1024;

pub const DEPTH_MAX: usize = 100;
/// The estimated allocations for one key or value, for the syntax trees of a schema, or for a compiled schema.
pub const MEMORY_BYTES_MAX: usize = 16 * MIB;
pub const JSON_BYTES_MAX: usize = 4 * MIB;
pub const ERROR_CHARS_MAX: usize = 300;

pub const CACHE_BYTES_MAX: usize = 32 * MIB;
/// The cache of the topics to which schemas belong.
pub const OWNERS_BYTES_MAX: usize = 4 * MIB;
pub const SCHEMA_LIFETIME: Duration = Duration::from_secs(600);
pub const FAILURE_LIFETIME: Duration = Duration::from_secs(10);

pub const REQUESTS_MAX: usize = 4;
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// For all the requests of one schema, and for the wait until they may start.
pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// The uncached ids after which a page ends.
pub const LOOKUPS_MAX: usize = 32;

// Otherwise the schemas of a key and its value could evict each other for every record.
const _: () = assert!(2 * MEMORY_BYTES_MAX <= CACHE_BYTES_MAX);

/// Adds up estimates of allocations before they are made.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    pub(crate) bytes: usize,
}

impl Memory {
    pub(crate) fn charge(&mut self, bytes: usize) -> Result<()> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > MEMORY_BYTES_MAX {
            return Err(invalid(format!("it needs more than {} MiB of memory", MEMORY_BYTES_MAX / MIB)));
        }
        Ok(())
    }
}

/// The depth inside a container that is itself at `depth`.
pub(crate) fn descend(depth: usize) -> Result<usize> {
    if depth >= DEPTH_MAX {
        return Err(invalid(format!("it is nested more than {DEPTH_MAX} levels deep")));
    }
    Ok(depth + 1)
}

pub(crate) fn check_name(bytes: usize) -> Result<()> {
    if bytes > NAME_BYTES_MAX {
        return Err(invalid(format!("a name is longer than {NAME_BYTES_MAX} bytes")));
    }
    Ok(())
}

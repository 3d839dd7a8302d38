//! Handlers for administrative requests: topics, ranges, storage policies, routes and diagnostics.

pub(crate) mod backup;
pub(crate) mod explain;
pub(crate) mod inspect;
pub(crate) mod policies;
pub(crate) mod routes;
pub(crate) mod split_merge;
pub(crate) mod topics;

//! Repository checks that lints cannot express, written as tests. Nothing here ships.
//!
//! Each module has a function that returns a rule's violations, a test that applies it to this repository,
//! and a test with bad input that proves the rule can still fail.
//!
//! Prefer a lint where one exists: see `core/clippy.toml` and `[workspace.lints]` in the root manifest.

#![cfg(test)]
#![allow(clippy::unwrap_used)]

mod alerts;
mod broker_layers;
#[path = "../../xtask/src/capabilities.rs"]
mod capabilities;
mod catalog;
mod citations;
mod code;
mod commands;
mod compiled_documents;
mod dependencies;
mod docs;
mod evaluator_path;
mod features;
mod file_layout;
mod invariants;
mod log_interface;
mod loss_verdict;
mod manifests;
mod markdown;
mod mutants;
mod portability;
mod publishing;
mod references;
mod simulated_driver;
mod topic_lookups;
mod tree;
mod unrun_tests;
mod vocabulary;

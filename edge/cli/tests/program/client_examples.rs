//! Runs the Rust client's examples against a real broker.

#![allow(dead_code, reason = "each example has a `main`")]

#[path = "../../../client/examples/admin.rs"]
mod admin;
#[path = "../../../client/examples/consume.rs"]
mod consume;
#[path = "../../../client/examples/dead_letters.rs"]
mod dead_letters;
#[path = "../../../client/examples/group.rs"]
mod group;
#[path = "../../../client/examples/produce.rs"]
mod produce;

use crate::process::{DEADLINE, Fixture};

#[tokio::test]
async fn every_example_runs() {
    let examples = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../client/examples")).unwrap();
    assert_eq!(examples.count(), 5, "run the new example here");
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let address = fixture.address();
    let run = Box::pin(async {
        admin::run(&address).await.unwrap();
        produce::run(&address).await.unwrap();
        assert_eq!(consume::run(&address).await.unwrap(), 6000);
        assert_eq!(group::run(&address).await.unwrap(), 6000);
        assert_eq!(group::run(&address).await.unwrap(), 0, "the first run committed");
        assert_eq!(
            [dead_letters::run(&address).await.unwrap(), dead_letters::run(&address).await.unwrap()],
            [1, 0]
        );
    });
    tokio::time::timeout(4 * DEADLINE, run).await.unwrap();
}

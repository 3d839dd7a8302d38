//! Finds users that still have a public development password.
//!
//! The stored hash is tested directly. That is no login, so it counts toward no lockout or rate limit.

use std::sync::{Arc, OnceLock};

use broker::Node;
use broker::api::session::StoredHash;
use types::collections::SortedMap;
use views::checkup::{Check, Finding, Status};

use crate::identity::{Auth, Overloaded, may_have_development_password};

/// Tests each stored hash once, in the hashing pool, with at most one test per user in flight.
pub(super) struct Passwords {
    auth: Arc<Auth>,
    tests: SortedMap<Arc<str>, Arc<HashTest>>,
}

struct HashTest {
    hash: Arc<str>,
    matches: OnceLock<Result<bool, Overloaded>>,
}

impl std::fmt::Debug for Passwords {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Passwords")
    }
}

impl Passwords {
    pub(super) fn new(auth: Arc<Auth>) -> Self {
        Self { auth, tests: SortedMap::new() }
    }

    pub(super) fn check(&mut self, node: &Node) -> Vec<Finding> {
        let mut public = Vec::new();
        let mut untested = Vec::new();
        let mut all = node.stored_hashes();
        all.retain(may_have_development_password);
        self.tests.retain(|user, _| all.binary_search_by(|stored| stored.user.cmp(user)).is_ok());
        for stored in &all {
            match self.matches(stored) {
                Some(true) => public.push(&*stored.user),
                Some(false) => {}
                None => untested.push(&*stored.user),
            }
        }
        let mut check = Check::new("passwords");
        if !public.is_empty() {
            let detail =
                format!("public development password, which production refuses: {}", public.join(", "));
            check.add(Status::Fail, detail, "run `malachi user passwd` or `malachi user delete` for each");
        }
        if !untested.is_empty() {
            let detail = format!("not tested yet: {}", untested.join(", "));
            check.add(Status::Unknown, detail, "retry when fewer clients are logging in");
        }
        check.or_pass("no development password was found")
    }

    /// Returns `None` until the test, which the first call starts, has finished.
    fn matches(&mut self, stored: &StoredHash) -> Option<bool> {
        if let Some(test) = self.tests.get(&stored.user)
            && let Ok(matches) = test.matches.get()?
            && test.hash == stored.hash
        {
            return Some(*matches);
        }
        let auth = self.auth.clone();
        let stored = stored.clone();
        let test = Arc::new(HashTest { hash: stored.hash.clone(), matches: OnceLock::new() });
        self.tests.insert(stored.user.clone(), test.clone());
        tokio::spawn(async move {
            let matches = auth.has_development_password(stored).await;
            test.matches.get_or_init(|| matches);
        });
        None
    }
}

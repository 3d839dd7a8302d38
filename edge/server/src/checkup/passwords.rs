//! Finds standard users that still have their public development password.
//!
//! The stored hash is tested directly. That is no login, so it counts toward no lockout or rate limit.

use std::sync::{Arc, OnceLock};

use broker::Node;
use types::collections::SortedMap;
use views::checkup::{Check, Finding, Status};

use crate::identity::{Auth, Overloaded, STANDARD_USERS};

/// Tests each stored hash once, in the hashing pool, with at most one test per user in flight.
pub(super) struct Passwords {
    auth: Arc<Auth>,
    tests: SortedMap<&'static str, Arc<HashTest>>,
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
        for (user, _, password, _) in STANDARD_USERS {
            let Some((hash, _)) = node.stored_user(user) else { continue };
            match self.matches(user, hash, password) {
                Some(true) => public.push(user),
                Some(false) => {}
                None => untested.push(user),
            }
        }
        let mut check = Check::new("passwords");
        if !public.is_empty() {
            let detail = format!("public development password in use: {}", public.join(", "));
            check.add(Status::Fail, detail, "run `malachi user passwd` or `malachi user delete` for each");
        }
        if !untested.is_empty() {
            let detail = format!("not tested yet: {}", untested.join(", "));
            check.add(Status::Unknown, detail, "retry when fewer clients are logging in");
        }
        check.or_pass("no standard user has its development password")
    }

    /// Returns `None` until the test, which the first call starts, has finished.
    fn matches(&mut self, user: &'static str, hash: Arc<str>, password: &'static str) -> Option<bool> {
        if let Some(test) = self.tests.get(user)
            && let Ok(matches) = test.matches.get()?
            && test.hash == hash
        {
            return Some(*matches);
        }
        let auth = self.auth.clone();
        let test = Arc::new(HashTest { hash, matches: OnceLock::new() });
        self.tests.insert(user, test.clone());
        tokio::spawn(async move {
            let matches = auth.pool.verify(test.hash.clone(), password.into()).await;
            test.matches.get_or_init(|| matches);
        });
        None
    }
}

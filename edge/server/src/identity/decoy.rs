//! The salt and iterations with which SCRAM challenges a name that has no verifier.
//!
//! They must pass for real ones. So they are the same on every node and after a restart, and have one of the forms
//! that the stored verifiers have, which depend on the tool that made them.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use broker::Node;
use connection::kafka::scram::{ITERATIONS, Mechanism, Verifier};
use ring::hmac;
use tokio::time::Instant;
use types::collections::SortedSet;

use super::scram::SALT_BYTES;
use crate::driver::WeakCoreHandle;

/// Collecting the forms visits every user.
const LIFETIME: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Decoys(Mutex<Option<(Instant, Arc<Forms>)>>);

impl std::fmt::Debug for Decoys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Decoys")
    }
}

impl Decoys {
    /// `None` if the core does not answer.
    pub(super) async fn forms(&self, core: WeakCoreHandle) -> Option<Arc<Forms>> {
        let cached = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some((_, forms)) = cached.filter(|(at, _)| at.elapsed() < LIFETIME) {
            return Some(forms);
        }
        let (node, hashes) =
            core.inspect(|node: &Node| (node.lowest_node_id(), node.stored_hashes())).await?;
        let mut all = SortedSet::new();
        for stored in &hashes {
            let texts = Mechanism::ALL.into_iter().filter_map(|mechanism| mechanism.verifier(&stored.hash));
            all.extend(texts.filter_map(Verifier::parse).map(|verifier| Form::of(&verifier)));
        }
        // A key that came from a verifier would allow guessing its password offline, and the cluster's id is public.
        let forms = Arc::new(Forms { key: hmac::Key::new(hmac::HMAC_SHA256, &node.0.to_be_bytes()), all });
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((Instant::now(), forms.clone()));
        Some(forms)
    }
}

pub(super) struct Forms {
    key: hmac::Key,
    all: SortedSet<Form>,
}

impl Forms {
    /// The iterations and the salt.
    pub(super) fn make_up(&self, mechanism: Mechanism, user: &str) -> (u32, Vec<u8>) {
        let sign = |purpose: &str| {
            let tag = hmac::sign(&self.key, format!("{} {purpose}\0{user}", mechanism.name()).as_bytes());
            tag.as_ref().to_vec()
        };
        // A new form then takes only its share of the names.
        let rank = |form: &&Form| sign(&format!("{} {:?}", form.iterations, form.salt_bytes));
        let chosen = self.all.iter().filter(|form| form.mechanism == mechanism).max_by_key(rank);
        let (iterations, salt_bytes) =
            chosen.map_or((*ITERATIONS.start(), Some(SALT_BYTES)), |form| (form.iterations, form.salt_bytes));
        let random =
            |len: usize| Vec::from_iter((0..len).flat_map(|block| sign(&block.to_string())).take(len));
        (iterations, salt_bytes.map_or_else(|| java_salt(random(17)), random))
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Form {
    mechanism: Mechanism,
    iterations: u32,
    /// `None` for a salt of Java's admin client.
    salt_bytes: Option<usize>,
}

impl Form {
    fn of(verifier: &Verifier) -> Self {
        let salt = &verifier.salt;
        let is_java = (20..=26).contains(&salt.len())
            && salt.iter().all(|byte| byte.is_ascii_digit() || byte.is_ascii_lowercase());
        Self {
            mechanism: verifier.mechanism,
            iterations: verifier.iterations,
            salt_bytes: (!is_java).then_some(salt.len()),
        }
    }
}

/// Writes the last 130 bits of 17 bytes in base 36.
fn java_salt(mut number: Vec<u8>) -> Vec<u8> {
    const DIGITS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";
    number[0] &= 3;
    let mut salt = Vec::new();
    while salt.is_empty() || number.iter().any(|byte| *byte != 0) {
        let mut rest = 0;
        for byte in &mut number {
            let dividend = rest * 256 + usize::from(*byte);
            *byte = u8::try_from(dividend / 36).expect("the rest is below the divisor");
            rest = dividend % 36;
        }
        salt.insert(0, DIGITS[rest]);
    }
    salt
}

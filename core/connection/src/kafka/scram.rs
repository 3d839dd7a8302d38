//! The server's side of SCRAM (RFC 5802), without channel binding. As in Kafka, passwords are not normalized.
//!
//! ```text
//! ClientFirst::parse ──(look up the verifier)──▶ challenge ──▶ Challenged::finish
//! ```

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use hmac::{Hmac, KeyInit, Mac};
pub use interface::api::kafka::scram::Mechanism;
use sha2::{Digest, Sha256, Sha512};
use subtle::ConstantTimeEq;

/// The iteration counts that Kafka accepts.
pub const ITERATIONS: std::ops::RangeInclusive<u32> = 4096..=16_384;
const SALT_BYTES_MAX: usize = 128;

/// What is stored in place of a password. It does not suffice to log in.
pub struct Verifier {
    pub mechanism: Mechanism,
    pub iterations: u32,
    pub salt: Vec<u8>,
    stored_key: Vec<u8>,
    server_key: Vec<u8>,
}

impl Verifier {
    /// `salted_password` is the output of PBKDF2. Returns `None` if a value is empty or out of bounds.
    #[must_use]
    pub fn new(mechanism: Mechanism, iterations: u32, salt: &[u8], salted_password: &[u8]) -> Option<Self> {
        let stored_key = stored_key(mechanism, salted_password);
        let server_key = hmac(mechanism, salted_password, b"Server Key");
        let verifier = Self { mechanism, iterations, salt: salt.to_vec(), stored_key, server_key };
        (verifier.is_valid() && !salted_password.is_empty()).then_some(verifier)
    }

    /// The stored form, which is that of RFC 5803.
    #[must_use]
    pub fn to_text(&self) -> String {
        let [salt, stored, server] =
            [&self.salt, &self.stored_key, &self.server_key].map(|it| BASE64.encode(it));
        format!("{}${}:{salt}${stored}:{server}", self.mechanism.name(), self.iterations)
    }

    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let [name, iterations, salt, stored, server] = *text.split(['$', ':']).collect::<Vec<_>>() else {
            return None;
        };
        let verifier = Self {
            mechanism: Mechanism::ALL.into_iter().find(|it| it.name() == name)?,
            iterations: iterations.parse().ok()?,
            salt: BASE64.decode(salt).ok()?,
            stored_key: BASE64.decode(stored).ok()?,
            server_key: BASE64.decode(server).ok()?,
        };
        verifier.is_valid().then_some(verifier)
    }

    /// Whether it was made from this output of PBKDF2.
    #[must_use]
    pub fn matches(&self, salted_password: &[u8]) -> bool {
        stored_key(self.mechanism, salted_password).ct_eq(&self.stored_key).into()
    }

    fn is_valid(&self) -> bool {
        ITERATIONS.contains(&self.iterations)
            && (1..=SALT_BYTES_MAX).contains(&self.salt.len())
            && [self.stored_key.len(), self.server_key.len()] == [hash(self.mechanism, b"").len(); 2]
    }
}

/// The client's first message.
pub struct ClientFirst {
    pub username: String,
    /// The GS2 header, which the final message repeats.
    header: String,
    /// The rest of the message.
    bare: String,
    nonce: String,
}

/// An exchange that waits for the client's proof.
pub struct Challenged {
    /// The server's first message.
    pub challenge: String,
    first: ClientFirst,
    nonce: String,
    verifier: Verifier,
}

impl ClientFirst {
    /// Returns `None` if the message is malformed, needs channel binding, or wants to act as another user.
    #[must_use]
    pub fn parse(message: &[u8]) -> Option<Self> {
        let message = str::from_utf8(message).ok()?;
        let (acts_as, bare) = message.strip_prefix(['n', 'y'])?.strip_prefix(',')?.split_once(',')?;
        let mut attributes = bare.split(',');
        let name = attributes.next()?.strip_prefix("n=")?;
        let nonce = attributes.next()?.strip_prefix("r=")?;
        (!nonce.is_empty() && (acts_as.is_empty() || acts_as.strip_prefix("a=") == Some(name))).then(|| {
            Self {
                username: name.replace("=2C", ",").replace("=3D", "="),
                header: message[..message.len() - bare.len()].to_owned(),
                bare: bare.to_owned(),
                nonce: nonce.to_owned(),
            }
        })
    }

    /// `server_nonce` must be unpredictable and printable, without a comma.
    #[must_use]
    pub fn challenge(self, verifier: Verifier, server_nonce: &str) -> Challenged {
        let nonce = format!("{}{server_nonce}", self.nonce);
        let challenge = format!("r={nonce},s={},i={}", BASE64.encode(&verifier.salt), verifier.iterations);
        Challenged { challenge, first: self, nonce, verifier }
    }
}

impl Challenged {
    /// Returns the server's final message if the client's proves that it knows the password.
    #[must_use]
    pub fn finish(&self, message: &[u8]) -> Option<String> {
        self.check(&self.verifier, message)
    }

    /// Whether the client knows the password of another verifier. That needs the same salt and iterations.
    #[must_use]
    pub fn proves(&self, other: &Verifier, message: &[u8]) -> bool {
        self.check(other, message).is_some()
    }

    fn check(&self, verifier: &Verifier, message: &[u8]) -> Option<String> {
        let Verifier { mechanism, ref stored_key, ref server_key, .. } = *verifier;
        let (signed, proof) = str::from_utf8(message).ok()?.rsplit_once(",p=")?;
        let mut attributes = signed.split(',');
        let header = attributes.next()?.strip_prefix("c=")?;
        let nonce = attributes.next()?.strip_prefix("r=")?;
        // Before 2.6.1, librdkafka puts its own nonce in front once more.
        let repeated = nonce.strip_suffix(&self.nonce)?;
        if header != BASE64.encode(&self.first.header)
            || !(repeated.is_empty() || repeated == self.first.nonce)
        {
            return None;
        }
        let transcript = format!("{},{},{signed}", self.first.bare, self.challenge);
        let signature = hmac(mechanism, stored_key, transcript.as_bytes());
        let proof = BASE64.decode(proof).ok().filter(|proof| proof.len() == signature.len())?;
        let client_key: Vec<u8> = proof.iter().zip(signature).map(|(a, b)| a ^ b).collect();
        bool::from(hash(mechanism, &client_key).ct_eq(stored_key))
            .then(|| format!("v={}", BASE64.encode(hmac(mechanism, server_key, transcript.as_bytes()))))
    }
}

fn stored_key(mechanism: Mechanism, salted_password: &[u8]) -> Vec<u8> {
    hash(mechanism, &hmac(mechanism, salted_password, b"Client Key"))
}

fn hash(mechanism: Mechanism, data: &[u8]) -> Vec<u8> {
    match mechanism {
        Mechanism::Sha256 => Sha256::digest(data).to_vec(),
        Mechanism::Sha512 => Sha512::digest(data).to_vec(),
    }
}

fn hmac(mechanism: Mechanism, key: &[u8], data: &[u8]) -> Vec<u8> {
    fn sign<M: Mac + KeyInit>(key: &[u8], data: &[u8]) -> Vec<u8> {
        let mac = M::new_from_slice(key).expect("HMAC accepts keys of any length");
        mac.chain_update(data).finalize().into_bytes().to_vec()
    }
    match mechanism {
        Mechanism::Sha256 => sign::<Hmac<Sha256>>(key, data),
        Mechanism::Sha512 => sign::<Hmac<Sha512>>(key, data),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of RFC 7677, section 3.
    const CLIENT_NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
    const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";
    const SALTED_PASSWORD: &str = "xKSVEDI6tPlSysH6mUQZOeeOp01r6B3fcJbodRPcYV0=";

    fn challenged() -> Challenged {
        let [salt, salted] = [SALT, SALTED_PASSWORD].map(|it| BASE64.decode(it).unwrap());
        let stored = Verifier::new(Mechanism::Sha256, 4096, &salt, &salted).unwrap().to_text();
        let first = ClientFirst::parse(format!("n,,n=user,r={CLIENT_NONCE}").as_bytes()).unwrap();
        first.challenge(Verifier::parse(&stored).unwrap(), SERVER_NONCE)
    }

    #[test]
    fn only_the_right_proof_is_accepted() {
        assert_eq!(challenged().challenge, format!("r={CLIENT_NONCE}{SERVER_NONCE},s={SALT},i=4096"));
        let finish = |proof: &str| {
            challenged().finish(format!("c=biws,r={CLIENT_NONCE}{SERVER_NONCE},p={proof}").as_bytes())
        };
        let proof = "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
        assert_eq!(finish(proof).unwrap(), "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        for wrong in ["", &proof[..40], &proof.replace('d', "e"), &proof.replace('=', "A")] {
            assert_eq!(finish(wrong), None);
        }
    }

    #[test]
    fn final_message_must_repeat_the_header_and_the_nonce() {
        for (header, nonce, is_accepted) in [
            ("biws", [CLIENT_NONCE, CLIENT_NONCE, SERVER_NONCE], true),
            ("biws", ["x", CLIENT_NONCE, SERVER_NONCE], false),
            ("biws", ["", CLIENT_NONCE, "x"], false),
            ("eSws", ["", CLIENT_NONCE, SERVER_NONCE], false),
        ] {
            let exchange = challenged();
            let signed = format!("c={header},r={}", nonce.concat());
            let transcript = format!("{},{},{signed}", exchange.first.bare, exchange.challenge);
            let key = hmac(Mechanism::Sha256, &BASE64.decode(SALTED_PASSWORD).unwrap(), b"Client Key");
            let signature = hmac(Mechanism::Sha256, &exchange.verifier.stored_key, transcript.as_bytes());
            let proof = BASE64.encode(key.iter().zip(signature).map(|(a, b)| a ^ b).collect::<Vec<_>>());
            assert_eq!(exchange.finish(format!("{signed},p={proof}").as_bytes()).is_some(), is_accepted);
        }
    }

    #[test]
    fn first_message_names_one_user() {
        let user = |message: &str| ClientFirst::parse(message.as_bytes()).map(|first| first.username);
        assert_eq!(user("n,a=a=2Cb=3D2C,n=a=2Cb=3D2C,r=1,x=y").unwrap(), "a,b=2C");
        for refused in
            ["", "n,,n=a", "n,,n=a,r=", "n,a=admin,n=a,r=1", "p=tls-unique,,n=a,r=1", "n,,m=1,n=a,r=1"]
        {
            assert_eq!(user(refused), None, "{refused}");
        }
    }
}

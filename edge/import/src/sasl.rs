//! Logs in to a source broker.

use std::num::NonZeroU32;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kafka::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use ring::{digest, hmac, pbkdf2, rand};

use crate::connection::Connection;
use crate::{Error, Result};

/// Fewer would let a false broker guess the password cheaply, and more would let it stall the importer.
const ITERATIONS: std::ops::RangeInclusive<u32> = 4096..=1_000_000;

pub(crate) enum Sasl {
    Password {
        mechanism: String,
        user: String,
        password: String,
    },
    /// Every login reads it again, so that another process can renew the token.
    TokenFile(PathBuf),
}

impl Sasl {
    pub(crate) async fn log_in(&self, connection: &mut Connection) -> Result<()> {
        let name =
            if let Self::Password { mechanism, .. } = self { mechanism.as_str() } else { "OAUTHBEARER" };
        let offer =
            connection.call(|_| SaslHandshakeRequest::default().with_mechanism(kafka::string(name))).await?;
        if offer.error_code != 0 {
            return Err(failed(&format!("the listener does not offer {name}, but {:?}", offer.mechanisms)));
        }
        let message = match self {
            Self::Password { user, password, .. } if name == "PLAIN" => format!("\0{user}\0{password}"),
            Self::Password { user, password, .. } => return scram(connection, name, user, password).await,
            Self::TokenFile(path) => {
                let token = std::fs::File::open(path).and_then(types::text::read);
                let token = token.map_err(|error| failed(&format!("{}: {error}", path.display())))?;
                format!("n,,\x01auth=Bearer {}\x01\x01", token.trim())
            }
        };
        // OAUTHBEARER sends a refusal as a challenge.
        let challenge = exchange(connection, message).await?;
        if challenge.is_empty() { Ok(()) } else { Err(failed(&challenge)) }
    }
}

fn failed(cause: &str) -> Error {
    Error::Source(format!("cannot log in to Kafka: {cause}"))
}

async fn exchange(connection: &mut Connection, message: String) -> Result<String> {
    let response =
        connection.call(|_| SaslAuthenticateRequest::default().with_auth_bytes(message.into())).await?;
    if response.error_code != 0 {
        return Err(failed(response.error_message.as_deref().unwrap_or("the credentials were refused")));
    }
    connection.limit_session(response.session_lifetime_ms);
    Ok(String::from_utf8_lossy(&response.auth_bytes).into_owned())
}

/// RFC 5802. Like Kafka, it does not normalize the password.
async fn scram(connection: &mut Connection, mechanism: &str, user: &str, password: &str) -> Result<()> {
    let (mac, derivation) = match mechanism {
        "SCRAM-SHA-256" => (hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
        _ => (hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
    };
    let random =
        rand::generate::<[u8; 48]>(&rand::SystemRandom::new()).map_err(|_| failed("no randomness"))?;
    let own_nonce = BASE64.encode(random.expose());
    let first = format!("n={},r={own_nonce}", user.replace('=', "=3D").replace(',', "=2C"));
    let challenge = exchange(connection, format!("n,,{first}")).await?;
    let field = |name: &str| challenge.split(',').find_map(|it| it.strip_prefix(name));
    let (Some(nonce), Some(salt), Some(iterations)) = (
        field("r=").filter(|it| it.starts_with(&own_nonce)),
        field("s=").and_then(|it| BASE64.decode(it).ok()),
        field("i=").and_then(|it| it.parse::<NonZeroU32>().ok()).filter(|it| ITERATIONS.contains(&it.get())),
    ) else {
        return Err(failed("the SCRAM challenge is invalid"));
    };
    let mut salted = vec![0; mac.digest_algorithm().output_len()];
    pbkdf2::derive(derivation, iterations, &salt, password.as_bytes(), &mut salted);
    let sign = |key: &[u8], text: &str| hmac::sign(&hmac::Key::new(mac, key), text.as_bytes());
    let key = sign(&salted, "Client Key");
    let transcript = format!("{first},{challenge},c=biws,r={nonce}");
    let signature = sign(digest::digest(mac.digest_algorithm(), key.as_ref()).as_ref(), &transcript);
    let proof: Vec<u8> = key.as_ref().iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
    let last = exchange(connection, format!("c=biws,r={nonce},p={}", BASE64.encode(proof))).await?;
    let expected = format!("v={}", BASE64.encode(sign(sign(&salted, "Server Key").as_ref(), &transcript)));
    if last.split(',').next() == Some(&*expected) {
        Ok(())
    } else {
        Err(failed("the broker's SCRAM signature is wrong"))
    }
}

//! Login with the tokens of a real OpenID Connect provider.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use client::{Batch, Client, Credentials, Options, Record, TokenSource};
use wire::{Reason, Request};

use super::provider::Provider;
use super::{assert_cli_fails, kafka_port, log_in, path};
use crate::http::client::{Http, with_console};
use crate::process::consume::next_records;
use crate::process::raw::{self, text};
use crate::process::{Broker, DEADLINE, Fixture, wait_for, write};

const FETCH_FAILED: &str = "cannot fetch the OIDC provider's keys";

fn start(fixture: &Fixture) -> Broker {
    let mut broker = fixture.start();
    broker.allow_log(FETCH_FAILED);
    broker
}

fn try_token(fixture: &Fixture, jwt: &str) -> Result<(), Reason> {
    log_in(fixture, &Request::TokenAuth { jwt: text(jwt) }).map(drop)
}

fn bearer(http: &Http, token: &str) -> Http {
    http.with("Authorization", &format!("Bearer {token}"))
}

#[test]
#[ignore = "needs node"]
fn tokens_work_everywhere_and_a_new_key_is_fetched_on_demand() {
    let (mut provider, fixture) = Provider::start();
    let (fixture, kafka) = kafka_port::with_kafka(fixture.with("MALACHI_AUTH_RATE_LIMIT", "1"));
    let (fixture, api) = with_console(fixture);
    let broker = start(&fixture);
    broker.wait_for_output("loaded the OIDC provider's keys");
    let [admin, consumer, stranger] =
        ["admin", "consumer", "stranger"].map(|user| provider.ask(&format!("token {user} 600")));
    write(&fixture.dir.path().join("token"), &format!("{admin}\n"));
    fixture.run("user role consumer viewer --token-file token").unwrap();
    assert_cli_fails(&fixture, "user list --token-file missing", "cannot read missing");
    assert_cli_fails(&fixture, &format!("user list --token {consumer}"), "permission_denied");
    assert_cli_fails(&fixture, &format!("user list --token {stranger}"), "invalid_credentials");
    assert_eq!(bearer(&api, &consumer).get("/api/v1/me").ok()["username"], "consumer");
    assert_eq!(bearer(&api, &consumer).get("/api/v1/users").status, 403);
    let forged = [admin.rsplit_once('.').unwrap().0, consumer.rsplit_once('.').unwrap().1].join(".");
    assert_eq!(bearer(&api, &forged).get("/api/v1/me").error(), "401 errors.auth.invalid_credentials");
    assert!(!broker.wait_for_output("invalid_signature").contains(&stranger));
    let mut client = kafka_port::connect(kafka);
    for (token, is_valid) in [(&consumer, true), (&consumer, true), (&forged, false)] {
        let login = client.offer("OAUTHBEARER", format!("n,,\x01auth=Bearer {token}\x01\x01"));
        assert_eq!(login.is_ok_and(|it| (1..=600_000).contains(&it.session_lifetime_ms)), is_valid);
        assert_eq!(client.address().is_some(), is_valid);
        std::fs::write(fixture.dir.path().join("kafka-token"), token).unwrap();
        let import = format!(
            "import kafka 127.0.0.1:{kafka} --topics none -Xsecurity.protocol=SASL_PLAINTEXT \
             -Xsasl.mechanism=OAUTHBEARER -Xsasl.oauthbearer.token.endpoint.url=file:kafka-token"
        );
        assert_cli_fails(&fixture, &import, if is_valid { "no selected topic" } else { "cannot log in" });
    }
    kafka_port::connect(kafka).offer("PLAIN", "\0app\0app123".to_owned()).unwrap();

    // The next periodic fetch is minutes away.
    provider.ask("keys ec");
    let rotated = provider.ask("token admin 600");
    wait_for("the new key", || try_token(&fixture, &rotated).is_ok());
    let mut fetches = || provider.ask("fetches").parse::<u64>().unwrap();
    let started_at = Instant::now();
    let before = fetches();
    for _ in 0..15 {
        assert_eq!(try_token(&fixture, &admin), Err(Reason::InvalidCredentials));
    }
    assert!(fetches() - before <= 4 + started_at.elapsed().as_secs() / 10);
}

#[test]
#[ignore = "needs node"]
fn cached_keys_outlast_an_outage_but_not_their_withdrawal() {
    let (mut provider, fixture) = Provider::start();
    let fixture = fixture.with("MALACHI_OIDC_REFRESH_INTERVAL_MS", "200");
    let token = provider.ask("token admin 600");
    let broker = start(&fixture);
    wait_for("the key", || try_token(&fixture, &token).is_ok());
    provider.ask("fail");
    broker.wait_for_output("cached_keys=1");
    assert_eq!(try_token(&fixture, &token), Ok(()));
    broker.kill();

    let _broker = start(&fixture);
    assert_eq!(try_token(&fixture, &token), Err(Reason::OidcMisconfigured));
    provider.ask("keys ec rsa");
    wait_for("the key", || try_token(&fixture, &token).is_ok());
    provider.ask("keys ec");
    wait_for("the withdrawal", || try_token(&fixture, &token) == Err(Reason::InvalidCredentials));
}

#[test]
#[ignore = "needs node"]
fn only_the_configured_source_and_algorithm_are_trusted() {
    let (mut provider, mut fixture) = Provider::start();
    let token = provider.ask("token admin 600");
    fixture.run("cert init --dir foreign n1=127.0.0.1").unwrap();
    write(&fixture.dir.path().join("rsa.pem"), &provider.ask("pem rsa"));
    let issuer = fixture.env.iter().find(|(name, _)| name == "MALACHI_OIDC_ISSUER").unwrap().1.clone();
    for (name, value, expected) in [
        ("CACERTFILE", path(&fixture, "foreign/ca.pem"), Err(Reason::OidcMisconfigured)),
        ("ISSUER", format!("{issuer}/"), Err(Reason::OidcMisconfigured)),
        ("ALGORITHM", "ES256".to_owned(), Err(Reason::InvalidCredentials)),
        ("JWKS_URL", format!("{issuer}/jwks"), Ok(())),
        ("PUBLIC_KEY_FILE", path(&fixture, "rsa.pem"), Ok(())),
    ] {
        fixture.env.push((format!("MALACHI_OIDC_{name}"), value));
        let _broker = start(&fixture);
        wait_for(name, || try_token(&fixture, &token) == expected);
        fixture.env.pop();
    }
}

#[test]
#[ignore = "needs node"]
fn everything_ends_with_the_token_and_the_client_logs_in_again() {
    let (mut provider, fixture) = Provider::start();
    let (fixture, api) = with_console(fixture.with("MALACHI_DASHBOARD_AUTH_ENABLED", "true"));
    let broker = start(&fixture);
    broker.wait_for_output("loaded the OIDC provider's keys");
    for topic in ["quiet", "busy"] {
        fixture.run(&format!("topic create {topic}")).unwrap();
    }
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let file = fixture.dir.path().join("token");
    let fresh = provider.ask("token admin 600");
    // Without idempotence, a request that is wrongly repeated shows as a duplicate.
    let credentials = Credentials::Token(TokenSource::file(&file));
    let options = Options { idempotent: false, ..Options::with_credentials(fixture.address(), credentials) };
    let record = [Record { key: None, value: "v".into(), timestamp: 0, headers: Vec::new() }];

    let mut open_everything = |seconds: u64| {
        let started_at = Instant::now();
        let jwt = provider.ask(&format!("token admin {seconds}"));
        write(&file, &jwt);
        let [(idle, session), (mut stream, _)] =
            [(); 2].map(|()| log_in(&fixture, &Request::TokenAuth { jwt: text(&jwt) }).unwrap());
        stream.request(2, &raw::subscribe("quiet", "raw", 10));
        bearer(&api, &session).get("/api/v1/me").ok();
        assert!(log_in(&fixture, &Request::ResumeSession { token: text(&session) }).is_err());
        let tail = bearer(&api, &jwt).events("/api/v1/topics/quiet/records/tail");
        let metrics = bearer(&Http::dashboard(&fixture), &jwt).events("/stream");
        let clients = runtime.block_on(async {
            let client = Client::connect_with(options.clone()).await.unwrap();
            let mut member = client.stream_consumer("quiet").group("live").open().await.unwrap();
            client.produce("quiet", &record).await.unwrap();
            next_records(&mut member).await.unwrap();
            let mut consumer = client.stream_consumer("busy").open().await.unwrap();
            consumer.next().await.unwrap().unwrap();
            (consumer, member, client)
        });
        write(&file, &fresh);
        assert!(started_at.elapsed() < Duration::from_secs(seconds - 1));
        ([jwt, session], [idle, stream], tail, metrics, clients)
    };
    // On a busy machine, the token can expire before everything is open.
    let opened = [4, 10, 25]
        .into_iter()
        .find_map(|seconds| catch_unwind(AssertUnwindSafe(|| open_everything(seconds))).ok());
    let (tokens, connections, tail, mut metrics, (mut consumer, mut member, client)) = opened.unwrap();

    let tail = std::thread::spawn(|| tail.last().unwrap());
    let work = async {
        let mut producer = client.producer("busy", 8);
        let mut sent = 0;
        let mut received = 0;
        while sent == 0 || !tail.is_finished() {
            for _ in 0..20 {
                producer.send(Batch::from_iter(&record)).await.unwrap();
            }
            sent += 20 + client.produce("busy", &record).await.unwrap();
        }
        producer.flush().await.unwrap();
        let last = [Record { value: "last".into(), ..record[0].clone() }];
        client.produce("quiet", &last).await.unwrap();
        while !next_records(&mut member).await.unwrap().iter().any(|record| record == last[0]) {}
        client.produce("busy", &last).await.unwrap();
        loop {
            let records = next_records(&mut consumer).await.unwrap();
            received += records.page().count;
            if records.iter().any(|record| record == last[0]) {
                break assert_eq!(received, sent + 1);
            }
        }
    };
    runtime.block_on(async { tokio::time::timeout(2 * DEADLINE, Box::pin(work)).await.unwrap() });

    let end = tail.join().unwrap();
    assert!(end.name == "end" && end.data.to_string().contains("session_expired"), "{end:?}");
    wait_for("the metrics stream to end", || metrics.next().is_none());
    for mut connection in connections {
        let error = std::iter::repeat_with(|| connection.reply()).find(|reply| !reply.ok).unwrap();
        assert_eq!(error.decode_error().unwrap(), wire::Response::Error(Reason::SessionExpired));
        connection.expect_closed();
    }
    for token in tokens {
        wait_for("the token to be refused", || bearer(&api, &token).get("/api/v1/me").status == 401);
    }
}

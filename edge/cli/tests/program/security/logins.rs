//! Login limits, session resumption, the log rate limit and the PROXY protocol.

use std::collections::VecDeque;
use std::io::Read;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Event};
use tokio::task::JoinSet;
use wire::response::LoginRefusal;
use wire::{ApiKey, Payload, Reason, Request, Response, features};

use crate::process::consume::next_records;
use crate::process::node::runtime;
use crate::process::raw::{RawClient, auth, create, frame, produce, text};
use crate::process::{DEADLINE, Fixture, ports, wait_for, wait_until};

const PASSWORD: &str = "plum-Orbit-47-ladder";

/// Production hashing and limits, with the users `admin` and `app`.
fn production() -> Fixture {
    development()
        .with("MALACHI_CONFIG_ENV", "prod")
        .with("MALACHI_REQUIRE_TLS", "false")
        .with("MALACHI_ADMIN_PASS", PASSWORD)
        .with("MALACHI_APP_PASS", PASSWORD)
        .with("MALACHI_AUTH_RATE_LIMIT", "10")
}

fn development() -> Fixture {
    let fixture = Fixture::new().with("MALACHI_DASHBOARD_AUTH_ENABLED", "false");
    let audit = fixture.dir.path().join("audit.log");
    fixture.with("MALACHI_AUDIT_LOG_FILE", audit.to_str().unwrap())
}

/// Allows `failures` failed logins per address, and no more for the duration of a test.
fn limited(failures: &str) -> Fixture {
    development().with("MALACHI_AUTH_RATE_LIMIT", failures).with("MALACHI_AUTH_RATE_WINDOW_MS", "36000000")
}

/// Connects from 127.0.0.`host` and sends `bytes`.
fn send_from(host: u8, port: u16, bytes: &[u8]) -> RawClient {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, host], 0).into()).unwrap();
    let stream = runtime.block_on(socket.connect(([127, 0, 0, 1], port).into())).unwrap().into_std().unwrap();
    stream.set_nonblocking(false).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    let mut raw = RawClient(stream);
    raw.send(bytes);
    raw
}

/// Reads the response to a login: the session token or the refusal.
fn outcome(raw: &mut RawClient) -> Result<Bytes, Reason> {
    match raw.reply().decode(ApiKey::Auth).unwrap() {
        Response::Ok(Payload::Token(token)) => Ok(token),
        Response::Error(reason) => Err(reason),
        other => panic!("{other:?}"),
    }
}

fn log_in(host: u8, port: u16, request: &Request) -> Result<Bytes, Reason> {
    outcome(&mut send_from(host, port, &frame(1, request)))
}

fn resume(token: &Bytes) -> Request {
    Request::ResumeSession { token: Some(token.clone()) }
}

fn http_login(user: &str, password: &str) -> Vec<u8> {
    let body = format!(r#"{{"username":"{user}","password":"{password}"}}"#);
    let head =
        "POST /login HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Type: application/json";
    format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).into_bytes()
}

/// Reads until the connection closes or is reset.
fn rest(mut raw: RawClient) -> String {
    let mut response = String::new();
    drop(raw.0.read_to_string(&mut response));
    response
}

fn metric(fixture: &Fixture, name: &str) -> usize {
    let text = fixture.http("/metrics").unwrap();
    text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap()
}

fn audit_file(fixture: &Fixture) -> String {
    std::fs::read_to_string(fixture.dir.path().join("audit.log")).unwrap_or_default()
}

#[test]
fn two_hundred_consumers_from_one_address_return_after_a_restart_for_one_hash() {
    let fixture = production();
    let runtime = runtime();
    let mut broker = fixture.start();
    broker.allow_log("configuration");
    let as_app = |request: &Request| {
        let mut raw =
            send_from(1, fixture.port, &[frame(1, &auth("app", PASSWORD)), frame(2, request)].concat());
        assert!(raw.reply().ok && raw.reply().ok);
    };
    as_app(&create("t"));
    let mut consumers = JoinSet::new();
    runtime.block_on(async {
        for _ in 0..200 {
            let client = Client::connect(&fixture.address(), "app", PASSWORD).await.unwrap();
            let mut consumer = client.stream_consumer("t").open().await.unwrap();
            assert!(matches!(consumer.next().await, Some(Ok(Event::CaughtUp))));
            consumers.spawn(async move { next_records(&mut consumer).await.unwrap() });
        }
    });
    broker.kill();
    let mut broker = fixture.start();
    broker.allow_log("configuration");
    as_app(&produce("t", &["after the restart"]));
    runtime.block_on(async { tokio::time::timeout(2 * DEADLINE, consumers.join_all()).await.unwrap() });
    assert_eq!(metric(&fixture, "malachi_password_hashes_total"), 1);
}

#[test]
fn new_users_get_in_during_a_flood_of_wrong_passwords() {
    let fixture = production();
    let mut broker = fixture.start();
    ["configuration", "account locked"].into_iter().for_each(|line| broker.allow_log(line));
    let sent = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        let users = scope.spawn(|| {
            wait_for("a backlog", || sent.load(Ordering::Relaxed) >= 120);
            log_in(2, fixture.port, &auth("app", PASSWORD)).unwrap();
            let response = rest(send_from(3, fixture.http_port, &http_login("admin", PASSWORD)));
            assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        });
        let mut open = VecDeque::new();
        for host in (100..150).cycle().take_while(|_| !users.is_finished()) {
            let number = sent.fetch_add(1, Ordering::Relaxed);
            let user = ["app", "admin", "nobody"][number % 3];
            let password = format!("guess-{number}");
            open.push_front(match host % 2 {
                0 => send_from(host, fixture.port, &frame(1, &auth(user, &password))),
                _ => send_from(host, fixture.http_port, &http_login(user, &password)),
            });
            open.truncate(100);
            std::thread::park_timeout(Duration::from_millis(20));
        }
    });
}

#[test]
fn parallel_guesses_stop_at_the_limit_and_only_new_clients_get_the_delay() {
    let fixture = limited("3");
    let _broker = fixture.start();
    let guess = |number| send_from(1, fixture.port, &frame(1, &auth(&format!("user{number}"), "wrong")));
    let outcomes = Vec::from_iter(Vec::from_iter((0..40).map(guess)).iter_mut().map(outcome));
    let checked = outcomes.iter().filter(|outcome| **outcome == Err(Reason::InvalidCredentials)).count();
    assert_eq!(checked, 3, "{outcomes:?}");
    for features in [0, features::LOGIN_RETRY] {
        let frames = [
            frame(1, &auth("app", "app123")),
            frame(2, &Request::Hello { client: None, features, software: String::new() }),
        ];
        let refusal = LoginRefusal::decode(&send_from(1, fixture.port, &frames.concat()).reply()).unwrap();
        assert_eq!(refusal.reason, Reason::RateLimitExceeded);
        assert_eq!(refusal.retry_after.map(|delay| delay.as_secs() / 3600), (features != 0).then_some(3));
    }
}

#[test]
fn the_cli_waits_out_the_limit() {
    let fixture = limited("1").with("MALACHI_AUTH_RATE_WINDOW_MS", "2000");
    let _broker = fixture.start();
    let mut names = (0..).map(|number| format!("stranger{number}"));
    // On a slow machine, the limit can end before the command has started.
    wait_for("a command that had to wait", || {
        log_in(1, fixture.port, &auth(&names.next().unwrap(), "wrong")).unwrap_err();
        let port = fixture.port.to_string();
        let mut list = fixture.command(&["topic", "list", "--host", "127.0.0.1", "--port", &port]);
        let output = list.env("MALACHI_USER", "admin").env("MALACHI_PASS", "admin123").output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stderr).contains("rate_limit_exceeded")
    });
}

#[test]
fn the_client_reconnects_with_its_session_while_its_address_is_limited() {
    let fixture = limited("1").with("MALACHI_TCP_RECV_TIMEOUT", "1500");
    let runtime = runtime();
    let _broker = fixture.start();
    let client = runtime.block_on(Client::connect(&fixture.address(), "admin", "admin123")).unwrap();
    log_in(1, fixture.port, &auth("admin", "wrong")).unwrap_err();
    assert_eq!(log_in(1, fixture.port, &auth("admin", "admin123")), Err(Reason::RateLimitExceeded));
    wait_for("the idle timeout", || metric(&fixture, r#"malachi_connections{state="serving"}"#) == 0);
    wait_for("the client to reconnect", || runtime.block_on(client.topics("")).is_ok());
}

#[test]
fn a_session_ends_with_logout_password_change_deletion_and_expiry() {
    let fixture = limited("1");
    let _broker = fixture.start();
    let mut admin = RawClient::logged_in(&fixture, "admin");
    for (user, change) in [
        ("app", None),
        ("app", Some(Request::ChangePassword { username: text("app"), new_password: text(PASSWORD) })),
        ("consumer", Some(Request::DeleteUser { username: text("consumer") })),
    ] {
        let token = log_in(1, fixture.port, &auth(user, &format!("{user}123"))).unwrap();
        assert_eq!(log_in(2, fixture.port, &resume(&token)), Err(Reason::InvalidCredentials));
        let mut resumed = send_from(1, fixture.port, &frame(1, &resume(&token)));
        assert_eq!(outcome(&mut resumed), Ok(token.clone()));
        if let Some(change) = change {
            admin.request(2, &change);
            assert!(admin.reply().ok);
        } else {
            fixture.http_with("/logout", &format!("Authorization: Bearer {}\r\n", token.escape_ascii()));
        }
        resumed.expect_closed();
        assert_eq!(log_in(1, fixture.port, &resume(&token)), Err(Reason::InvalidCredentials));
    }
    assert_eq!(log_in(1, fixture.port, &auth("app", "app123")), Err(Reason::InvalidCredentials));

    let fixture = development().with("MALACHI_SESSION_TIMEOUT_SEC", "1");
    let _broker = fixture.start();
    let token = log_in(1, fixture.port, &auth("app", "app123")).unwrap();
    wait_for("the session to expire", || log_in(1, fixture.port, &resume(&token)).is_err());
}

#[test]
fn silent_connections_give_way_at_the_limit() {
    let fixture =
        development().with("MALACHI_MAX_TOTAL_CONN", "10").with("MALACHI_AUTH_TIMEOUT_MS", "600000");
    let _broker = fixture.start();
    let mut earlier = RawClient::logged_in(&fixture, "admin");
    let _silent = Vec::from_iter((100..130).map(|host| send_from(host, fixture.port, &[0])));
    wait_for("the limit", || metric(&fixture, "malachi_connection_limit_blocked_total") >= 21);
    log_in(2, fixture.port, &auth("app", "app123")).unwrap();
    earlier.request(2, &create("t"));
    assert!(earlier.reply().ok);
}

#[test]
fn five_hundred_refused_logins_are_counted_in_the_log_and_kept_in_the_audit_file() {
    let fixture = limited("1");
    let mut broker = fixture.start();
    for number in 0..500 {
        log_in(1, fixture.port, &auth(&format!("user{number}"), "wrong")).unwrap_err();
    }
    broker.terminate();
    broker.wait();
    let log = broker.output();
    for message in ["authentication failed", "auth_failure"] {
        let lines = Vec::from_iter(log.lines().filter(|line| line.contains(message)));
        let events =
            |line: &&str| line.split_once("suppressed=").map_or(1, |(_, count)| count.parse().unwrap());
        assert!(lines.len() < 100 && lines.iter().map(events).sum::<usize>() == 500, "{lines:#?}");
    }
    assert_eq!(audit_file(&fixture).matches("auth_failure").count(), 500);
}

/// Trusts a balancer at 127.0.0.9, and locks a user out after one failure.
fn behind_balancer() -> Fixture {
    development()
        .with("MALACHI_PROXY_PROTOCOL_RANGES", "127.0.0.8/31")
        .with("MALACHI_HTTP_PROXY_PROTOCOL_RANGES", "127.0.0.9")
        .with("MALACHI_MAX_AUTH_ATTEMPTS", "1")
}

/// Checks that hosts 2 and 3 are distinguished. `send` takes a host, a port of the broker and the bytes.
fn assert_real_addresses_count(fixture: &Fixture, send: impl Fn(u8, u16, &[u8]) -> RawClient) {
    let log_in = |host, request| outcome(&mut send(host, fixture.port, &frame(1, &request)));
    assert_eq!(log_in(2, auth("admin", "wrong")), Err(Reason::InvalidCredentials));
    assert_eq!(log_in(2, auth("admin", "admin123")), Err(Reason::AccountLocked));
    let token = log_in(3, auth("admin", "admin123")).unwrap();
    assert!(log_in(3, resume(&token)).is_ok() && log_in(4, resume(&token)).is_err());
    let over_http = |host| rest(send(host, fixture.http_port, &http_login("admin", "admin123")));
    assert!(over_http(2).contains("account_locked") && over_http(3).starts_with("HTTP/1.1 200"));
    wait_for("the audit file", || audit_file(fixture).contains("dashboard_login_success"));
    assert!(audit_file(fixture).contains("127.0.0.3") && !audit_file(fixture).contains("127.0.0.9"));
}

#[test]
fn only_trusted_balancers_name_the_client() {
    let fixture = behind_balancer();
    let mut broker = fixture.start();
    ["no valid PROXY header", "account locked"].into_iter().for_each(|line| broker.allow_log(line));
    let proxied = |host: u8, bytes: &[u8]| {
        [format!("PROXY TCP4 127.0.0.{host} 127.0.0.1 1 2\r\n").as_bytes(), bytes].concat()
    };
    assert_real_addresses_count(&fixture, |host, port, bytes| send_from(9, port, &proxied(host, bytes)));
    let login = frame(1, &auth("admin", "admin123"));
    assert_eq!(outcome(&mut send_from(2, fixture.port, &proxied(3, &login))), Err(Reason::FrameTooLarge));
    assert_eq!(rest(send_from(9, fixture.port, &login)), "");
    broker.wait_for_output("no valid PROXY header");
}

#[test]
#[ignore = "needs haproxy"]
fn haproxy_names_the_client() {
    let fixture = behind_balancer();
    let mut broker = fixture.start();
    broker.allow_log("account locked");
    let [port, http_port] = ports::allocate();
    let config = fixture.dir.path().join("haproxy.cfg");
    let listen = |from, to, option| {
        format!(
            "listen p{from}\n bind 127.0.0.1:{from}\n server n 127.0.0.1:{to} source 127.0.0.9 {option}\n"
        )
    };
    let listeners =
        listen(port, fixture.port, "send-proxy-v2") + &listen(http_port, fixture.http_port, "send-proxy");
    crate::process::write(&config, &format!("global\n maxconn 50\n{listeners}"));
    let mut haproxy = Command::new("haproxy").arg("-f").arg(config).stderr(Stdio::null()).spawn().unwrap();
    let checked = std::panic::catch_unwind(|| {
        assert!(wait_until(|| [port, http_port].iter().all(|port| std::net::TcpStream::connect((
            "127.0.0.1",
            *port
        ))
        .is_ok())));
        assert_real_addresses_count(&fixture, |host, to, bytes| {
            send_from(host, if to == fixture.port { port } else { http_port }, bytes)
        });
    });
    haproxy.kill().unwrap();
    haproxy.wait().unwrap();
    checked.unwrap();
}

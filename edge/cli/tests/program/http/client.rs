//! A minimal blocking HTTP client. Unlike a library, it sends malformed paths and headers unchanged.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Instant;

use serde_json::{Value, json};

use crate::process::{DEADLINE, Fixture, ports, wait_for};

/// Enables the console on a free port, and returns an anonymous client for it.
pub(crate) fn enable_console(fixture: &mut Fixture) -> Http {
    let [port] = ports::allocate();
    // The tests must not depend on whether the real console was built.
    let bundle = fixture.dir.path().join("console");
    std::fs::create_dir(&bundle).unwrap();
    std::fs::write(bundle.join("index.html"), "shell").unwrap();
    let settings =
        [("ENABLED", "true".to_owned()), ("PORT", port.to_string()), ("DIR", bundle.display().to_string())];
    fixture.env.extend(settings.map(|(name, value)| (format!("MALACHI_CONSOLE_{name}"), value)));
    Http { port, prefix: "/api/v1", headers: String::new() }
}

pub(crate) fn with_console(mut fixture: Fixture) -> (Fixture, Http) {
    let api = enable_console(&mut fixture);
    (fixture, api)
}

/// One port of a broker, and the headers to send with every request.
#[derive(Clone)]
pub(crate) struct Http {
    pub(crate) port: u16,
    /// The prefix of this port's login and user routes.
    prefix: &'static str,
    headers: String,
}

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    head: Vec<String>,
    pub(crate) body: String,
}

/// A server-sent event. Absent fields are empty.
#[derive(Debug, Default)]
pub(crate) struct Event {
    pub(crate) name: String,
    pub(crate) id: String,
    pub(crate) data: Value,
}

impl Http {
    pub(crate) fn dashboard(fixture: &Fixture) -> Self {
        Self { port: fixture.http_port, prefix: "", headers: String::new() }
    }

    pub(crate) fn with(&self, name: &str, value: &str) -> Self {
        Self { headers: format!("{}{name}: {value}\r\n", self.headers), ..*self }
    }

    pub(crate) fn try_login(&self, username: &str, password: &str) -> Response {
        self.post(&format!("{}/login", self.prefix), json!({ "username": username, "password": password }))
    }

    /// Returns a client whose only header is the user's bearer token.
    #[track_caller]
    pub(crate) fn login(&self, username: &str, password: &str) -> Self {
        let body = self.try_login(username, password).ok();
        Self { headers: format!("Authorization: Bearer {}\r\n", body["token"].as_str().unwrap()), ..*self }
    }

    /// Creates a user and logs in as that user.
    #[track_caller]
    pub(crate) fn new_user(&self, name: &str, permissions: &[&str], role: Option<&str>) -> Self {
        let password = "test-password";
        let user =
            json!({ "username": name, "password": password, "permissions": permissions, "role": role });
        self.post(&format!("{}/users", self.prefix), user).ok();
        self.login(name, password)
    }

    pub(crate) fn get(&self, path: &str) -> Response {
        self.send("GET", path, "")
    }

    pub(crate) fn delete(&self, path: &str) -> Response {
        self.send("DELETE", path, "")
    }

    pub(crate) fn post(&self, path: &str, body: Value) -> Response {
        self.send("POST", path, &body.to_string())
    }

    pub(crate) fn put(&self, path: &str, body: Value) -> Response {
        self.send("PUT", path, &body.to_string())
    }

    pub(crate) fn send(&self, method: &str, path: &str, body: &str) -> Response {
        self.send_over(self.connect(), method, path, body)
    }

    pub(crate) fn send_over(
        &self,
        stream: impl Read + Write,
        method: &str,
        path: &str,
        body: &str,
    ) -> Response {
        let (mut response, reader) = self.begin(stream, method, path, body);
        // Reading to the end could see a reset, if the server closed without reading the whole request.
        let length = response.header("content-length").parse().unwrap_or(u64::MAX);
        reader.take(length).read_to_string(&mut response.body).unwrap();
        response
    }

    /// Posts with HTTP/1.1, and sends `body` only after `100 Continue`. The caller sets the header for its
    /// framing. Returns the last status line.
    pub(crate) fn post_after_continue(&self, path: &str, body: &str) -> String {
        let stream = self.connect();
        let headers = format!("Host: localhost:{}\r\n{}Expect: 100-continue", self.port, self.headers);
        write!(&stream, "POST {path} HTTP/1.1\r\n{headers}\r\n\r\n").unwrap();
        let mut lines = BufReader::new(&stream).lines().map(Result::unwrap);
        let status = lines.next().unwrap();
        if status != "HTTP/1.1 100 Continue" {
            return status;
        }
        (&stream).write_all(body.as_bytes()).unwrap();
        lines.nth(1).unwrap()
    }

    /// Opens an event stream. The iterator ends when the server closes it, and skips events without data.
    #[track_caller]
    pub(crate) fn events(&self, path: &str) -> impl Iterator<Item = Event> + use<> {
        let (response, reader) = self.begin(self.connect(), "GET", path, "");
        assert_eq!(response.header("content-type"), "text/event-stream", "{response:?}");
        let mut lines = reader.lines();
        std::iter::from_fn(move || {
            let mut event = Event::default();
            let started_at = Instant::now();
            loop {
                assert!(started_at.elapsed() < DEADLINE, "timed out waiting for an event");
                match lines.next()?.unwrap().split_once(": ") {
                    Some(("event", name)) => event.name = name.to_owned(),
                    Some(("id", id)) => event.id = id.to_owned(),
                    Some(("data", data)) => event.data = serde_json::from_str(data).unwrap(),
                    None if !event.data.is_null() => return Some(event),
                    _ => {}
                }
            }
        })
    }

    /// Waits for the port, because readiness does not depend on the console.
    pub(crate) fn connect(&self) -> TcpStream {
        let mut stream = None;
        wait_for("the HTTP port to open", || {
            stream = TcpStream::connect(("127.0.0.1", self.port)).ok();
            stream.is_some()
        });
        stream.inspect(|stream| stream.set_read_timeout(Some(DEADLINE)).unwrap()).unwrap()
    }

    /// Sends the request and reads the response headers. With HTTP/1.0, the body is never chunked.
    fn begin<S: Read + Write>(
        &self,
        mut stream: S,
        method: &str,
        path: &str,
        body: &str,
    ) -> (Response, BufReader<S>) {
        let headers =
            format!("Host: localhost:{}\r\n{}Content-Length: {}", self.port, self.headers, body.len());
        // The server may respond and close before it has read everything.
        drop(stream.write_all(format!("{method} {path} HTTP/1.0\r\n{headers}\r\n\r\n{body}").as_bytes()));
        let mut reader = BufReader::new(stream);
        let head: Vec<_> =
            (&mut reader).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
        let status = head[0].split(' ').nth(1).unwrap().parse().unwrap();
        (Response { status, head, body: String::new() }, reader)
    }
}

impl Response {
    /// The value of the header with this lower-case name, or an empty string.
    pub(crate) fn header(&self, name: &str) -> &str {
        self.head.iter().find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).unwrap_or_default()
    }

    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        assert_eq!(self.header("content-type"), "application/json", "{self:?}");
        serde_json::from_str(&self.body).unwrap()
    }

    /// The body of a response that must be a success.
    #[track_caller]
    pub(crate) fn ok(&self) -> Value {
        assert!((200..300).contains(&self.status), "{self:?}");
        self.json()
    }

    /// The status and reason of a response that must be an error, as in `404 errors.topic.no_such_topic`.
    #[track_caller]
    pub(crate) fn error(&self) -> String {
        let body = self.json();
        assert_eq!(body["s"], "err", "{self:?}");
        format!("{} {}", self.status, body["reason"].as_str().unwrap())
    }
}

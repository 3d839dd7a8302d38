//! A registry that gives canned responses. The CLI's tests use it too.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};

use serde_json::Value;

pub(crate) struct FakeRegistry {
    pub(crate) url: String,
    requests: Arc<Mutex<Vec<String>>>,
}

impl FakeRegistry {
    /// `respond` gets the path with its query, and returns the status and body.
    pub(crate) fn start(respond: impl Fn(&str) -> (u16, Value) + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = requests.clone();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head = lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("\n");
                let Some(path) = head.split(' ').nth(1) else { continue };
                let (status, body) = respond(path);
                log.lock().unwrap().push(head);
                let response = format!("HTTP/1.0 {status} Canned\r\nLocation: /elsewhere\r\n\r\n{body}");
                drop(stream.write_all(response.as_bytes()));
            }
        });
        Self { url, requests }
    }

    /// The request line and headers of each request so far.
    pub(crate) fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }
}

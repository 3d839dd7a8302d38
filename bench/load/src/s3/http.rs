//! Just enough HTTP for a proxy or a fake store. It forwards signed headers unchanged, and can drop a connection.

use std::io::{self, BufRead, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

/// A request or a response.
#[derive(Clone, Debug, Default)]
pub struct Message {
    /// The first line and the headers except `Content-Length`, each with its line break.
    pub head: String,
    pub body: Vec<u8>,
}

impl Message {
    /// A response with the headers that every S3 client needs.
    pub fn response(status: u16, body: &str) -> Self {
        Self { head: format!("HTTP/1.1 {status} \r\nETag: \"0\"\r\n"), body: body.into() }
    }

    /// An S3 error response.
    pub fn error(status: u16, code: &str, message: &str) -> Self {
        Self::response(status, &format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>"))
    }

    /// Without a `Content-Length`, a request has no body, and a response ends with its connection.
    fn read(stream: &mut impl BufRead) -> io::Result<Self> {
        let mut message = Self::default();
        let mut length = None;
        loop {
            let mut line = String::new();
            if stream.read_line(&mut line)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            match line.to_ascii_lowercase().strip_prefix("content-length:") {
                Some(value) => length = value.trim().parse::<usize>().ok(),
                None if line == "\r\n" => break,
                None => message.head.push_str(&line),
            }
        }
        let unstated = if message.head.starts_with("HTTP/") { usize::MAX } else { 0 };
        message.body.reserve(length.unwrap_or(0));
        if stream.take(length.unwrap_or(unstated) as u64).read_to_end(&mut message.body)?
            < length.unwrap_or(0)
        {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(message)
    }

    fn write(&self, mut stream: &TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        stream.write_all(format!("{}Content-Length: {}\r\n\r\n", self.head, self.body.len()).as_bytes())?;
        stream.write_all(&self.body)
    }

    /// Sends this request to a port on loopback. It uses HTTP/1.0, which has no chunked responses.
    pub fn forward(mut self, port: u16) -> io::Result<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port))?;
        self.head = self.head.replacen("HTTP/1.1", "HTTP/1.0", 1);
        // A server may answer before it has read the body.
        drop(self.write(&stream));
        let response = Self::read(&mut BufReader::new(stream))?;
        Ok(Self { head: response.head.replacen("HTTP/1.0", "HTTP/1.1", 1), ..response })
    }
}

/// Serves on loopback until the process ends, and returns the port. An answer of `None` resets the connection.
pub fn serve(answer: impl Fn(Message) -> Option<Message> + Send + Sync + 'static) -> io::Result<u16> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let answer = Arc::new(answer);
    let port = listener.local_addr()?.port();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let answer = answer.clone();
            std::thread::spawn(move || -> io::Result<()> {
                let mut reader = BufReader::new(&stream);
                while let Some(response) = answer(Message::read(&mut reader)?) {
                    response.write(&stream)?;
                }
                Ok(rustix::net::sockopt::set_socket_linger(&stream, Some(std::time::Duration::ZERO))?)
            });
        }
    });
    Ok(port)
}

//! A minimal HTTP server with one page. Anyone on the network can connect to it, and the daemon's
//! memory is locked, so the number of clients, their requests and their time are all bounded.

use crate::host::tasks;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

const CLIENTS_MAX: usize = 16;
const REQUEST_LEN_MAX: usize = 8 << 10;
const HEADERS_MAX: usize = 64;
/// The time for the whole request, and for each write of the response.
const CLIENT_TIME: Duration = Duration::from_secs(5);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const METRICS_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Answers each `GET /metrics` with a new `page`. Does not return.
pub(super) fn serve(listener: &TcpListener, page: impl Fn() -> String + Send + Sync + 'static) {
    // Each client holds a reference.
    let page = Arc::new(page);
    for stream in listener.incoming() {
        match stream {
            Ok(stream) if Arc::strong_count(&page) <= CLIENTS_MAX => {
                let page = page.clone();
                tasks::spawn(move || drop(answer(stream, &*page)));
            }
            Ok(_) => {}
            // The likely cause is a lack of descriptors, so an immediate retry would fail too.
            Err(_) => std::thread::sleep(ACCEPT_PAUSE),
        }
    }
}

fn answer(mut stream: TcpStream, page: &dyn Fn() -> String) -> io::Result<()> {
    let request = read_request(&mut stream)?;
    let text = |status, body: &str| (status, "text/plain", body.to_owned());
    let (status, kind, body) = match request.as_ref().map(|(method, path)| (&**method, &**path)) {
        Some(("GET", "/metrics")) => ("200 OK", METRICS_TYPE, page()),
        Some(("GET", _)) => text("404 Not Found", "The metrics are at /metrics.\n"),
        Some(_) => text("405 Method Not Allowed", ""),
        None => text("400 Bad Request", ""),
    };
    let len = body.len();
    let headers =
        format!("Content-Type: {kind}\r\nContent-Length: {len}\r\nAllow: GET\r\nConnection: close");
    stream.set_write_timeout(Some(CLIENT_TIME))?;
    stream.write_all(format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}").as_bytes())
}

/// The method and the path without its query, or `None` if the request is invalid or too long.
fn read_request(stream: &mut TcpStream) -> io::Result<Option<(String, String)>> {
    let (mut buffer, mut len, end) = (vec![0; REQUEST_LEN_MAX], 0, Instant::now() + CLIENT_TIME);
    loop {
        // This fails once no time is left.
        stream.set_read_timeout(Some(end.saturating_duration_since(Instant::now())))?;
        match stream.read(&mut buffer[len..])? {
            0 => return Ok(None),
            got => len += got,
        }
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut request = httparse::Request::new(&mut headers);
        match request.parse(&buffer[..len]) {
            Ok(httparse::Status::Complete(_)) => {
                let path = request.path.and_then(|path| path.split('?').next());
                return Ok(request
                    .method
                    .zip(path)
                    .map(|(method, path)| (method.into(), path.into())));
            }
            Ok(httparse::Status::Partial) => {}
            Err(_) => return Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_page_is_served_and_a_silent_client_delays_nobody() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("bound");
        std::thread::spawn(move || serve(&listener, || "up 1\n".into()));
        let _silent = TcpStream::connect(address).expect("connected");
        let ask = |request: &str| {
            let mut stream = TcpStream::connect(address).expect("connected");
            stream.write_all(request.as_bytes()).expect("sent");
            io::read_to_string(stream).expect("a response")
        };
        let page = ask("GET /metrics?x=1 HTTP/1.1\r\nHost: a\r\n\r\n");
        assert!(page.starts_with("HTTP/1.1 200") && page.ends_with("\r\n\r\nup 1\n"), "{page}");
        assert!(ask("GET / HTTP/1.0\r\n\r\n").starts_with("HTTP/1.1 404"));
        assert!(ask("POST /metrics HTTP/1.1\r\n\r\n").starts_with("HTTP/1.1 405"));
        assert!(ask("\0\0\r\n").starts_with("HTTP/1.1 400"));
        assert!(ask(&"G".repeat(REQUEST_LEN_MAX)).starts_with("HTTP/1.1 400"));
    }
}

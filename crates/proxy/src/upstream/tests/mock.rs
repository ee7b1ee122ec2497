//! Origins that do what a test says, and requests to them.
use std::future::poll_fn;
use std::io;

use http::uri::{Authority, Scheme};
use http::{Method, Request};
use http_body_util::{BodyExt as _, Full};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use crate::route::Route;
use crate::route::{OriginAddress, RouteSettings};
use crate::upstream::{BodyReader, OriginClient, OriginError, RequestBody, tls_config};

pub(super) type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

/// An origin's reaction to a request that it has read.
#[derive(Debug, Clone)]
pub(super) enum MockAction {
    /// Sends these bytes and waits for the next request.
    Answer(Vec<u8>),
    /// Sends nothing and keeps the connection.
    Hang,
}

/// A running origin. A connection is closed after the last act of its script.
pub(super) struct MockOrigin {
    pub(super) port: u16,
    requests: mpsc::UnboundedReceiver<(usize, String)>,
}

impl MockOrigin {
    /// Starts an origin on a free port, with a script for each connection in the order of their arrival. It refuses further ones.
    pub(super) async fn start(connections: Vec<Vec<MockAction>>) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let port = listener.local_addr()?.port();
        let (seen, requests) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            for (number, script) in connections.into_iter().enumerate() {
                let (stream, _) = listener.accept().await?;
                tokio::spawn(play(stream, number, script, seen.clone()));
            }
            io::Result::Ok(())
        });
        Ok(Self { port, requests })
    }

    /// The next request: the number of its connection, its head and its body.
    pub(super) async fn next(&mut self) -> Result<(usize, String)> {
        self.requests.recv().await.ok_or_else(|| "the origin has ended".into())
    }

    /// How many requests have come since [`Self::next`] was called.
    pub(super) fn count_seen(&mut self) -> usize {
        std::iter::from_fn(|| self.requests.try_recv().ok()).count()
    }

    pub(super) fn address(&self) -> OriginAddress {
        server(self.port)
    }
}

/// Follows the script of one connection.
pub(super) async fn play(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    number: usize,
    script: Vec<MockAction>,
    seen: mpsc::UnboundedSender<(usize, String)>,
) -> io::Result<()> {
    for act in script {
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            request.push(stream.read_u8().await?);
        }
        let head = String::from_utf8_lossy(&request).to_ascii_lowercase();
        let len = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let start = request.len();
        request.resize(start + len.unwrap_or(0), 0);
        stream.read_exact(&mut request[start..]).await?;
        let _ = seen.send((number, String::from_utf8_lossy(&request).into_owned()));
        match act {
            MockAction::Answer(bytes) => {
                stream.write_all(&bytes).await?;
                stream.flush().await?;
            }
            MockAction::Hang => std::future::pending().await,
        }
    }
    stream.shutdown().await
}

pub(super) fn answer(bytes: impl AsRef<[u8]>) -> MockAction {
    MockAction::Answer(bytes.as_ref().to_vec())
}

/// A whole response with this body.
pub(super) fn ok(body: &str) -> MockAction {
    answer(format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len()))
}

pub(super) fn server(port: u16) -> OriginAddress {
    let authority = Authority::try_from(format!("127.0.0.1:{port}")).expect("an authority");
    OriginAddress::Server { scheme: Scheme::HTTP, authority, path: None }
}

/// A port on which nothing listens.
pub(super) async fn closed_port() -> Result<u16> {
    Ok(TcpListener::bind("127.0.0.1:0").await?.local_addr()?.port())
}

pub(super) fn client() -> Result<OriginClient> {
    Ok(OriginClient::new(tls_config(&[], false)?))
}

pub(super) fn route(origins: Vec<OriginAddress>) -> Route {
    Route::new(RouteSettings::new(origins))
}

pub(super) fn request(method: Method, body: &'static str) -> Result<Request<RequestBody>> {
    let body = Full::from(body).map_err(|never| match never {}).boxed_unsync();
    Ok(Request::builder().method(method).uri("/a").header("host", "example.org").body(body)?)
}

pub(super) fn get() -> Result<Request<RequestBody>> {
    request(Method::GET, "")
}

/// Sends a `GET` and returns the body of the response.
pub(super) async fn fetch(client: &OriginClient, route: &Route) -> Result<String> {
    let response = client.send(route, get()?).await?;
    Ok(String::from_utf8(response.into_body().collect().await?.to_bytes().to_vec())?)
}

/// Sends a `GET` and returns a reader of the response's body.
pub(super) async fn open(client: &OriginClient, route: &Route) -> Result<BodyReader> {
    Ok(BodyReader::new(client.send(route, get()?).await?.into_body()))
}

/// Reads a body in steps that fit no size of hyper's, and returns its bytes up to the end or to an error.
pub(super) async fn read(mut reader: BodyReader) -> (String, Option<OriginError>) {
    let mut all = String::new();
    let mut room = [0; 5000];
    loop {
        match poll_fn(|cx| reader.poll_read(cx, &mut room)).await {
            Ok(0) => return (all, None),
            Ok(read) => all.push_str(&String::from_utf8_lossy(&room[..read])),
            Err(error) => return (all, Some(error)),
        }
    }
}

/// Text of this length that does not repeat itself.
pub(super) fn text(len: usize) -> String {
    let mut text = (0..len / 2).map(|number| number.to_string()).collect::<Vec<_>>().join(" ");
    text.truncate(len);
    text
}

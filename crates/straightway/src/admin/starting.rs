//! The admin listener while the node starts. That may take long, for example while a large cache is recovered or imported into a
//! cluster.
//!
//! It reports that the process is alive, so that a supervisor does not kill it, and that it is not ready.
use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::limits::{ACCEPT_RETRY_DELAY, BUFFER_BYTES, HEADER_TIMEOUT, MAX_CONNECTIONS};
use super::messages::{self, AdminBody};
use crate::boxed;
use crate::http::problem::Problem;

/// The admin server of a node that is still starting. It answers until it is dropped or [`Self::stop`] is called.
#[derive(Debug)]
pub(crate) struct StartupAdmin {
    stop_sender: watch::Sender<bool>,
    task: JoinHandle<TcpListener>,
}

impl StartupAdmin {
    /// Starts serving requests on `listener`.
    pub(crate) fn start(listener: TcpListener) -> Self {
        let (stop_sender, stop_receiver) = watch::channel(false);
        Self { stop_sender, task: tokio::spawn(accept(listener, stop_receiver)) }
    }

    /// Stops accepting connections and returns the listener. New connections wait in its backlog.
    pub(crate) async fn stop(self) -> io::Result<TcpListener> {
        drop(self.stop_sender);
        self.task.await.map_err(io::Error::other)
    }
}

async fn accept(listener: TcpListener, mut stop: watch::Receiver<bool>) -> TcpListener {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let accepted = tokio::select! {
            accepted = async {
                let permit = permits.clone().acquire_owned().await.map_err(io::Error::other)?;
                Ok::<_, io::Error>((listener.accept().await?.0, permit))
            } => accepted,
            _ = stop.changed() => return listener,
        };
        match accepted {
            Ok((stream, permit)) => drop(boxed::spawn(async move {
                // Serve only one request per connection, so that the client's next request reaches the full admin server once the node has
                // started.
                if timeout(HEADER_TIMEOUT, serve(stream)).await.is_err() {
                    tracing::debug!(
                        "an admin connection was closed because no request came in time"
                    );
                }
                drop(permit);
            })),
            Err(error) => {
                tracing::warn!(%error, "accepting an admin connection failed");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

async fn serve(stream: TcpStream) {
    let service = service_fn(|request: Request<Incoming>| {
        std::future::ready(Ok::<_, Infallible>(answer(request.uri().path())))
    });
    let result = Builder::new()
        .timer(TokioTimer::new())
        .keep_alive(false)
        .max_buf_size(BUFFER_BYTES)
        .serve_connection(TokioIo::new(stream), service)
        .await;
    if let Err(error) = result {
        tracing::debug!(%error, "an admin connection ended early");
    }
}

fn answer(path: &str) -> Response<AdminBody> {
    if path == "/health/live" {
        return messages::answer_liveness();
    }
    let problem = Problem::busy("the node is starting; its log says how far it is");
    problem.into_response::<bytes::Bytes>().map(messages::full_body)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    async fn ask(address: std::net::SocketAddr, path: &str) -> String {
        let mut stream = TcpStream::connect(address).await.expect("it accepts");
        let head = format!("GET {path} HTTP/1.1\r\nhost: node\r\n\r\n");
        stream.write_all(head.as_bytes()).await.expect("sent");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.expect("an answer, and the end");
        answer
    }

    #[tokio::test]
    async fn a_node_that_starts_lives_and_is_not_ready() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a listener");
        let address = listener.local_addr().expect("bound");
        let starting = StartupAdmin::start(listener);
        // A connection without a request does not delay the start.
        let silent = TcpStream::connect(address).await.expect("it accepts");
        let live = ask(address, "/health/live").await;
        assert!(live.starts_with("HTTP/1.1 200") && live.ends_with("live\n"), "{live}");
        for path in ["/health/ready", "/", "/api/stats"] {
            let busy = ask(address, path).await;
            assert!(busy.starts_with("HTTP/1.1 503") && busy.contains("starting"), "{busy}");
            assert!(busy.contains("retry-after: 1\r\n") && busy.contains("connection: close"));
        }
        let listener = starting.stop().await.expect("given back");
        assert_eq!(listener.local_addr().expect("bound"), address);
        drop(silent);
    }
}

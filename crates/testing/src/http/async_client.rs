//! An asynchronous HTTP/1.1 client, over any stream.
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::message::{Answer, Framing};
use crate::within;

/// One keep-alive connection. Further headers of a request are given as lines with their ends.
///
/// In its answers, names are in lower case, and [`Answer::header`] panics at a field that is repeated.
#[derive(Debug)]
pub struct AsyncClient<T> {
    stream: T,
    pending: Vec<u8>,
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncClient<T> {
    /// A client on this connection.
    pub fn new(stream: T) -> Self {
        Self { stream, pending: Vec::new() }
    }

    /// The connection, for tests that read bytes themselves.
    pub fn stream(&mut self) -> &mut T {
        &mut self.stream
    }

    /// Sends these bytes.
    pub async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        within(self.stream.write_all(bytes.as_ref())).await.unwrap();
        within(self.stream.flush()).await.unwrap();
    }

    /// Sends a `GET` for `/KEY`, and reads the answer.
    pub async fn get(&mut self, key: &str, headers: &str) -> Answer {
        self.send(format!("GET /{key} HTTP/1.1\r\nhost: t\r\n{headers}\r\n")).await;
        self.reply().await
    }

    /// As [`Self::get`], with `HEAD`.
    pub async fn head(&mut self, key: &str, headers: &str) -> Answer {
        self.send(format!("HEAD /{key} HTTP/1.1\r\nhost: t\r\n{headers}\r\n")).await;
        self.read_reply(true).await.unwrap()
    }

    /// As [`Self::get`], with `DELETE`.
    pub async fn delete(&mut self, key: &str, headers: &str) -> Answer {
        self.send(format!("DELETE /{key} HTTP/1.1\r\nhost: t\r\n{headers}\r\n")).await;
        self.reply().await
    }

    /// As [`Self::get`], with `PUT`.
    pub async fn put(&mut self, key: &str, headers: &str, body: &[u8]) -> Answer {
        self.send(format!(
            "PUT /{key} HTTP/1.1\r\nhost: t\r\ncontent-length: {}\r\n{headers}\r\n",
            body.len()
        ))
        .await;
        self.send(body).await;
        self.reply().await
    }

    /// The next answer; panics where the connection breaks off.
    pub async fn reply(&mut self) -> Answer {
        self.read_reply(false).await.unwrap()
    }

    /// Reads the next answer. If the connection breaks off, the error has the partial head or body.
    pub async fn read_reply(&mut self, head_only: bool) -> Result<Answer, Vec<u8>> {
        let end = loop {
            if let Some(at) = self.pending.windows(4).position(|window| window == b"\r\n\r\n") {
                break at + 4;
            }
            if !self.fill().await {
                return Err(std::mem::take(&mut self.pending));
            }
        };
        let head: Vec<u8> = self.pending.drain(..end).collect();
        let mut reply = Answer::read_head(&mut &head[..]).expect("a head");
        reply.headers.iter_mut().for_each(|(name, _)| name.make_ascii_lowercase());
        reply.refuses_repeats = true;
        let Ok(Framing::Length(len)) = reply.framing(head_only) else {
            panic!("no length in {reply:?}")
        };
        let len = usize::try_from(len).expect("a length that fits into memory");
        while self.pending.len() < len {
            if !self.fill().await {
                return Err(std::mem::take(&mut self.pending));
            }
        }
        let rest = self.pending.split_off(len);
        reply.body = std::mem::replace(&mut self.pending, rest);
        Ok(reply)
    }

    /// Reads all bytes until the connection ends.
    pub async fn rest(&mut self) -> Vec<u8> {
        while self.fill().await {}
        std::mem::take(&mut self.pending)
    }

    async fn fill(&mut self) -> bool {
        let mut chunk = vec![0; 64 * 1024];
        match within(self.stream.read(&mut chunk)).await {
            Ok(0) | Err(_) => false,
            Ok(read) => {
                self.pending.extend(&chunk[..read]);
                true
            }
        }
    }
}

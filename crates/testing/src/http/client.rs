//! A blocking HTTP/1.1 client.
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use super::message::{Answer, Body, Framing};
use crate::PATIENCE;

/// One keep-alive connection.
#[derive(Debug)]
pub struct Client {
    /// The connection, for tests that send or read bytes themselves.
    pub stream: BufReader<TcpStream>,
}

impl Client {
    /// Connects, and waits for answers as long as [`PATIENCE`].
    pub fn connect(to: SocketAddr) -> io::Result<Self> {
        Self::connect_within(to, PATIENCE)
    }

    /// Connects, and waits for answers at most as long as `patience`.
    pub fn connect_within(to: SocketAddr, patience: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&to, patience)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(patience))?;
        Ok(Self { stream: BufReader::new(stream) })
    }

    /// Sends a `PUT`, and returns the status.
    pub fn put(&mut self, path: &str, body: &[u8]) -> io::Result<u16> {
        self.request("PUT", path, &[], Some(body)).map(|a| a.status)
    }

    /// Sends a `GET`, and reads the whole answer.
    pub fn get(&mut self, path: &str) -> io::Result<Answer> {
        self.request("GET", path, &[], None)
    }

    /// Sends a `DELETE`, and returns the status.
    pub fn delete(&mut self, path: &str) -> io::Result<u16> {
        self.request("DELETE", path, &[], None).map(|a| a.status)
    }

    /// Sends a request, and reads the whole answer.
    pub fn request(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Option<&[u8]>,
    ) -> io::Result<Answer> {
        self.send(method, path, headers, body)?;
        self.answer(method)
    }

    /// Sends a request.
    pub fn send(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Option<&[u8]>,
    ) -> io::Result<()> {
        let mut head = format!("{method} {path} HTTP/1.1\r\nhost: node\r\n");
        for (name, value) in headers {
            head.extend([name, ": ", value, "\r\n"]);
        }
        if let Some(body) = body {
            head.extend(["content-length: ", &body.len().to_string(), "\r\n"]);
        }
        head += "\r\n";
        let socket = self.stream.get_mut();
        socket.write_all(head.as_bytes())?;
        socket.write_all(body.unwrap_or_default())
    }

    /// Reads a status line and headers.
    pub fn head(&mut self) -> io::Result<Answer> {
        Answer::read_head(&mut self.stream)
    }

    /// The body behind `head`, which answers a request of `method`. An error if it would end with the connection.
    pub fn body(&mut self, method: &str, head: &Answer) -> io::Result<Body<impl BufRead + '_>> {
        match head.framing(method == "HEAD")? {
            Framing::UntilClosed => Err(io::ErrorKind::InvalidData.into()),
            framing => Ok(Body::new(&mut self.stream, framing)),
        }
    }

    /// Reads a whole answer to a request of `method`.
    pub fn answer(&mut self, method: &str) -> io::Result<Answer> {
        let mut answer = self.head()?;
        self.body(method, &answer)?.read_to_end(&mut answer.body)?;
        Ok(answer)
    }
}

/// A response on a connection of its own, whose body is still to be read.
#[derive(Debug)]
pub struct Incoming {
    /// The head. Its body stays empty.
    pub head: Answer,
    /// Heads with a status of 1xx that came before the final head.
    pub interim: Vec<Answer>,
    body: Body<BufReader<TcpStream>>,
}

impl Incoming {
    /// Sends a request without a body, and returns when the head of the response is here. Each field is `name: value`.
    pub fn open(node: SocketAddr, method: &str, target: &str, fields: &[&str]) -> io::Result<Self> {
        let request = format!("{method} {target} HTTP/1.1");
        let lines = [&[request.as_str(), "host: node.example"], fields].concat();
        Self::after(Client::connect(node)?, (lines.join("\r\n") + "\r\n\r\n").as_bytes())
    }

    /// As [`Self::open`], but sends the raw bytes of `request` on an existing connection.
    pub fn after(mut client: Client, request: &[u8]) -> io::Result<Self> {
        client.stream.get_mut().write_all(request)?;
        let mut head = client.head()?;
        let mut interim = Vec::new();
        while head.status < 200 {
            interim.push(std::mem::replace(&mut head, client.head()?));
        }
        let framing = head.framing(request.starts_with(b"HEAD "))?;
        Ok(Self { head, interim, body: Body::new(client.stream, framing) })
    }

    /// The next bytes of the body, which need not be all that will come.
    pub fn next(&mut self, len: usize) -> Vec<u8> {
        self.try_next(len).expect("the body goes on")
    }

    /// As [`Self::next`]. An error if the body breaks off before.
    pub fn try_next(&mut self, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(len);
        let read = (&mut self.body).take(len as u64).read_to_end(&mut bytes)?;
        if read < len && self.body.framing == Framing::UntilClosed {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        assert!(read == len, "the body ended after {read} of {len} bytes");
        Ok(bytes)
    }

    /// The rest of the body. An error if it breaks off before its end.
    pub fn rest(self) -> io::Result<Vec<u8>> {
        self.whole().map(|answer| answer.body)
    }

    /// Takes the rest of a body of known length without copying it, and returns its length.
    #[cfg(feature = "servers")]
    pub fn skip_rest(self) -> io::Result<u64> {
        let Framing::Length(len) = self.body.framing else { panic!("the length is not known") };
        let mut left = len.saturating_sub(self.body.stream.buffer().len() as u64);
        let mut room = vec![0; 1 << 20];
        while left > 0 {
            let max_len = usize::try_from(left).unwrap_or(room.len()).min(room.len());
            let socket = self.body.stream.get_ref();
            let flags = rustix::net::RecvFlags::TRUNC;
            let (_, taken) = rustix::net::recv(socket, &mut room[..max_len], flags)?;
            if taken == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            left -= taken as u64;
        }
        Ok(len)
    }

    /// The head with the rest of the body. An error if the body breaks off.
    pub fn whole(mut self) -> io::Result<Answer> {
        self.body.read_to_end(&mut self.head.body)?;
        Ok(self.head)
    }
}

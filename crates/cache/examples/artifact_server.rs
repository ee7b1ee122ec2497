//! An artifact server: stores build artifacts by `PUT` and serves them by `GET`, straight from the cache file.
//!
//! ```sh
//! cargo run -p straightway-cache --example artifact_server 127.0.0.1:8099 artifacts.cache
//! curl -T app.tar.gz http://127.0.0.1:8099/builds/17/app.tar.gz
//! curl -O http://127.0.0.1:8099/builds/17/app.tar.gz
//! ```
//! Without arguments, it stores and reads one artifact itself, and ends. A copy needs the crates `tempfile` and `tokio` (features
//! `io-util`, `macros`, `net` and `rt-multi-thread`).
use std::error::Error;
use std::time::Duration;

use straightway_cache::{RawDiskCache, StoreOptions};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// Answers one request, and closes the connection.
async fn answer(cache: RawDiskCache, socket: TcpStream) -> Result<()> {
    let mut socket = BufReader::new(socket);
    let mut line = String::new();
    socket.read_line(&mut line).await?;
    let mut words = line.split(' ').map(str::to_owned);
    let method = words.next().unwrap_or_default();
    let key = words.next().unwrap_or_default();
    let mut len = 0;
    while line.trim() != "" {
        line.clear();
        socket.read_line(&mut line).await?;
        if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            len = value.trim().parse()?;
        }
    }
    match method.as_str() {
        "PUT" => {
            let mut writer = cache.writer(&key, Some(len), StoreOptions::default()).await?;
            let mut chunk = vec![0; 64 * 1024];
            while writer.written() < len {
                match socket.read(&mut chunk).await? {
                    // The client has left. A writer that is dropped stores nothing.
                    0 => return Ok(()),
                    read => writer.write(&chunk[..read]).await?,
                }
            }
            writer.finish(None).await?;
            send_head(socket.get_mut(), "201 Created", 0).await
        }
        "GET" => {
            // The length and the body come from one opened version, whatever is stored meanwhile.
            let Some(artifact) = cache.open(&key).await? else {
                return send_head(socket.get_mut(), "404 Not Found", 0).await;
            };
            send_head(socket.get_mut(), "200 OK", artifact.len()).await?;
            // The bytes never enter this program: the kernel sends them from the file.
            cache.send_object(&artifact, .., socket.get_ref()).await?;
            Ok(())
        }
        _ => send_head(socket.get_mut(), "405 Method Not Allowed", 0).await,
    }
}

async fn send_head(socket: &mut TcpStream, status: &str, len: u64) -> Result<()> {
    let head = format!("HTTP/1.1 {status}\r\ncontent-length: {len}\r\nconnection: close\r\n\r\n");
    Ok(socket.write_all(head.as_bytes()).await?)
}

pub(crate) async fn serve(cache: RawDiskCache, listener: TcpListener) -> Result<()> {
    loop {
        let (socket, _) = listener.accept().await?;
        let cache = cache.clone();
        tokio::spawn(async move {
            if let Err(error) = answer(cache, socket).await {
                eprintln!("a request failed: {error}");
            }
        });
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut arguments = std::env::args().skip(1);
    let address = arguments.next();
    let path = arguments.next().map_or_else(|| folder.path().join("cache"), Into::into);
    // 64 MiB, for artifacts that expire after a day.
    let cache = RawDiskCache::new(path, 64 << 20, 4096, Duration::from_hours(24)).await?;
    let listener = TcpListener::bind(address.as_deref().unwrap_or("127.0.0.1:0")).await?;
    let bound = listener.local_addr()?;
    println!("serving on http://{bound}");
    if address.is_some() {
        return serve(cache, listener).await;
    }
    tokio::spawn(serve(cache, listener));
    for request in
        ["PUT /a HTTP/1.1\r\nContent-Length: 8\r\n\r\nartifact", "GET /a HTTP/1.1\r\n\r\n"]
    {
        let mut client = TcpStream::connect(bound).await?;
        client.write_all(request.as_bytes()).await?;
        let mut response = String::new();
        client.read_to_string(&mut response).await?;
        println!("{response}\n");
        assert!(request.starts_with("PUT") || response.ends_with("artifact"));
    }
    Ok(())
}

//! A proxy that asks its origin once for several clients. It reads each chunk into a pooled buffer, and sends that buffer to all clients.
//!
//! ```sh
//! cargo run -p straightway-buffer --example proxy
//! ```
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::sync_channel;
use std::thread;

use straightway_buffer::{LargeBufferPool, PoolConfig, SharedPacket};

/// Sends everything that the origin sends to all clients. Returns the number of bytes.
fn relay(
    pool: &LargeBufferPool,
    origin: &mut TcpStream,
    clients: Vec<TcpStream>,
) -> io::Result<u64> {
    thread::scope(|scope| {
        let start = |mut client: TcpStream| {
            // A slow client delays the others only once 16 chunks wait for it.
            let (queue, chunks) = sync_channel::<SharedPacket>(16);
            scope.spawn(move || chunks.iter().try_for_each(|chunk| client.write_all(&chunk)));
            queue
        };
        let mut queues: Vec<_> = clients.into_iter().map(start).collect();
        let mut relayed = 0;
        loop {
            let mut buffer = pool.acquire(64 * 1024).map_err(io::Error::other)?;
            let len = origin.read(buffer.as_mut_capacity())?;
            if len == 0 {
                return Ok(relayed);
            }
            buffer.set_len(len).map_err(io::Error::other)?;
            let chunk = buffer.share();
            // Clients that have left are dropped. The buffer returns to the pool after its last reader.
            queues.retain(|queue| queue.send(chunk.clone()).is_ok());
            relayed += len as u64;
        }
    })
}

fn main() -> io::Result<()> {
    // An origin with one response of 10 MB, and three clients.
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let connect = || TcpStream::connect(listener.local_addr()?);
    let mut origin = connect()?;
    let (mut server, _) = listener.accept()?;
    thread::spawn(move || server.write_all(&vec![7; 10_000_000]));
    let mut clients = Vec::new();
    let mut readers = Vec::new();
    for _ in 0..3 {
        let mut reader = connect()?;
        clients.push(listener.accept()?.0);
        readers.push(thread::spawn(move || io::copy(&mut reader, &mut io::sink())));
    }

    let pool = LargeBufferPool::new(PoolConfig::default());
    let relayed = relay(&pool, &mut origin, clients)?;
    for reader in readers {
        assert!(matches!(reader.join(), Ok(Ok(received)) if received == relayed));
    }
    let stats = pool.stats();
    println!(
        "{relayed} bytes to 3 clients, with {} buffers for {} chunks",
        stats.misses, stats.returns
    );
    Ok(())
}

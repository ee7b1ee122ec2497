//! The floor for misses: passes requests to the origin, and its responses to the client and to a file.
//!
//! It parses nothing and has no index or checksum: one `recv`, one `send`, and one direct write for each 2 MiB.
use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};

use crate::floor;
use crate::sys::{HUGE_PAGE_BYTES, HugeMemory};

const BUFFERS: usize = 4;
pub const FILE_BYTES: u64 = 4 << 30;
const RECEIVE_BYTES: usize = 256 << 10;
const LISTENER: u64 = u64::MAX;

/// Serves until the process ends.
pub fn run(port: &str, origin: &str, file: &Path) -> io::Result<()> {
    let origin: u16 = origin.parse().map_err(io::Error::other)?;
    let mut store = Store::create(file)?;
    let listener = floor::listen(port.parse().map_err(io::Error::other)?)?;
    let poller = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    epoll::add(&poller, &listener, EventData::new_u64(LISTENER), EventFlags::IN)?;
    // The client's and the origin's socket, by the descriptor of the former. The lowest bit of an event's token names the side.
    let mut pairs: HashMap<u64, [TcpStream; 2]> = HashMap::new();
    let mut events = Vec::with_capacity(64);
    let mut request = [0; 4096];
    loop {
        events.clear();
        match epoll::wait(&poller, spare_capacity(&mut events), None) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        for token in events.iter().map(|event| event.data.u64()) {
            if token == LISTENER {
                let pair =
                    [listener.accept()?.0, TcpStream::connect((Ipv4Addr::LOCALHOST, origin))?];
                let key = pair[0].as_raw_fd() as u64;
                for (side, socket) in (0..).zip(&pair) {
                    socket.set_nodelay(true)?;
                    epoll::add(
                        &poller,
                        socket,
                        EventData::new_u64(key << 1 | side),
                        EventFlags::IN,
                    )?;
                }
                pairs.insert(key, pair);
                continue;
            }
            let Some([client, origin]) = pairs.get(&(token >> 1)) else { continue };
            let is_response = token & 1 == 1;
            let (from, mut to, buffer) = if is_response {
                (origin, client, store.room())
            } else {
                (client, origin, &mut request[..])
            };
            match recv(from, &mut *buffer, RecvFlags::DONTWAIT) {
                Err(Errno::AGAIN) => {}
                Ok((len @ 1.., _)) if to.write_all(&buffer[..len]).is_ok() => {
                    store.advance(if is_response { len } else { 0 })?
                }
                _ => drop(pairs.remove(&(token >> 1))),
            }
        }
    }
}

/// A file that a separate thread overwrites as a ring.
struct Store {
    buffer: HugeMemory,
    filled: usize,
    full: SyncSender<HugeMemory>,
    empty: Receiver<HugeMemory>,
}

impl Store {
    fn create(path: &Path) -> io::Result<Self> {
        let file =
            File::options().write(true).create_new(true).custom_flags(libc::O_DIRECT).open(path)?;
        rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, FILE_BYTES)?;
        let (full, to_write) = sync_channel::<HugeMemory>(BUFFERS);
        let (written, empty) = sync_channel(BUFFERS);
        for _ in 1..BUFFERS {
            written.send(HugeMemory::new(HUGE_PAGE_BYTES)).map_err(io::Error::other)?;
        }
        thread::spawn(move || {
            for (at, mut buffer) in (0..FILE_BYTES).step_by(HUGE_PAGE_BYTES).cycle().zip(to_write) {
                if file.write_all_at(buffer.bytes(), at).is_err() || written.send(buffer).is_err() {
                    return;
                }
            }
        });
        Ok(Self { buffer: HugeMemory::new(HUGE_PAGE_BYTES), filled: 0, full, empty })
    }

    fn room(&mut self) -> &mut [u8] {
        &mut self.buffer.bytes()[self.filled..HUGE_PAGE_BYTES.min(self.filled + RECEIVE_BYTES)]
    }

    fn advance(&mut self, len: usize) -> io::Result<()> {
        self.filled = (self.filled + len) % HUGE_PAGE_BYTES;
        if len > 0 && self.filled == 0 {
            let next =
                self.empty.recv().map_err(|_| io::Error::other("the file cannot be written"))?;
            self.full.send(std::mem::replace(&mut self.buffer, next)).map_err(io::Error::other)?;
        }
        Ok(())
    }
}

//! The headline figure of each library's design, beside the measured one.
use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::collections::VecDeque;
use std::hint::black_box;
use std::io::Write;
use std::time::Duration;

use bench_libraries::{compare, repeated};
use straightway_buffer::{LargeBufferPool, PoolConfig};
use straightway_cache::RawDiskCache;
use straightway_codec::compat::{Codec, JsonCodec, RkyvCodec};
use straightway_packet::MacAddr;
use straightway_packet::overlay::{Control, Heartbeat, Message, PacketType};
use straightway_wire::compat::{MessageType, ZeroCopyMessage, write_message_zero_copy};
use tokio::runtime::Runtime;

thread_local! {
    static ALLOCATED_BYTES: Cell<usize> = const { Cell::new(0) };
}

/// The system's allocator, with a count that costs too little to change the times.
struct CountingAllocator;

// SAFETY: every call goes to `System` unchanged.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATED_BYTES.set(ALLOCATED_BYTES.get() + layout.size());
        // SAFETY: the caller keeps the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        ALLOCATED_BYTES.set(ALLOCATED_BYTES.get() + layout.size());
        // SAFETY: the caller keeps the same contract.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, len: usize) -> *mut u8 {
        ALLOCATED_BYTES.set(ALLOCATED_BYTES.get() + len);
        // SAFETY: the caller keeps the same contract.
        unsafe { System.realloc(memory, layout, len) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        // SAFETY: the caller keeps the same contract.
        unsafe { System.dealloc(memory, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn allocated_bytes(act: impl FnOnce()) -> f64 {
    let before = ALLOCATED_BYTES.get();
    act();
    (ALLOCATED_BYTES.get() - before) as f64
}

/// How many times as fast `lookup_zero_copy` is as `lookup`, for 50 objects of 1 MiB in memory.
fn cache(runtime: &Runtime) -> f64 {
    // Beside the program, because the folder for temporary files may be in memory.
    let program = std::env::current_exe().expect("a path");
    let folder = tempfile::tempdir_in(program.parent().expect("a folder")).expect("a folder");
    let opening = RawDiskCache::new(folder.path().join("cache"), 128 << 20, 4096, Duration::ZERO);
    let cache = runtime.block_on(opening).expect("a cache");
    let keys: Vec<String> = (0..50).map(|key| key.to_string()).collect();
    for key in &keys {
        runtime.block_on(cache.store(key, vec![7; 1 << 20].into())).expect("stored");
    }
    let pass = async |is_zero_copy| {
        for key in &keys {
            let found = if is_zero_copy {
                cache.lookup_zero_copy(key).await
            } else {
                cache.lookup(key).await
            };
            black_box(found.expect("read").expect("a hit"));
        }
    };
    let zero_copy = repeated(|| runtime.block_on(pass(true)));
    let copying = repeated(|| runtime.block_on(pass(false)));
    1.0 / compare(zero_copy, copying).ratio
}

/// The bytes that a new pool allocates for 10,000 packets of 10 to 64 KiB, over those of a `Vec` for each.
fn buffer() -> f64 {
    fn receive<B: Write>(mut buffer_for: impl FnMut(usize) -> B) {
        static PAYLOAD: [u8; 64 << 10] = [7; _];
        let mut in_use = VecDeque::new();
        for len in [10 << 10, 16 << 10, 40 << 10, 64 << 10].into_iter().cycle().take(10_000) {
            in_use.truncate(15);
            let mut buffer = buffer_for(len);
            buffer.write_all(&PAYLOAD[..len]).expect("fits");
            in_use.push_front(black_box(buffer));
        }
    }
    let pooled = allocated_bytes(|| {
        let pool = LargeBufferPool::new(PoolConfig::default());
        receive(|len| pool.acquire(len).expect("a buffer"));
    });
    pooled / allocated_bytes(|| receive(Vec::<u8>::with_capacity))
}

/// How many times as fast a heartbeat is serialised into one vector as into a vector for each field.
fn packet() -> f64 {
    let source = MacAddr([2; 6]);
    let heartbeat = Control::Heartbeat(Heartbeat { duration_ms: 1000, id: 7, hops: 0, source });
    let message = Message::new(source, MacAddr([4; 6]), PacketType::Control(heartbeat));
    let flat = repeated(|| _ = black_box(&Vec::<u8>::from(black_box(&message))));
    let nested = repeated(|| _ = black_box(&Vec::<Vec<u8>>::from(black_box(&message))));
    1.0 / compare(flat, nested).ratio
}

/// The bytes that are allocated to send a borrowed payload of 4 KiB, over those for an owned copy.
fn wire(runtime: &Runtime) -> f64 {
    let borrowed = ZeroCopyMessage::new_borrowed(MessageType::RaftMessage, None, &[7; 4096]);
    let mut stream = Vec::with_capacity(1 << 20);
    let mut send = |message: &ZeroCopyMessage<'_>| {
        runtime.block_on(write_message_zero_copy(&mut stream, message)).expect("written");
    };
    send(&borrowed);
    allocated_bytes(|| send(&borrowed)) / allocated_bytes(|| send(&borrowed.clone().into_owned()))
}

#[derive(
    rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, serde::Serialize, serde::Deserialize,
)]
struct User {
    id: u64,
    name: String,
    score: u32,
}

/// How many times as fast 1 KB of structs with a text is encoded by rkyv as by JSON.
fn codec() -> f64 {
    let user = |id| User { id, name: format!("user-{id:06}"), score: 500 };
    let users: Vec<User> = (0..32).map(user).collect();
    let rkyv = repeated(|| drop(black_box(RkyvCodec::new().encode(black_box(&users)))));
    let json = repeated(|| drop(black_box(JsonCodec::new().encode(black_box(&users)))));
    1.0 / compare(rkyv, json).ratio
}

fn main() {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    println!("| library | ratio | its design | measured |\n|---|---|---|---|");
    println!(
        "| cache | speed of a zero-copy lookup of 1 MiB, over that of a copy | 11.4 | {:.1} |",
        cache(&runtime)
    );
    println!(
        "| buffer | bytes allocated for large packets, over those without a pool | at most 0.7 | {:.3} |",
        buffer()
    );
    println!(
        "| packet | speed of flat serialisation, over that of nested vectors | 8.7 | {:.1} |",
        packet()
    );
    println!(
        "| wire | bytes allocated to send a borrowed payload, over those for an owned one | 0 | {} |",
        wire(&runtime)
    );
    println!("| codec | speed of encoding 1 KB, over that of JSON | 3 to 5 | {:.1} |", codec());
}

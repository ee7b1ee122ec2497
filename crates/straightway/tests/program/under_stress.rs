//! The node as a process under stress: slow readers while all segments are rewritten, a truncated cache file, far more data than the
//! cache holds. Also the system calls of a hot GET.
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use std::fs::OpenOptions;
use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Stdio};

use straightway_testing::{rounds, skips_long_test, wait_until};

use crate::process::{Client, Node, body_of};

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

fn scratch() -> tempfile::TempDir {
    // Beside the build, so that the cache lies on a real file system and not on tmpfs.
    tempfile::TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a scratch folder")
}

/// In huge pages, the system would clear 2 MiB for each 64 KiB that a stored response needs.
#[test]
fn only_the_long_buffers_may_lie_in_huge_pages() {
    let dir = scratch();
    let node = Node::start(&dir.path().join("pages.cache"), &["--size", "32MiB"]);
    let smaps = std::fs::read_to_string(format!("/proc/{}/smaps", node.child.id())).expect("read");
    let mut is_file = false;
    let mut kib = 0;
    let mut eligible_kib = 0;
    for line in smaps.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["Size:", size, _] => kib = size.parse().expect("a number"),
            ["THPeligible:", "1"] if !is_file => eligible_kib += kib,
            [range, _, _, _, inode, ..] if !range.ends_with(':') => is_file = inode != "0",
            _ => {}
        }
    }
    // 12 MiB of buffers, and 2 MiB to align them.
    assert!(eligible_kib * KIB <= 14 * MIB, "{eligible_kib} KiB may lie in huge pages");
}

#[test]
fn a_slow_reader_gets_the_right_bytes_while_eviction_laps_the_cache() {
    if skips_long_test() {
        return;
    }
    let dir = scratch();
    let node = Node::start(&dir.path().join("slow.cache"), &["--size", "32MiB"]);
    let object = body_of("slow", 1, 7 * MIB);
    for (attempt, headers) in
        [vec![], vec![("range", "bytes=1000000-7000000")]].into_iter().enumerate()
    {
        // The first attempt evicts it once its reader is done.
        assert!(matches!(node.client().put("/slow", &object).expect("stored"), 201 | 204));
        let expected = if attempt == 0 { &object[..] } else { &object[1_000_000..=7_000_000] };
        let mut reader = node.client();
        let mut request = String::from("GET /slow HTTP/1.1\r\nhost: node\r\n");
        for (name, value) in headers {
            request.extend([name, ": ", value, "\r\n"]);
        }
        std::io::Write::write_all(reader.stream.get_mut(), format!("{request}\r\n").as_bytes())
            .expect("sent");
        let answer = reader.head().expect("answered");
        assert!(matches!(answer.status, 200 | 206), "{answer:?}");
        // Between two pieces that it reads, another client stores: more than the cache holds by the time it is done.
        let mut writer = node.client();
        let mut received = Vec::new();
        let mut piece = vec![0; 48 * KIB];
        let mut filler = 0u64;
        while received.len() < expected.len() {
            let want = piece.len().min(expected.len() - received.len());
            if reader.stream.read_exact(&mut piece[..want]).is_err() {
                // A broken connection is right; wrong bytes are not.
                break;
            }
            received.extend_from_slice(&piece[..want]);
            filler += 1;
            let status = writer
                .put(&format!("/filler-{filler}"), &body_of("filler", filler, 500 * KIB))
                .expect("answered");
            assert!(matches!(status, 201 | 204 | 507), "{status}");
        }
        assert!(
            received == expected[..received.len()],
            "wrong bytes after {} of them",
            received.len()
        );
        assert!(filler > 70, "the cache was not lapped");
    }
}

#[test]
fn a_file_truncated_under_a_running_node_costs_responses_and_not_the_node() {
    let dir = scratch();
    let cache = dir.path().join("truncated.cache");
    let node = Node::start(&cache, &["--size", "32MiB"]);
    let mut client = node.client();
    for key in 0..20u64 {
        assert_eq!(
            client.put(&format!("/k{key}"), &body_of("k", key, 400 * KIB)).expect("stored"),
            201
        );
    }
    // Half of them are hot: verified, and in memory.
    for key in 0..10u64 {
        assert_eq!(client.get(&format!("/k{key}")).expect("answered").status, 200);
    }
    OpenOptions::new().write(true).open(&cache).expect("opened").set_len(4096).expect("truncated");
    for key in 0..20u64 {
        // A miss, an error, or a connection that breaks; if all bytes come they are right.
        if let Ok(answer) = node.client().get(&format!("/k{key}"))
            && answer.status == 200
        {
            assert!(answer.body == body_of("k", key, 400 * KIB), "k{key}: wrong bytes");
        }
    }
    let mut admin = Client::connect(node.admin).expect("the node lives");
    assert_eq!(admin.get("/health/live").expect("answered").status, 200);
}

/// Five times what the cache holds goes through it; anonymous memory stays bounded.
#[test]
fn memory_stays_bounded_while_five_times_the_cache_goes_through() {
    let slow = std::env::var_os("STRAIGHTWAY_SLOW").is_some();
    let (size, total) =
        if slow { ("1GiB", 5 * 1024) } else { rounds(("64MiB", 320), ("128MiB", 640)) };
    let dir = scratch();
    let node = Node::start(&dir.path().join("memory.cache"), &["--size", size]);
    let object = body_of("memory", 1, 8 * MIB);
    let mut client = node.client();
    let mut peak = 0;
    for n in 0..total / 8 {
        let status = client.put(&format!("/object-{n}"), &object).expect("answered");
        assert!(matches!(status, 201 | 204), "{status}");
        let recent = client.get(&format!("/object-{}", n / 2 * 2)).expect("answered");
        assert!(recent.status == 404 || recent.body == object);
        peak = peak.max(node.anonymous_bytes());
    }
    println!("at most {} MiB of anonymous memory", peak / MIB as u64);
    assert!(peak < 150 * MIB as u64, "{peak} bytes of anonymous memory");
}

/// The threads that answer requests: network threads, and those that read the disk for them. Others look after the cache, and may
/// read its file at any time.
fn answering_threads(process: u32) -> Vec<String> {
    let threads = std::fs::read_dir(format!("/proc/{process}/task")).expect("its threads");
    let name = |thread: &std::path::Path| std::fs::read_to_string(thread.join("comm"));
    threads
        .map(|thread| thread.expect("a thread").path())
        .filter(|thread| {
            name(thread).is_ok_and(|name| name.starts_with("net-") || name.starts_with("sw-io-"))
        })
        .filter_map(|thread| Some(thread.file_name()?.to_str()?.to_owned()))
        .collect()
}

/// Requests are answered before the disk is read for others.
#[test]
#[cfg(target_os = "linux")]
fn threads_that_read_the_disk_let_network_threads_run_first() {
    let dir = scratch();
    let node = Node::start(&dir.path().join("nice.cache"), &["--size", "32MiB"]);
    let process = node.child.id();
    let nice_of = |thread: &str| {
        let stat = std::fs::read_to_string(format!("/proc/{process}/task/{thread}/stat"));
        let stat = stat.expect("a running thread");
        // The name stands in brackets, and the 17th field after it says how nice the thread is.
        let (start, fields) = stat.rsplit_once(") ").expect("a name");
        let nice: i32 = fields.split(' ').nth(16).expect("a field").parse().expect("a number");
        (start.contains("(sw-io-"), nice)
    };
    let expected = (nice_of(&process.to_string()).1 + 5).min(19);
    let is_nice = |thread: &String| {
        let (reads_disk, nice) = nice_of(thread);
        !reads_disk || nice == expected
    };
    wait_until("the threads that read the disk are nice", || {
        answering_threads(process).iter().all(is_nice)
    });
}

/// The system calls that strace sees while hot objects are fetched: `sendfile` or `writev`/`sendmsg`, and not one read of the file.
#[test]
fn a_hot_get_is_sent_without_reading_the_file() {
    // The system may drop the pages at any moment, and they must then be read. A node that always reads fails each time.
    let result = hot_gets().or_else(|_| hot_gets()).or_else(|_| hot_gets());
    assert_eq!(result, Ok(()), "the file was read");
}

/// Traces hot GETs on a new node. Fails with the calls if the file was read.
fn hot_gets() -> Result<(), String> {
    let dir = scratch();
    let node = Node::start(&dir.path().join("hot.cache"), &["--size", "64MiB", "--io", "standard"]);
    let mut client = node.client();
    let sizes = [64 * KIB, MIB];
    for len in sizes {
        assert_eq!(client.put(&format!("/{len}"), &body_of("hot", 1, len)).expect("stored"), 201);
        assert_eq!(
            client.get(&format!("/{len}")).expect("answered").status,
            200,
            "warmed and verified"
        );
    }
    let threads = answering_threads(node.child.id());
    assert!(!threads.is_empty(), "no thread answers requests");
    let trace = dir.path().join("trace");
    // With the paths of descriptors, because older kernels have the page map read by `pread` too.
    let tracer = Command::new("strace")
        .args(["-y", "-s0", "-o"])
        .arg(&trace)
        .args(threads.iter().flat_map(|thread| ["-p", thread]))
        .stderr(Stdio::piped())
        .stdout(Stdio::null())
        .spawn();
    let Ok(mut tracer) = tracer else {
        println!("SKIP strace is not installed: what the kernel sees of a hot GET was not counted");
        return Ok(());
    };
    let mut report = BufReader::new(tracer.stderr.take().expect("piped"));
    for _ in &threads {
        let mut line = String::new();
        report.read_line(&mut line).expect("strace speaks");
        if !line.contains("attached") {
            println!(
                "SKIP strace may not attach here ({}): what the kernel sees of a hot GET was not counted",
                line.trim()
            );
            return Ok(());
        }
    }
    for _ in 0..50 {
        for len in sizes {
            let answer = client.get(&format!("/{len}")).expect("answered");
            assert!(answer.body == body_of("hot", 1, len));
        }
    }
    let interrupted = Command::new("kill").args(["-INT", &tracer.id().to_string()]).status();
    assert!(interrupted.expect("kill runs").success());
    report.read_to_string(&mut String::new()).expect("its last words");
    tracer.wait().expect("strace ends");
    let trace = std::fs::read_to_string(trace).expect("a trace");
    let calls = |names: &[&str]| -> Vec<&str> {
        trace.lines().filter(|line| names.iter().any(|name| line.contains(name))).collect()
    };
    assert!(calls(&["sendfile(", "writev(", "sendmsg("]).len() >= 100, "{trace}");
    // Only the long body is corked, and again if a full socket has left a short rest. The last uncorking may come after the end of the
    // trace.
    let [corked, uncorked] = ["TCP_CORK, [1]", "TCP_CORK, [0]"].map(|call| calls(&[call]).len());
    assert!((50..100).contains(&corked) && uncorked + 1 >= corked, "{trace}");
    let mut reads = calls(&["pread64(", "preadv(", "preadv2(", "io_uring_enter("]);
    reads.retain(|line| !line.contains("/pagemap>"));
    if !reads.is_empty() {
        return Err(reads.join("\n"));
    }
    let mut admin = Client::connect(node.admin).expect("connected");
    let stats = String::from_utf8(admin.get("/api/stats").expect("answered").body).expect("text");
    assert!(stats.contains("\"bytes_copied\":0,"), "{stats}");
    Ok(())
}

/// The same requests over every backend: the responses must be the same.
#[test]
fn every_backend_serves_the_same() {
    for mode in ["standard", "portable", "auto"] {
        let dir = scratch();
        let node = Node::start(&dir.path().join("mode.cache"), &["--size", "32MiB", "--io", mode]);
        let mut client = node.client();
        for len in [0, 1, 700, 64 * KIB, 3 * MIB] {
            let body = body_of(mode, 1, len);
            assert_eq!(client.put(&format!("/{len}"), &body).expect("stored"), 201);
            assert!(client.get(&format!("/{len}")).expect("answered").body == body, "{mode} {len}");
        }
        let part = client.request(
            "GET",
            &format!("/{}", 3 * MIB),
            &[("range", "bytes=70000-2000000")],
            None,
        );
        assert!(
            part.expect("answered").body == body_of(mode, 1, 3 * MIB)[70_000..=2_000_000],
            "{mode}"
        );
    }
}

//! Any text as a lock file: no reader panics, and line endings change nothing.
#![no_main]
use std::path::Path;

use libfuzzer_sys::fuzz_target;
use straightway_mirrors::lock::{LockFormat, TargetMachine};

fuzz_target!(|text: &str| {
    let Some(format) = LockFormat::of(text) else { return };
    for (os, architecture) in [("", ""), ("linux", "amd64")] {
        let machines = [TargetMachine::new(os, architecture, None, None).unwrap()];
        let read =
            |text: &str| format.read(Path::new("lock"), text, &machines, &|_| Err(String::new()));
        let lock = read(text);
        if !text.contains('\r') {
            assert_eq!(read(&text.replace('\n', "\r\n")), lock);
        }
    }
});

//! The temporary file through which `export` writes a bundle.
use std::fs::{self, File};
use std::process::Command;
use std::time::UNIX_EPOCH;

use straightway_testing::wait_until;

use super::sample::{NAMES, SAMPLE, exported, offline};
use super::{assert_refused, done, folder, run, start};
use crate::origins::{Origin, Reply};

#[test]
fn an_export_leaves_the_file_of_a_running_one_alone_and_replaces_that_of_a_killed_one() {
    let dir = folder();
    let dir = dir.path();
    let origin = Origin::start();
    let node = start(dir, "cache", "32MiB", &offline(&origin.url()));
    done(run(&node, dir, &["import", SAMPLE], b""));
    let export = || run(&node, dir, &[&["export", "-o", "out/all.tar"], &NAMES[..]].concat(), b"");
    let bundle = dir.join("out/all.tar");
    let part = dir.join("out/all.tar.part");
    let unfinished = vec![7; 2 * exported().len()];
    fs::create_dir(dir.join("out")).unwrap();
    fs::write(&bundle, "earlier").unwrap();
    fs::write(&part, &unfinished).unwrap();
    let running = File::open(&part).unwrap();
    running.lock().unwrap();
    assert_refused(&export(), "another command is writing this file");
    assert!(fs::read(&part).unwrap() == unfinished && fs::read(&bundle).unwrap() == b"earlier");

    running.unlock().unwrap();
    done(export());
    assert!(fs::read(&bundle).unwrap() == exported());
    assert_eq!(fs::read_dir(dir.join("out")).unwrap().count(), 1);

    // A folder stands for a file that cannot be locked.
    fs::create_dir(&part).unwrap();
    fs::remove_file(&bundle).unwrap();
    let [killed, foreign, active] =
        ["0000000a", "mine", "0000000b"].map(|name| dir.join(format!("out/all.tar.{name}.part")));
    for old in [&killed, &foreign] {
        File::create(old).unwrap().set_modified(UNIX_EPOCH).unwrap();
    }
    fs::write(&active, "").unwrap();
    done(export());
    assert!(fs::read(&bundle).unwrap() == exported());
    assert_eq!([killed, foreign, active].map(|path| path.exists()), [false, true, true]);
}

#[test]
fn an_export_that_is_stopped_leaves_no_file() {
    let dir = folder();
    let node = Origin::start();
    node.otherwise(|_| Reply::status(404));
    let (reply, _hold) = Reply::ok(vec![0; 4 << 20]).held_at(3 << 20);
    node.answers("/api/export", [reply]);
    let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
    command.args(["--url", &node.url(), "--admin-url", &node.url()]);
    let mut export =
        command.args(["export", "--kept", "-o", "all.tar"]).current_dir(&dir).spawn().unwrap();
    let part = dir.path().join("all.tar.part");
    wait_until("the export writes", || part.metadata().is_ok_and(|file| file.len() > 0));
    done(Command::new("sh").args(["-c", &format!("kill {}", export.id())]).output().unwrap());
    assert!(!export.wait().unwrap().success());
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
}

#[test]
fn an_export_to_a_file_system_without_locks_leaves_only_its_bundle() {
    let tried = Command::new("strace").args(["-o", "/dev/null", "true"]).output();
    if !tried.is_ok_and(|output| output.status.success()) {
        return println!("SKIP strace may not attach here, or is not installed");
    }
    let dir = folder();
    let dir = dir.path();
    let origin = Origin::start();
    let node = start(dir, "cache", "32MiB", &offline(&origin.url()));
    done(run(&node, dir, &["import", SAMPLE], b""));
    fs::create_dir(dir.join("out")).unwrap();
    let mut export = Command::new("strace");
    export.args(["-f", "-o", "calls", "--trace=flock", "--inject=flock:error=ENOLCK"]);
    export.arg(env!("CARGO_BIN_EXE_straightway"));
    export.args(["--url", &node.data.to_string(), "--admin-url", &node.admin.to_string()]);
    done(
        export.args(["export", "-o", "out/all.tar"]).args(NAMES).current_dir(dir).output().unwrap(),
    );
    assert!(fs::read_to_string(dir.join("calls")).unwrap().contains("ENOLCK"));
    assert!(fs::read(dir.join("out/all.tar")).unwrap() == exported());
    assert_eq!(fs::read_dir(dir.join("out")).unwrap().count(), 1);
}

//! A disk of its own for a node: an ext4 in a file, which can be full, and can stand still.
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::Undo;

/// A process that writes to a frozen disk cannot be killed, so every freeze ends by itself.
const LONGEST_FREEZE: Duration = Duration::from_mins(2);

/// A small disk that is removed when dropped. Drop the nodes that use it first.
#[derive(Debug)]
pub struct Disk {
    /// The open root folder of the disk. Unlike its path, it never leads to the surrounding file system after an unmount.
    root: File,
    mount: Undo,
}

impl Disk {
    /// Mounts a new disk of `mib` MiB. Prints a `SKIP` line and returns `None` if this machine cannot do that.
    pub fn new(test: &str, mib: u64) -> Option<Self> {
        // The loop device keeps the deleted image until the unmount.
        let make = r#"top=$(mktemp -d) || exit
            said=$({ truncate -s "$1M" "$top.image" && mkfs.ext4 -q -m 0 "$top.image" && mount -o loop "$top.image" "$top"; } 2>&1)
            status=$?
            rm -f "$top.image"
            if [ $status = 0 ]; then echo "$top"; else echo "$said"; rmdir "$top"; false; fi"#;
        let remove = r#"umount --lazy "$top"; rmdir "$top""#;
        let mount = Undo::new(make, remove, &[&mib.to_string()]).inspect_err(|why| {
            println!(
                "SKIP {test}: a disk of its own needs root, mkfs.ext4 and a loop device: {why}"
            );
        });
        let mount = mount.ok()?;
        Some(Self { root: File::open(mount.printed()).expect("its top folder"), mount })
    }

    /// The mount point.
    pub fn path(&self) -> PathBuf {
        self.mount.printed().into()
    }

    fn filler(&self) -> PathBuf {
        self.path().join("filler")
    }

    /// Uses up all free space of the disk.
    pub fn fill(&self) {
        let mut file = File::create(self.filler()).expect("a file");
        for len in [1 << 20, 4096, 1] {
            let zeros = vec![0; len];
            loop {
                match file.write_all(&zeros) {
                    Ok(()) => {}
                    Err(error) if error.kind() == ErrorKind::StorageFull => break,
                    Err(error) => panic!("the disk fails otherwise: {error}"),
                }
            }
        }
        file.sync_all().expect("it is there");
    }

    /// Frees the space that [`Self::fill`] has taken.
    pub fn make_room(&self) {
        std::fs::remove_file(self.filler()).expect("removed");
    }

    /// Makes writes to a file on the disk fail, also through open descriptors. With `refuses` unset, they succeed again.
    pub fn refuse_writes(&self, file: &Path, refuses: bool) {
        assert!(file.starts_with(self.path()), "the file lies on this disk");
        let changed =
            Command::new("chattr").arg(if refuses { "+i" } else { "-i" }).arg(file).status();
        assert!(changed.expect("chattr runs").success(), "the attribute is changed");
    }

    /// Blocks all writes until the result is dropped, or the test's process ends.
    pub fn freeze(&self) -> Undo {
        freeze(&self.root).expect("frozen")
    }

    /// Blocks all writes and flushes for `seconds`, `times` times, with a pause of `moment` seconds after each.
    pub fn stall(&self, seconds: f64, times: u32, moment: f64) -> JoinHandle<()> {
        let root = self.root.try_clone().expect("a descriptor");
        thread::spawn(move || {
            for _ in 0..times {
                let frozen = freeze(&root).expect("frozen");
                // Pause: the fault itself.
                thread::sleep(Duration::from_secs_f64(seconds));
                drop(frozen);
                // Pause: the time between two faults.
                thread::sleep(Duration::from_secs_f64(moment));
            }
        })
    }
}

/// The path by which other processes open the same folder.
fn path_of(root: &File) -> String {
    format!("/proc/{}/fd/{}", std::process::id(), root.as_raw_fd())
}

fn freeze(root: &File) -> io::Result<Undo> {
    let freeze = r#"exec 3<"$1" && fsfreeze --freeze /proc/self/fd/3"#;
    Undo::within(LONGEST_FREEZE, freeze, "fsfreeze --unfreeze /proc/self/fd/3", &[&path_of(root)])
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};
    use std::os::unix::process::CommandExt as _;
    use std::process::Stdio;

    use super::*;
    use crate::{Process, wait_until};

    /// The environment variable that makes the test program act as the killed test. Its value is the path of the disk.
    const VICTIM: &str = "STRAIGHTWAY_TEST_FREEZES";

    /// Whether the disk is frozen, in which case it refuses a second freeze.
    fn is_frozen(disk: &Disk) -> bool {
        freeze(&disk.root).is_err()
    }

    #[test]
    fn a_killed_process_group_leaves_no_frozen_disk() {
        if let Some(root) = std::env::var_os(VICTIM) {
            let _frozen = freeze(&File::open(root).unwrap()).unwrap();
            println!("\nfrozen");
            return drop(std::io::stdin().read_line(&mut String::new()));
        }
        let Some(disk) = Disk::new("killed", 16) else { return };
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["a_killed_process_group", "--nocapture"]).env(VICTIM, path_of(&disk.root));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        let mut victim = Process::spawn(&mut command).unwrap();
        let mut lines = BufReader::new(victim.stdout.take().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap() == "frozen") && is_frozen(&disk));
        let kill = format!("kill -KILL -- -{}", victim.id());
        assert!(Command::new("bash").args(["-c", &kill]).status().unwrap().success());
        wait_until("the disk is thawed", || !is_frozen(&disk));
    }

    #[test]
    fn a_freeze_after_an_unmount_spares_the_file_system_at_the_same_path() {
        let (Some(disk), Some(other)) = (Disk::new("gone", 16), Disk::new("other", 16)) else {
            return;
        };
        let replace = r#"umount --lazy "$1" && mount --bind "$2" "$1""#;
        let _replaced = Undo::new(replace, ":", &[&disk.path(), &other.path()]).unwrap();
        let frozen = disk.freeze();
        assert!(is_frozen(&disk) && !is_frozen(&other));
        drop(frozen);
        assert!(!is_frozen(&disk));
    }
}

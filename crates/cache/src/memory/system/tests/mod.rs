//! Readings of folders that look like the files of various systems.
use super::*;

const MACHINE: (u64, u64) = (8192, 4096);
const V1: &str = "40 36 0:36 / /cg/memory rw shared:9 - cgroup cgroup rw,memory\n\
                  41 36 0:37 / /cg/cpu rw - cgroup cgroup rw,cpu\n\
                  46 36 0:42 / /cg/unified rw - cgroup2 cgroup2 rw";
const V2: &str = "30 23 0:26 / /cg rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate";
const NO_LIMIT: &str = "9223372036854771712\n";

/// Reads a system with these files, each in a group that exists. Returns limit and available bytes of each room, and `is_hidden`.
fn read(mounts: &str, groups: &str, files: &[(&str, &str)]) -> (Vec<(u64, u64)>, bool) {
    let root = tempfile::tempdir().expect("a folder");
    let of_proc = [
        ("proc/meminfo", "MemTotal:       8 kB\nMemFree:  1 kB\nMemAvailable:   4 kB\n"),
        ("proc/self/mountinfo", mounts),
        ("proc/self/cgroup", groups),
    ];
    for (path, text) in of_proc.iter().chain(files) {
        let path = root.path().join(path);
        std::fs::create_dir_all(path.parent().expect("a folder")).expect("made");
        std::fs::write(path.with_file_name("cgroup.procs"), "").expect("written");
        std::fs::write(path, text).expect("written");
    }
    let reading = SystemMemory::with_root(root.path()).read().expect("read");
    (
        reading.capacities.iter().map(|room| (room.limit, room.available)).collect(),
        reading.has_hidden_cgroup,
    )
}

#[test]
fn version_1_has_a_room_for_each_limit_and_goes_before_version_2() {
    let files = [
        ("cg/memory/memory.limit_in_bytes", NO_LIMIT),
        ("cg/memory/a/memory.limit_in_bytes", "2000\n"),
        ("cg/memory/a/memory.usage_in_bytes", "1900\n"),
        (
            "cg/memory/a/memory.stat",
            "inactive_file 1\ntotal_inactive_file 200\ntotal_active_file 30\n",
        ),
        ("cg/memory/a/b/memory.limit_in_bytes", NO_LIMIT),
        ("cg/memory/a/b/c:d/memory.limit_in_bytes", "1000\n"),
        ("cg/memory/a/b/c:d/memory.usage_in_bytes", "400\n"),
        ("cg/unified/x/memory.max", "5\n"),
    ];
    let groups = "5:cpu:/other\n4:memory:/a/b/c:d\n0::/x\n";
    assert_eq!(read(V1, groups, &files), (vec![MACHINE, (1000, 600), (2000, 330)], false));
    assert_eq!(read(V1, "4:memory:/\n", &files), (vec![MACHINE], false));
}

#[test]
fn version_2_takes_the_lower_of_max_and_high() {
    for (max, high, expected) in [
        ("max", "max", None),
        ("9000", "max", None),
        ("1000", "max", Some((1000, 500))),
        ("max", "900", Some((900, 400))),
        ("1000", "300", Some((300, 0))),
    ] {
        let files = [
            ("cg/a/memory.max", max),
            ("cg/a/memory.high", high),
            ("cg/a/memory.current", "800\n"),
            ("cg/a/memory.stat", "file 700\ninactive_file 100\nactive_file 200\n"),
            ("cg/a/without-controller/cpu.max", "max"),
        ];
        let rooms = [MACHINE].into_iter().chain(expected).collect();
        assert_eq!(read(V2, "0::/a/without-controller\n", &files), (rooms, false), "{max} {high}");
    }
}

#[test]
fn a_container_has_its_group_at_the_root_of_the_mount() {
    let limited = (vec![MACHINE, (1000, 1000)], false);
    assert_eq!(read(V2, "0::/\n", &[("cg/memory.max", "1000")]), limited);
    let mount = r"9 8 0:3 /pod/a\134x2db /c\040g ro - cgroup cgroup rw,cpu,memory";
    let group = r"4:cpu,memory:/pod/a\x2db";
    assert_eq!(read(mount, group, &[("c g/memory.limit_in_bytes", "1000")]), limited);
    let of_pod = [
        ("c g/memory.limit_in_bytes", NO_LIMIT),
        ("c g/memory.stat", "hierarchical_memory_limit 1000\n"),
    ];
    assert_eq!(read(mount, group, &of_pod), limited);
}

#[test]
fn a_container_of_version_2_hides_the_groups_above_it() {
    let with_limit =
        |max| read(V2, "0::/\n", &[("cg/memory.max", max), ("cg/cgroup.type", "domain")]);
    assert_eq!(with_limit("max"), (vec![MACHINE], true));
    assert_eq!(with_limit("1000"), (vec![MACHINE, (1000, 1000)], true));
}

#[test]
fn a_group_without_files_is_hidden() {
    let files = [("cg/unified/memory.max", "max")];
    let of_another_group = "9 8 0:3 /b /cg/unified ro - cgroup2 cgroup2 rw";
    for (mounts, groups) in
        [("", "0::/a"), ("", "0::/"), (V1, "4:memory:/a\n0::/"), (of_another_group, "0::/a")]
    {
        assert_eq!(read(mounts, groups, &files), (vec![MACHINE], true), "{mounts} {groups}");
    }
    assert_eq!(read("", "5:cpu:/a\n", &files), (vec![MACHINE], false));
}

#[test]
fn only_linux_says_how_much_memory_there_is() {
    assert_eq!(usable_memory().expect("read").is_some(), cfg!(target_os = "linux"));
    let empty = tempfile::tempdir().expect("a folder");
    assert_eq!(
        SystemMemory::with_root(empty.path()).read().expect("read"),
        MemoryReading::default()
    );
}

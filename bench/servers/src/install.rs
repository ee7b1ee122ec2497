//! Installs other programs from packages of the system.
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

fn has(program: &str) -> bool {
    if Path::new(program).is_absolute() {
        return Path::new(program).exists();
    }
    Command::new("which")
        .arg(program)
        .stdout(Stdio::null())
        .status()
        .is_ok_and(|status| status.success())
}

/// Installs the packages whose program is missing, each given as program and package. A plugin is given by its path.
pub fn packages(packages: &[(&str, &str)]) {
    let missing: Vec<&str> =
        packages.iter().filter(|(program, _)| !has(program)).map(|(_, package)| *package).collect();
    if missing.is_empty() {
        return;
    }
    println!("installing {missing:?} (apt-get install); the services they bring are not started");
    let policy = Path::new("/usr/sbin/policy-rc.d");
    let ours = !policy.exists();
    if ours {
        fs::write(policy, "#!/bin/sh\nexit 101\n").expect("root");
        Command::new("chmod").args(["+x", "/usr/sbin/policy-rc.d"]).status().expect("chmod");
    }
    let apt = |args: &[&str]| {
        Command::new("apt-get").args(args).status().is_ok_and(|status| status.success())
    };
    let installed =
        apt(&["update", "-q"]) && apt(&[&["install", "-y", "-q"][..], &missing].concat());
    if ours {
        fs::remove_file(policy).expect("removed");
    }
    assert!(installed, "install {missing:?} by hand");
}

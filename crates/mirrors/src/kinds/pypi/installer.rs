//! [`Installer`]: what pip and uv say about themselves in `User-Agent`, and which wheel they then choose.
use serde::Deserialize;

use super::platform::{architecture_called, supports_wheel};
use crate::preset::locks::machine::TargetMachine;

#[derive(Debug, Default)]
pub(super) struct Installer {
    /// The machine that it resolves for. uv resolves a project for all platforms.
    pub(super) machine: TargetMachine,
    /// Whether it downloads its wheels one after another, as pip does.
    pub(super) downloads_in_turn: bool,
}

/// The JSON after the name and the version.
#[derive(Default, Deserialize)]
struct Details<'a> {
    python: Option<&'a str>,
    cpu: Option<&'a str>,
    #[serde(borrow)]
    system: Option<Named<'a>>,
    distro: Option<Distribution<'a>>,
    installer: Option<Program<'a>>,
}

#[derive(Deserialize)]
struct Named<'a> {
    name: Option<&'a str>,
}

#[derive(Deserialize)]
struct Distribution<'a> {
    #[serde(borrow)]
    libc: Option<Libc<'a>>,
}

#[derive(Deserialize)]
struct Libc<'a> {
    lib: Option<&'a str>,
}

#[derive(Deserialize)]
struct Program<'a> {
    #[serde(borrow)]
    subcommand: Option<Vec<&'a str>>,
}

impl Installer {
    /// A client that says nothing may be on any machine.
    pub(super) fn of(user_agent: &str) -> Self {
        let (program, details) = user_agent.split_once(' ').unwrap_or_default();
        let details: Details<'_> = serde_json::from_str(details).unwrap_or_default();
        let is_pip = program.starts_with("pip/");
        let command = details.installer.and_then(|program| program.subcommand).unwrap_or_default();
        let python = details.python.and_then(|version| version.parse().ok());
        let own_machine = || {
            let os = details.system?.name?.to_ascii_lowercase();
            let libc = details.distro.and_then(|distribution| distribution.libc?.lib);
            // pip names only glibc.
            let libc = (os == "linux").then(|| libc.unwrap_or("musl"));
            TargetMachine::new(&os, architecture_called(details.cpu?)?, libc, python).ok()
        };
        let is_for_own_machine =
            is_pip || matches!(command.first(), Some(&("pip" | "tool" | "uvx")));
        let machine = if is_for_own_machine { own_machine() } else { None };
        Self {
            machine: machine.unwrap_or(TargetMachine { python, ..TargetMachine::default() }),
            downloads_in_turn: is_pip,
        }
    }

    /// Of the files of one version, the one whose metadata it reads: the most specific wheel for its machine, or the first for any platform.
    pub(super) fn choose_wheel<'a>(&self, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
        let mut wheels = names.filter(|name| supports_wheel(&self.machine, name));
        if self.machine.is_any_platform() {
            wheels.next()
        } else {
            wheels.max_by_key(|name| specificity(name))
        }
    }
}

/// Orders wheels by their platform, then their ABI, the Python that they need, and the version of the system or of its C library.
fn specificity(wheel: &str) -> impl Ord {
    let mut tags = wheel.trim_end_matches(".whl").rsplit('-');
    let [platforms, abi, python] = [(); 3].map(|()| tags.next().unwrap_or_default());
    let system_version = |platform: &str| -> Vec<u32> {
        platform.split('_').skip(1).take(2).map_while(|number| number.parse().ok()).collect()
    };
    (
        platforms != "any",
        (abi.starts_with("cp"), abi != "none"),
        python.strip_prefix("cp3").and_then(|minor| minor.parse::<u8>().ok()),
        platforms.split('.').map(system_version).max(),
    )
}

//! [`Wheels`]: the choice of pip and uv among the wheels and source archives of a pinned version.
use pep440_rs::Version;

use crate::kinds::pypi::platform::{glibc_platform, supports_wheel, with_each_libc};
use crate::preset::locks::gaps::WheelGap;
use crate::preset::locks::machine::TargetMachine;
use crate::preset::locks::package::{BuildRules, LockedPackage};

pub(crate) struct Wheels;

impl BuildRules for Wheels {
    /// As in pip, the pin `==1.0` also matches `1.0.0`, and prefers `1.0+cpu`.
    fn versions_among<'a>(
        &self,
        pinned_text: &str,
        offered: &mut dyn Iterator<Item = &'a str>,
    ) -> Vec<&'a str> {
        let parse_version = |text: &str| text.parse::<Version>().ok();
        let pinned_version = parse_version(pinned_text);
        let mut candidates: Vec<_> = offered.map(|text| (parse_version(text), text)).collect();
        candidates.retain(|(candidate, text)| {
            let pair = pinned_version.as_ref().zip(candidate.clone());
            *text == pinned_text
                || pair.is_some_and(|(pinned_version, candidate)| {
                    *pinned_version == candidate || *pinned_version == candidate.without_local()
                })
        });
        candidates.sort();
        candidates.dedup();
        candidates.into_iter().rev().map(|(_, text)| text).collect()
    }

    /// All compatible wheels are included, because the installer's choice cannot be predicted. Source archives are added if no wheel fits
    /// a C library (glibc or musl) that the machine may use.
    fn files_for<'a>(
        &self,
        package: &LockedPackage,
        machine: &TargetMachine,
        names: Vec<&'a str>,
    ) -> Vec<&'a str> {
        let (mut selected_files, sources): (Vec<_>, Vec<_>) =
            names.into_iter().partition(|name| is_built_distribution(name));
        selected_files.retain(|name| !package.is_source_only && supports_wheel(machine, name));
        let has_wheel = |machine: &TargetMachine| {
            selected_files.iter().any(|name| supports_wheel(machine, name))
        };
        let needs_source =
            machine.is_any_platform() || !with_each_libc(machine).iter().all(has_wheel);
        if needs_source && !package.is_wheel_only {
            selected_files.extend(sources);
        }
        selected_files
    }

    /// True if `file` is a source archive and `selected_files` has a wheel for every target machine. The archive is then only a fallback,
    /// for example on a musl system when the wheels need glibc.
    fn is_optional(&self, package: &LockedPackage, file: &str, selected_files: &[&str]) -> bool {
        let has_wheel = |machine: &TargetMachine| {
            !machine.is_any_platform()
                && selected_files.iter().any(|name| supports_wheel(machine, name))
        };
        !is_built_distribution(file) && package.machines.iter().all(has_wheel)
    }

    fn find_gap(&self, package: &LockedPackage, files: &[&str]) -> Option<WheelGap> {
        let lacks_wheel =
            |machine: &TargetMachine| !files.iter().any(|name| supports_wheel(machine, name));
        let mut without_wheel = Vec::new();
        for machine in &package.machines {
            if lacks_wheel(machine) {
                without_wheel.push(machine.clone());
            } else {
                without_wheel.extend(with_each_libc(machine).into_iter().filter(lacks_wheel));
            }
        }
        let has_source =
            !self.files_for(package, without_wheel.first()?, files.to_vec()).is_empty();
        let machines =
            without_wheel.iter().map(TargetMachine::to_string).collect::<Vec<_>>().join(", ");
        let glibc_platforms = without_wheel
            .iter()
            .map(|machine| glibc_platform(machine).filter(|_| !package.machines.contains(machine)))
            .collect();
        Some(WheelGap { package: package.name.to_string(), machines, has_source, glibc_platforms })
    }
}

fn is_built_distribution(file: &str) -> bool {
    matches!(file.rsplit('.').next(), Some("whl" | "egg"))
}

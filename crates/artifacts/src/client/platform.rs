//! [`Platform`]: which manifests of an image and which files of a lock are wanted.
use std::collections::{BTreeSet, HashSet};
use std::str::FromStr;

use straightway_mirrors::lock::{PythonVersion, TargetMachine};
use straightway_mirrors::{ImageDescriptor, ImagePlatform};

/// A value of `--platform`. An empty `os` stands for all platforms.
#[derive(Debug, Clone, Default)]
pub struct Platform(pub(crate) ImagePlatform);

impl FromStr for Platform {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim().to_ascii_lowercase();
        match text.split('/').collect::<Vec<_>>()[..] {
            ["all"] => Ok(Self::default()),
            [os, architecture, ref variant @ ..]
                if variant.len() <= 1 && text.split('/').all(is_word) =>
            {
                Ok(Self::new(os, architecture, variant.first().copied()))
            }
            _ => Err("write OS/ARCH or OS/ARCH/VARIANT, such as linux/arm64, or all".into()),
        }
    }
}

impl Platform {
    /// Returns every combination of `platforms` and `pythons`. The defaults are Linux on the local architecture, and any Python version.
    pub fn machines(
        platforms: &[Self],
        pythons: &[PythonVersion],
    ) -> Result<Vec<TargetMachine>, String> {
        let default = platforms.is_empty().then(Self::host);
        let mut machines = Vec::new();
        for platform in platforms.iter().chain(&default) {
            for python in
                pythons.iter().copied().map(Some).chain(pythons.is_empty().then_some(None))
            {
                machines.push(TargetMachine::new(
                    &platform.0.os,
                    &platform.0.architecture,
                    platform.libc(),
                    python,
                )?);
            }
        }
        Ok(machines)
    }

    fn libc(&self) -> Option<&str> {
        self.0.variant.as_deref().filter(|variant| matches!(*variant, "glibc" | "musl"))
    }

    /// Creates a platform with OCI names. Architecture names from Rust or `uname` are translated, such as `x86_64` to `amd64`.
    fn new(os: &str, architecture: &str, variant: Option<&str>) -> Self {
        let architecture = match architecture {
            "x86_64" => "amd64",
            "x86" => "386",
            "aarch64" => "arm64",
            "powerpc64" => "ppc64le",
            "loongarch64" => "loong64",
            same => same,
        };
        Self(ImagePlatform {
            os: os.into(),
            architecture: architecture.into(),
            variant: variant.map(Into::into),
        })
    }

    pub(crate) fn host() -> Self {
        Self::new("linux", std::env::consts::ARCH, None)
    }

    /// Whether this `--platform` value matches a manifest's platform, `offered`. A manifest without a variant matches every variant.
    pub(crate) fn includes(&self, offered: &ImagePlatform) -> bool {
        let Self(requested) = self;
        let variants = requested
            .variant
            .as_ref()
            .zip(offered.variant.as_ref())
            .filter(|_| self.libc().is_none());
        requested.os.is_empty()
            || (&requested.os, &requested.architecture) == (&offered.os, &offered.architecture)
                && variants.is_none_or(|(requested, offered)| requested == offered)
    }
}

/// Selects the manifests for `platforms` from an image index, and returns their digests. Includes their attestations, which docker also
/// pulls. Fails if a platform has no image.
pub(crate) fn choose_manifests(
    manifests: &[ImageDescriptor],
    platforms: &[Platform],
) -> Result<Vec<String>, String> {
    let matches_platform = |part: &ImageDescriptor, requested: &Platform| {
        part.platform.as_ref().is_none_or(|offered| requested.includes(offered))
    };
    if let Some(Platform(missing_platform)) = platforms
        .iter()
        .find(|requested| !manifests.iter().any(|part| matches_platform(part, requested)))
    {
        let offered = manifests.iter().filter_map(|part| part.platform.as_ref());
        let offered: BTreeSet<_> =
            offered.filter(|platform| platform.os != "unknown").map(ToString::to_string).collect();
        let offered = Vec::from_iter(offered).join(", ");
        return Err(format!(
            "has no image for {missing_platform}; give --platform one of: {offered}"
        ));
    }
    let images = manifests
        .iter()
        .filter(|part| platforms.iter().any(|requested| matches_platform(part, requested)));
    let images: HashSet<_> = images.map(|part| &*part.digest).collect();
    let selected_manifests = manifests.iter().filter(|part| {
        images.contains(&*part.digest)
            || part.attested_digest().is_some_and(|image| images.contains(image))
    });
    Ok(selected_manifests.map(|part| part.digest.clone()).collect())
}

fn is_word(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '_')
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_platform_brings_its_manifests_and_their_attestations() {
        let listed: Vec<ImageDescriptor> = serde_json::from_value(serde_json::json!([
            { "digest": "a", "platform": { "os": "linux", "architecture": "amd64" } },
            { "digest": "6", "platform": { "os": "linux", "architecture": "arm", "variant": "v6" } },
            { "digest": "7", "platform": { "os": "linux", "architecture": "arm", "variant": "v7" } },
            { "digest": "t", "platform": { "os": "unknown" }, "annotations": { "vnd.docker.reference.digest": "a" } },
        ]))
        .expect("descriptors");
        let chosen =
            |text: &str| Ok::<_, String>(choose_manifests(&listed, &[text.parse()?])?.concat());
        for (platform, expected) in
            [("linux/x86_64", "at"), ("linux/arm", "67"), ("linux/arm/v7", "7"), ("all", "a67t")]
        {
            assert_eq!(chosen(platform).as_deref(), Ok(expected));
        }
        let refusal = chosen("linux/s390x").expect_err("not offered");
        assert!(refusal.ends_with("linux/amd64, linux/arm/v6, linux/arm/v7"), "{refusal}");
    }
}

//! The requests with which docker, containerd and skopeo pull an image.
//!
//! The mirror takes a login without the exchange for a token, and asks for all types of manifests whatever the client accepts.
use std::collections::{BTreeSet, HashMap, HashSet};
use std::fmt;
use std::str::FromStr;

use data_encoding::HEXLOWER;
use http::HeaderValue;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

use super::error::WarmError;
use super::requests::{Document, Requests, Wanted};

/// Most manifests of one image.
const MAX_MANIFESTS: usize = 1024;
/// The annotation by which an attestation names its image. docker pulls both.
const ATTESTS: &str = "vnd.docker.reference.digest";

/// An image, by tag or by digest.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Image {
    /// With the host of its registry, if that was given.
    name: String,
    reference: String,
}

/// A value of `--platform`, or the platform of a manifest.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Platform {
    /// Empty: all platforms.
    os: String,
    architecture: String,
    variant: Option<String>,
}

/// An index or the manifest of one platform.
#[derive(Deserialize)]
struct Manifest {
    manifests: Option<Vec<Descriptor>>,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
}

#[derive(Deserialize)]
struct Descriptor {
    digest: String,
    size: Option<u64>,
    platform: Option<Platform>,
    annotations: Option<HashMap<String, String>>,
    /// Clients fetch such a layer from there, and not from the registry.
    urls: Option<Vec<String>>,
}

impl FromStr for Image {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (named, digest) = text.split_once('@').map_or((text, None), |(a, b)| (a, Some(b)));
        let tagged = named.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
        let (name, tag) = tagged.unwrap_or((named, "latest"));
        let path = name.split_once('/').filter(|(host, _)| host.split(':').all(is_word));
        let is_name = path.map_or(name, |(_, path)| path).split('/').all(is_word);
        if !is_name || !is_word(tag) || !digest.is_none_or(is_digest) {
            return Err(format!(
                "{text:?} is no image; write docker:IMAGE, docker:IMAGE:TAG or docker:HOST/OWNER/IMAGE@sha256:HEX"
            ));
        }
        Ok(Self { name: name.to_owned(), reference: digest.unwrap_or(tag).to_owned() })
    }
}

impl Image {
    /// Reads the name of a model as `ollama pull` takes it.
    pub(super) fn of_ollama(text: &str) -> Result<Self, String> {
        let start = match text.matches('/').count() {
            0 => "_ollama/",
            1 => "_ollama__",
            _ => "",
        };
        format!("{start}{text}").parse().map_err(|_| {
            format!(
                "{text:?} is no model; write ollama:MODEL, ollama:MODEL:TAG or ollama:OWNER/MODEL"
            )
        })
    }

    /// Reads the manifests of these platforms, and returns their blobs.
    pub(super) async fn files(
        &self,
        requests: &Requests,
        platforms: &[Platform],
        login: Option<&HeaderValue>,
    ) -> Result<Vec<Wanted>, WarmError> {
        let (repository, first) = self.first_manifest(requests, login).await?;
        let own = [Platform::of_this_machine()];
        let platforms = if platforms.is_empty() { &own } else { platforms };
        let stated = first.headers.get("docker-content-digest").and_then(|own| own.to_str().ok());
        let named = Some(&*self.reference).filter(|own| is_digest(own)).or(stated);
        let digest = named.map_or_else(|| sha256(&first.bytes), str::to_owned);
        // Clients ask for the manifest of a tag again by its digest. Ollama does not, and its registry names none and knows only tags.
        let mut by_tag = named.is_none().then_some(first.value);
        let at = |action: &str, digest: &str| {
            let path = format!("{repository}/{action}/{digest}");
            let refused =
                || WarmError::unusable(&repository, "has a manifest with a faulty digest");
            is_digest(digest).then_some(path).ok_or_else(refused)
        };
        let (mut pending, mut seen, mut files) = (vec![digest], HashSet::new(), Vec::new());
        while let Some(digest) = pending.pop() {
            let path = at("manifests", &digest)?;
            if !seen.insert(digest) {
                continue;
            }
            if seen.len() + pending.len() > MAX_MANIFESTS {
                let why = format!("has more than {MAX_MANIFESTS} manifests; name a --platform");
                return Err(WarmError::unusable(&repository, why));
            }
            let Manifest { manifests, config, layers } =
                match (requests.document(&path, login).await, by_tag.take()) {
                    (Err(_), Some(manifest)) => manifest,
                    (by_digest, _) => by_digest?.value,
                };
            if let Some(listed) = manifests {
                let chosen = choose(&listed, platforms);
                pending.extend(chosen.map_err(|why| WarmError::unusable(&path, why))?);
            } else if config.is_none() && layers.is_none() {
                return Err(WarmError::unusable(&path, "is no manifest of OCI or of schema 2"));
            }
            let blobs = config.into_iter().chain(layers.into_iter().flatten());
            for blob in blobs.filter(|blob| blob.urls.as_ref().is_none_or(Vec::is_empty)) {
                let path = at("blobs", &blob.digest)?;
                files.push(Wanted { path, len: blob.size, login: login.cloned(), alias: None });
            }
        }
        Ok(files)
    }

    /// The path of the repository, and the manifest that the reference names.
    async fn first_manifest(
        &self,
        requests: &Requests,
        login: Option<&HeaderValue>,
    ) -> Result<(String, Document<Manifest>), WarmError> {
        let ask = async |repository: String| {
            let path = format!("{repository}/manifests/{}", self.reference);
            requests.document(&path, login).await.map(|manifest| (repository, manifest))
        };
        let bare = self.name.strip_prefix("docker.io/").unwrap_or(&self.name);
        match ask(format!("/v2/{bare}")).await {
            // The node adds `library/` only for Docker Hub itself, but docker also for a copy of it.
            Err(error) if error.is_absent() && !bare.contains('/') => {
                ask(format!("/v2/library/{bare}")).await.map_err(|_| error)
            }
            found => found,
        }
    }
}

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

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        self.variant.as_ref().map_or(Ok(()), |variant| write!(f, "/{variant}"))
    }
}

impl Platform {
    /// Also takes the names that Rust and `uname` have for architectures.
    fn new(os: &str, architecture: &str, variant: Option<&str>) -> Self {
        let architecture = match architecture {
            "x86_64" => "amd64",
            "x86" => "386",
            "aarch64" => "arm64",
            "powerpc64" => "ppc64le",
            "loongarch64" => "loong64",
            same => same,
        };
        Self { os: os.into(), architecture: architecture.into(), variant: variant.map(Into::into) }
    }

    fn of_this_machine() -> Self {
        Self::new("linux", std::env::consts::ARCH, None)
    }

    /// Whether this choice includes the platform of a manifest. A manifest without a variant runs on all.
    fn includes(&self, offered: &Self) -> bool {
        let variants = self.variant.as_ref().zip(offered.variant.as_ref());
        self.os.is_empty()
            || (&self.os, &self.architecture) == (&offered.os, &offered.architecture)
                && variants.is_none_or(|(wanted, offered)| wanted == offered)
    }
}

/// The digests of the manifests for these platforms, and of their attestations.
fn choose(listed: &[Descriptor], platforms: &[Platform]) -> Result<Vec<String>, String> {
    let fits = |one: &Descriptor, wanted: &Platform| {
        one.platform.as_ref().is_none_or(|offered| wanted.includes(offered))
    };
    if let Some(lacked) =
        platforms.iter().find(|wanted| !listed.iter().any(|one| fits(one, wanted)))
    {
        let offered = listed.iter().filter_map(|one| one.platform.as_ref());
        let offered: BTreeSet<_> =
            offered.filter(|one| one.os != "unknown").map(ToString::to_string).collect();
        let offered = Vec::from_iter(offered).join(", ");
        return Err(format!("has no image for {lacked}; give --platform one of: {offered}"));
    }
    let images = listed.iter().filter(|one| platforms.iter().any(|wanted| fits(one, wanted)));
    let images: HashSet<_> = images.map(|one| &one.digest).collect();
    let chosen = listed.iter().filter(|one| {
        let attested = one.annotations.as_ref().and_then(|all| all.get(ATTESTS));
        images.contains(&one.digest) || attested.is_some_and(|image| images.contains(image))
    });
    Ok(chosen.map(|one| one.digest.clone()).collect())
}

fn sha256(bytes: &[u8]) -> String {
    format!("sha256:{}", HEXLOWER.encode(&Sha256::digest(bytes)))
}

fn is_word(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '_')
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

fn is_digest(text: &str) -> bool {
    text.split_once(':').is_some_and(|(algorithm, digits)| {
        matches!((algorithm, digits.len()), ("sha256", 64) | ("sha512", 128))
            && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_are_named_as_docker_names_them() {
        let digest = sha256(b"");
        for (text, name, reference) in [
            ("alpine", "alpine", "latest"),
            ("a/b:1.0", "a/b", "1.0"),
            ("host:5000/a/b", "host:5000/a/b", "latest"),
            (&format!("host.example/a:1@{digest}"), "host.example/a", &digest),
        ] {
            assert_eq!(text.parse(), Ok(Image { name: name.into(), reference: reference.into() }));
        }
        for (text, name) in [("a:1", "_ollama/a"), ("o/a", "_ollama__o/a"), ("h.x/o/a", "h.x/o/a")]
        {
            assert_eq!(Image::of_ollama(text).expect(text).name, name);
        }
        for text in ["", "a:", "a/../b", "a@sha256:1", "a?b", "/a"] {
            assert!(text.parse::<Image>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_platform_brings_its_manifests_and_their_attestations() {
        let listed: Vec<Descriptor> = serde_json::from_value(serde_json::json!([
            { "digest": "a", "platform": { "os": "linux", "architecture": "amd64" } },
            { "digest": "6", "platform": { "os": "linux", "architecture": "arm", "variant": "v6" } },
            { "digest": "7", "platform": { "os": "linux", "architecture": "arm", "variant": "v7" } },
            { "digest": "t", "platform": { "os": "unknown" }, "annotations": { ATTESTS: "a" } },
        ]))
        .expect("descriptors");
        let chosen = |text: &str| Ok::<_, String>(choose(&listed, &[text.parse()?])?.concat());
        for (platform, expected) in
            [("linux/x86_64", "at"), ("linux/arm", "67"), ("linux/arm/v7", "7"), ("all", "a67t")]
        {
            assert_eq!(chosen(platform).as_deref(), Ok(expected));
        }
        let refusal = chosen("linux/s390x").expect_err("not offered");
        assert!(refusal.ends_with("linux/amd64, linux/arm/v6, linux/arm/v7"), "{refusal}");
    }
}

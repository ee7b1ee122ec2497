//! The container image as an OCI archive: a layer of Debian's files, and a layer with the program.
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use super::files::{STAGE, VERSION, copy, copy_licenses, tar};
use super::program::{DistTarget, Program};
use super::tools::{Result, require, run};
use crate::digest::sha256;

/// The release of Debian in the base layer.
const SUITE: &str = "bookworm";
/// The minor version of glibc in the Debian release [`SUITE`].
const GLIBC_MINOR: u32 = 36;
const PROGRAMS: &str = "usr/bin";
const DOCUMENTS: &str = "usr/share/doc/straightway";
const BLOBS: &str = "blobs/sha256";
const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";

/// Downloads Debian's packages, and returns the path of the base layer.
pub(super) fn make_base(target: DistTarget) -> Result<PathBuf> {
    for tool in ["fakeroot", "mmdebstrap"] {
        require(tool, tool)
            .map_err(|error| format!("{error}, or leave out the image with --only packages"))?;
    }
    let layer = Path::new(STAGE).join("base.tar");
    let arguments = ["packaging/docker/base", SUITE, target.debian_architecture()];
    run(Command::new("fakeroot").args(arguments).arg(&layer))
        .map_err(|error| format!("the image's base was not built, see above: {error}"))?;
    Ok(layer)
}

/// Writes the archive into `output`.
pub(super) fn make(base: &Path, program: &Program, output: &Path) -> Result<()> {
    check_glibc(program.glibc_minor)?;
    let root = Path::new(STAGE).join("root");
    copy(&program.path, &root.join(PROGRAMS).join("straightway"))?;
    copy_licenses(&root.join(DOCUMENTS))?;
    let layer = Path::new(STAGE).join("program.tar");
    run(tar().arg("--mtime=@0").arg("-cf").arg(&layer).arg("-C").arg(root).arg("usr"))?;
    let layout = Path::new(STAGE).join("image");
    write_layout(&layout, &[base, &layer], program.target)?;
    let archive = output.join(format!("{}.oci.tar", program.target.file_stem()));
    let entries = ["oci-layout", "index.json", "manifest.json", "blobs"];
    run(tar().arg("--mtime=@0").arg("-cf").arg(archive).arg("-C").arg(layout).args(entries))
}

fn check_glibc(needed_minor: u32) -> Result<()> {
    if needed_minor <= GLIBC_MINOR {
        return Ok(());
    }
    Err(format!(
        "the program needs glibc 2.{needed_minor}, but the image has 2.{GLIBC_MINOR}; leave out --binary, or add --only packages"
    )
    .into())
}

/// How a runtime starts the container. A test compares this with the Dockerfile.
fn container_settings() -> Value {
    json!({
        "User": "10001",
        "WorkingDir": "/var/lib/straightway",
        "Volumes": { "/var/lib/straightway": {} },
        "Env": [
            "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            "STRAIGHTWAY_LISTEN=0.0.0.0:8080",
    "STATE_DIRECTORY=/var/lib/straightway",
        ],
        "ExposedPorts": { "8080/tcp": {} },
        "Healthcheck": { "Test": ["CMD-SHELL", "straightway stat --quiet"], "StartPeriod": 60_000_000_000_u64 },
        "Entrypoint": ["straightway"],
        "Cmd": ["serve"],
    })
}

/// Writes an OCI image layout whose layers are the tar files.
fn write_layout(layout: &Path, tar_files: &[&Path], target: DistTarget) -> Result<()> {
    fs::create_dir_all(layout.join(BLOBS))?;
    let mut diff_ids = Vec::new();
    let mut layers = Vec::new();
    for file in tar_files {
        diff_ids.push(format!("sha256:{}", sha256(&fs::read(file)?)));
        run(Command::new("gzip").args(["--no-name", "--keep"]).arg(file))?;
        let compressed = fs::read(file.with_extension("tar.gz"))?;
        layers.push(Blob::write(
            layout,
            "application/vnd.oci.image.layer.v1.tar+gzip",
            &compressed,
        )?);
    }
    let config = json!({
        "architecture": target.debian_architecture(),
        "os": "linux",
        "config": container_settings(),
        "rootfs": { "type": "layers", "diff_ids": diff_ids },
    });
    let config = Blob::write(
        layout,
        "application/vnd.oci.image.config.v1+json",
        config.to_string().as_bytes(),
    )?;
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST_TYPE,
        "config": config.descriptor,
        "layers": layers.iter().map(|layer| &layer.descriptor).collect::<Vec<_>>(),
    });
    let mut entry = Blob::write(layout, MANIFEST_TYPE, manifest.to_string().as_bytes())?.descriptor;
    let name = format!("localhost/straightway:{VERSION}");
    entry["annotations"] =
        json!({ "io.containerd.image.name": name, "org.opencontainers.image.ref.name": VERSION });
    let paths: Vec<_> = layers.iter().map(|layer| &layer.path).collect();
    for (file, content) in [
        ("oci-layout", json!({ "imageLayoutVersion": "1.0.0" })),
        ("index.json", json!({ "schemaVersion": 2, "manifests": [entry] })),
        // `docker load` reads this file instead of the index, unless Docker keeps its images in containerd.
        ("manifest.json", json!([{ "Config": config.path, "RepoTags": [name], "Layers": paths }])),
    ] {
        fs::write(layout.join(file), content.to_string())?;
    }
    Ok(())
}

/// A file of the layout that is named by its digest.
struct Blob {
    /// The path of the file, relative to the layout.
    path: String,
    descriptor: Value,
}

impl Blob {
    fn write(layout: &Path, media_type: &str, bytes: &[u8]) -> Result<Self> {
        let digest = sha256(bytes);
        let path = format!("{BLOBS}/{digest}");
        fs::write(layout.join(&path), bytes)?;
        let descriptor = json!({ "mediaType": media_type, "digest": format!("sha256:{digest}"), "size": bytes.len() });
        Ok(Self { path, descriptor })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCKERFILE: &str = include_str!("../../../packaging/docker/Dockerfile");

    #[test]
    fn the_image_has_the_settings_and_paths_of_the_dockerfile() {
        let (_, stage) = DOCKERFILE.split_once(&format!("FROM debian:{SUITE}-slim\n")).unwrap();
        let settings = container_settings();
        // The Dockerfile inherits PATH from Debian's image.
        let mut expected = json!({ "Env": [settings["Env"][0]] });
        let mut copied_to = Vec::new();
        for (instruction, value) in stage.lines().filter_map(|line| line.split_once(' ')) {
            match instruction {
                "" | "#" | "RUN" => {}
                "COPY" => copied_to.push(value.rsplit(' ').next().unwrap().trim_matches('/')),
                "USER" => expected["User"] = json!(value),
                "WORKDIR" => expected["WorkingDir"] = json!(value),
                "VOLUME" => expected["Volumes"][value] = json!({}),
                "ENV" => expected["Env"].as_array_mut().unwrap().push(json!(value)),
                "EXPOSE" => expected["ExposedPorts"][format!("{value}/tcp")] = json!({}),
                "ENTRYPOINT" => expected["Entrypoint"] = value.parse().unwrap(),
                "CMD" => expected["Cmd"] = value.parse().unwrap(),
                "HEALTHCHECK" => {
                    let (option, command) = value.split_once("s CMD ").unwrap();
                    let seconds: u64 =
                        option.strip_prefix("--start-period=").unwrap().parse().unwrap();
                    expected["Healthcheck"] = json!({ "Test": ["CMD-SHELL", command], "StartPeriod": seconds * 1_000_000_000 });
                }
                other => panic!("the image has nothing for {other}"),
            }
        }
        assert_eq!(settings, expected);
        assert_eq!(copied_to, [PROGRAMS, DOCUMENTS]);
        let user = settings["User"].as_str().unwrap();
        let home = settings["WorkingDir"].as_str().unwrap();
        assert!(
            include_str!("../../../packaging/docker/base")
                .contains(&format!(":{user}:999::{home}:"))
        );
    }

    #[test]
    fn the_index_and_the_manifest_for_docker_lead_to_the_same_blobs() {
        let top = tempfile::tempdir().unwrap();
        let layer = top.path().join("layer.tar");
        fs::write(&layer, "files").unwrap();
        write_layout(top.path(), &[&layer], DistTarget::Arm64).unwrap();
        let read = |path: &str| fs::read(top.path().join(path)).unwrap();
        let parse = |path: &str| serde_json::from_slice::<Value>(&read(path)).unwrap();
        let checked_path = |descriptor: &Value| {
            let path =
                format!("blobs/{}", descriptor["digest"].as_str().unwrap().replace(':', "/"));
            assert!(path.ends_with(&sha256(&read(&path))));
            assert_eq!(descriptor["size"], read(&path).len());
            path
        };
        let manifest = parse(&checked_path(&parse("index.json")["manifests"][0]));
        let config = parse(&checked_path(&manifest["config"]));
        assert_eq!(config["architecture"], "arm64");
        assert_eq!(config["rootfs"]["diff_ids"], json!([format!("sha256:{}", sha256(b"files"))]));
        let docker = parse("manifest.json");
        assert_eq!(docker[0]["Config"], checked_path(&manifest["config"]));
        assert_eq!(docker[0]["Layers"], json!([checked_path(&manifest["layers"][0])]));
    }

    #[test]
    fn a_program_that_cannot_start_in_the_image_is_refused() {
        assert!(check_glibc(GLIBC_MINOR).is_ok());
        assert!(check_glibc(GLIBC_MINOR + 1).is_err());
    }
}

//! Programs that keep their files in the node, configured as docs/reference/recipes.md says.
//!
//! Each test runs the commands of a recipe in a shell with its own home folder, and then the program. It does so for two machines: the
//! second gets from the node what the first one has built.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::origins::Origin;
use crate::process::{Client, Node};

/// As the recipes write it.
const TOKEN: &str = "s3cret";

/// Makes a wheel: pip takes no folder of files.
const WHEEL: &str = "\
import sys, zipfile
with zipfile.ZipFile(sys.argv[1], 'w') as wheel:
    info = 'demo-1.0.dist-info/'
    wheel.writestr('demo.py', 'answer = 42\\n')
    wheel.writestr(info + 'METADATA', 'Metadata-Version: 2.1\\nName: demo\\nVersion: 1.0\\n')
    wheel.writestr(info + 'WHEEL', 'Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\nTag: py3-none-any\\n')
    wheel.writestr(info + 'RECORD', 'demo.py,,\\n' + ''.join(info + n + ',,\\n' for n in ('METADATA', 'WHEEL', 'RECORD')))
";

/// A node, and machines that use it.
struct Site {
    node: Node,
    /// Receives the programs' requests to all other hosts.
    outside: Origin,
    dir: TempDir,
}

impl Site {
    fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("token"), TOKEN).unwrap();
        let token_file = dir.path().join("token");
        let config =
            block("The node", "toml").replace("\"token\"", &format!("'{}'", token_file.display()));
        fs::write(dir.path().join("straightway.toml"), config).unwrap();
        let config = dir.path().join("straightway.toml");
        let arguments = ["--size", "256MiB", "--config", config.to_str().unwrap()];
        let node = Node::start(&dir.path().join("node.cache"), &arguments);
        Self { node, outside: Origin::start(), dir }
    }

    /// Makes a machine with these files.
    fn machine(&self, name: &str, files: &[(&str, &str)]) -> PathBuf {
        let home = self.dir.path().join(name);
        for (path, content) in files {
            let path = home.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, self.filled_in(content)).unwrap();
        }
        fs::create_dir_all(&home).unwrap();
        home
    }

    /// A text of a recipe for this node.
    fn filled_in(&self, text: &str) -> String {
        text.replace("node:8080", &self.node.data.to_string())
    }

    /// Runs commands on a machine after those of the recipe, and returns what they print.
    fn run(&self, home: &PathBuf, recipe: &str, commands: &str) -> String {
        self.run_changed(home, recipe, commands, &[])
    }

    /// `run`, with texts of the recipe replaced that a test cannot take as they are.
    fn run_changed(
        &self,
        home: &PathBuf,
        recipe: &str,
        commands: &str,
        changes: &[(&str, &str)],
    ) -> String {
        let mut settings = block(recipe, "sh");
        for (from, to) in changes {
            assert!(settings.contains(from), "{recipe}: {from}");
            settings = settings.replace(from, to);
        }
        let script = self.filled_in(&format!("{settings}\n{commands}"));
        let mut shell = Command::new("sh");
        shell.args(["-euc", &script]).current_dir(home).env_clear().env("HOME", home);
        shell.env("PATH", std::env::var_os("PATH").unwrap()).env("LC_ALL", "C.UTF-8");
        for name in ["http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"] {
            shell.env(name, self.outside.url());
        }
        shell.env("no_proxy", "127.0.0.1").env("NO_PROXY", "127.0.0.1");
        let output = shell.output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success(),
            "{recipe}: {printed}\n{errors}\n{:?}",
            self.outside.lines()
        );
        printed + &errors
    }
}

/// The first block of code in this language below a heading of the recipes.
pub(crate) fn block(heading: &str, language: &str) -> String {
    let text = include_str!("../../../../docs/reference/recipes.md");
    let section =
        text.split(&format!("\n## {heading}\n")).nth(1).unwrap_or_else(|| panic!("{heading}"));
    let section = section.split("\n## ").next().unwrap();
    let code = section.split(&format!("```{language}\n")).nth(1);
    code.map_or_default(|code| code.split("```").next().unwrap().to_owned())
}

/// Whether all of these programs are there; if not, says what was not tested.
pub(crate) fn are_there(programs: &[&str]) -> bool {
    let is_missing = |program: &&&str| {
        let found = Command::new("sh").args(["-c", &format!("command -v {program}")]).output();
        !found.is_ok_and(|output| output.status.success())
    };
    let missing = programs.iter().find(is_missing);
    if let Some(program) = missing {
        println!("SKIP {program} is not installed: it was not tried with the node");
    }
    missing.is_none()
}

const C_FILE: (&str, &str) = ("a.c", "int answer(void) { return 42; }\n");

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn ccache_finds_what_another_machine_compiled() {
    if !are_there(&["ccache", "cc"]) {
        return;
    }
    let site = Site::start();
    let compile = "ccache cc -c a.c -o a.o; ccache --print-stats";
    for (machine, hits) in [("first", 0), ("second", 1)] {
        let printed = site.run(&site.machine(machine, &[C_FILE]), "ccache", compile);
        assert!(printed.contains(&format!("remote_storage_hit\t{hits}\n")), "{machine}: {printed}");
    }
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn sccache_finds_what_another_machine_compiled() {
    if !are_there(&["sccache", "cc"]) {
        return;
    }
    let site = Site::start();
    // The second file is stored where there is a folder already.
    for (file, hits) in [("a.c", 0), ("a.c", 1), ("b.c", 0), ("b.c", 1)] {
        let home = site.machine("machine", &[C_FILE, ("b.c", "int other(void) { return 7; }\n")]);
        // Its server keeps the settings of its first call.
        let compile = "export SCCACHE_SERVER_UDS=$HOME/socket; sccache --start-server; sccache cc -c FILE -o out.o; \
                       sccache --show-stats --stats-format=json; echo; sccache --stop-server >/dev/null";
        let printed = site.run(&home, "sccache", &compile.replace("FILE", file));
        let stats = printed.lines().find(|line| line.starts_with('{')).unwrap();
        let stats: serde_json::Value = serde_json::from_str(stats).unwrap();
        let found = stats["stats"]["cache_hits"]["counts"].as_object().unwrap();
        assert_eq!(
            found.values().filter_map(serde_json::Value::as_u64).sum::<u64>(),
            hits,
            "{file}: {printed}"
        );
    }
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn git_and_git_lfs_clone_what_another_machine_pushed() {
    if !are_there(&["git", "git-lfs", "curl"]) {
        return;
    }
    let site = Site::start();
    let identity = "export GIT_AUTHOR_NAME=a GIT_AUTHOR_EMAIL=a@b.example GIT_COMMITTER_NAME=a GIT_COMMITTER_EMAIL=a@b.example";
    let first = site.machine("first", &[("large.bin", "the bytes of a large file")]);
    let push = "git lfs install; git init -q -b main work; git init -q --bare -b main project.git; cd work; git lfs track '*.bin'; \
                mv ../large.bin .; git add .; git commit -qm all; git push -q ../project.git main; \
                git lfs push --all ../project.git; cd ..";
    site.run(&first, "git-lfs", &format!("{identity}\n{push}"));
    site.run(&first, "git", "publish project.git");
    let second = site.machine("second", &[]);
    let clone = site.filled_in("git lfs install; git clone -q http://node:8080/git/project.git");
    site.run(&second, "git-lfs", &clone);
    assert_eq!(fs::read(second.join("project/large.bin")).unwrap(), b"the bytes of a large file");
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn rclone_and_downloaders_get_the_files_of_another_machine() {
    if !are_there(&["rclone", "wget", "lftp", "aria2c"]) {
        return;
    }
    let site = Site::start();
    let files = [("tree/a b.txt", "1"), ("tree/sub/größe&x", "22"), ("tree/sub/deep/c", "333")];
    let first = site.machine("first", &files);
    site.run(
        &first,
        "rclone",
        "rclone copy tree :webdav:tree; rclone check tree :webdav:tree --size-only",
    );
    let second = site.machine("second", &[]);
    site.run(&second, "rclone", "rclone copy :webdav:tree by-rclone");
    let http = site.filled_in("rclone copy --http-url http://node:8080/files/tree/ :http: by-http");
    site.run(&second, "rclone", &http);
    let recipe = "wget, lftp, aria2";
    site.run(
        &second,
        recipe,
        "wget -q -r -np -nH --cut-dirs=2 -R 'index.html*' -P by-wget ${folder}tree/",
    );
    site.run(&second, recipe, "lftp -e 'mirror . by-lftp; exit' ${folder}tree/");
    site.run(&second, recipe, "aria2c -q -d by-aria2 ${folder}tree/sub/deep/c");
    for by in ["by-rclone", "by-http", "by-wget", "by-lftp"] {
        for (path, content) in files {
            let path = second.join(by).join(path.strip_prefix("tree/").unwrap());
            assert_eq!(
                fs::read_to_string(&path).unwrap_or_default(),
                content,
                "{}",
                path.display()
            );
        }
    }
    assert_eq!(fs::read(second.join("by-aria2/c")).unwrap(), b"333");
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn promtool_has_nothing_to_say_about_the_metrics() {
    if !are_there(&["promtool"]) {
        return;
    }
    let site = Site::start();
    let mut client = Client::connect(site.node.admin).unwrap();
    let metrics = client.request("GET", "/metrics", &[("accept", "text/plain")], None).unwrap();
    let home = site.machine("home", &[("metrics", std::str::from_utf8(&metrics.body).unwrap())]);
    let output = Command::new("sh")
        .args(["-c", "promtool check metrics < metrics 2>&1"])
        .current_dir(home)
        .output();
    assert_eq!(String::from_utf8_lossy(&output.unwrap().stdout), "");
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn promtool_accepts_the_alert_rules_and_their_test() {
    if !are_there(&["promtool"]) {
        return;
    }
    for (verb, file) in
        [("check", "../../docs/alerts.yml"), ("test", "tests/fixtures/alerts-test.yml")]
    {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
        let output = Command::new("promtool").args([verb, "rules"]).arg(file).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn bazel_finds_what_another_machine_built() {
    if !are_there(&["bazel"]) {
        return;
    }
    let site = Site::start();
    let build = "genrule(name = \"a\", outs = [\"a.txt\"], cmd = \"echo built > $@\")\n";
    for (machine, expected) in [("first", "1 linux-sandbox"), ("second", "1 remote cache hit")] {
        let home = site.machine(machine, &[("WORKSPACE", ""), ("BUILD", build)]);
        let printed = site.run(
            &home,
            "Bazel",
            "bazel --output_user_root=out build a; bazel --output_user_root=out shutdown",
        );
        assert!(printed.contains(expected) || machine == "first", "{machine}: {printed}");
    }
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn gradle_finds_what_another_machine_built() {
    if !are_there(&["gradle"]) {
        return;
    }
    let site = Site::start();
    let build = "
        @CacheableTask
        class Make extends DefaultTask {
            @OutputFile File made = project.file('made.txt')
            @TaskAction void make() { made.text = 'made' }
        }
        tasks.create('make', Make)
    ";
    let version = Command::new("gradle").arg("--version").output().unwrap().stdout;
    let version = String::from_utf8_lossy(&version).into_owned();
    // Debian's.
    let is_old = version.contains("Gradle 4.") || version.contains("Gradle 5.");
    let changes: &[_] = if is_old { &[("allowInsecureProtocol = true", "")] } else { &[] };
    for (machine, expected) in [("first", ":make\n"), ("second", ":make FROM-CACHE")] {
        let home = site.machine(
            machine,
            &[("settings.gradle", "rootProject.name = 'demo'\n"), ("build.gradle", build)],
        );
        let printed =
            site.run_changed(&home, "Gradle", "export GRADLE_OPTS=\"-Dhttp.proxyHost=127.0.0.1 -Dhttp.proxyPort=9 -Dhttps.proxyHost=127.0.0.1 -Dhttps.proxyPort=9\"; gradle --no-daemon --console=plain -g home make", changes);
        assert!(printed.contains(expected), "{machine}: {printed}");
    }
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn turborepo_finds_what_another_machine_built() {
    if !are_there(&["turbo", "npm"]) {
        return;
    }
    let site = Site::start();
    let files = [
        (
            "package.json",
            "{\"name\": \"demo\", \"packageManager\": \"npm@11.0.0\", \"workspaces\": [\"a\"]}",
        ),
        (
            "a/package.json",
            "{\"name\": \"a\", \"version\": \"1.0.0\", \"scripts\": {\"build\": \"mkdir -p dist && echo built > dist/a\"}}",
        ),
        (
            "turbo.json",
            "{\"tasks\": {\"build\": {\"outputs\": [\"dist/**\"]}}, \"remoteCache\": {\"signature\": true}}",
        ),
    ];
    for (machine, expected) in [("first", "cache miss"), ("second", "cache hit")] {
        let run = "export TURBO_TELEMETRY_DISABLED=1 DO_NOT_TRACK=1 TURBO_REMOTE_CACHE_SIGNATURE_KEY=key; turbo run build";
        let home = site.machine(machine, &files);
        let printed = site.run(&home, "Turborepo", run);
        assert!(printed.contains(expected), "{machine}: {printed}");
        assert!(home.join("a/dist/a").exists(), "{machine}: {printed}");
    }
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn nx_finds_what_another_machine_built() {
    if !are_there(&["nx"]) {
        return;
    }
    let site = Site::start();
    let files = [
        ("package.json", "{\"name\": \"demo\", \"version\": \"1.0.0\"}"),
        ("nx.json", "{\"analytics\": false}"),
        (
            "project.json",
            "{\"name\": \"demo\", \"targets\": {\"build\": {\"cache\": true, \"command\": \"mkdir -p dist && echo built > dist/a\", \"outputs\": [\"{projectRoot}/dist\"]}}}",
        ),
    ];
    for (machine, expected) in [("first", "Successfully ran"), ("second", "remote cache")] {
        let run = "export NX_DAEMON=false NX_NO_CLOUD=true CI=true; \
                   ln -s \"$(dirname \"$(dirname \"$(command -v nx)\")\")\" node_modules; nx run demo:build";
        let home = site.machine(machine, &files);
        let printed = site.run(&home, "Nx", run);
        assert!(printed.contains(expected), "{machine}: {printed}");
        assert!(home.join("dist/a").exists(), "{machine}: {printed}");
    }
}

/// A project with the repositories of the recipe. Plugins are those of Debian, and no other repository is asked.
fn maven_project(name: &str) -> String {
    let debian = "<id>central</id><url>file:///usr/share/maven-repo</url>";
    let more = format!("<repositories>\n<repository>{debian}</repository>");
    let recipe = block("Maven", "xml").replacen("<repositories>", &more, 1);
    format!(
        "<project><modelVersion>4.0.0</modelVersion><groupId>com.example</groupId><artifactId>{name}</artifactId>
        <version>1</version><packaging>pom</packaging>
        <pluginRepositories><pluginRepository>{debian}</pluginRepository></pluginRepositories>
        {recipe}</project>"
    )
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn maven_gets_the_package_that_another_machine_deployed() {
    if !are_there(&["mvn"]) {
        return;
    }
    let plugins = "/usr/share/maven-repo/org/apache/maven/plugins/maven-";
    let newest = |plugin: &str| {
        let versions = fs::read_dir(format!("{plugins}{plugin}-plugin")).ok()?;
        versions.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).max()
    };
    let (Some(deploy), Some(dependency)) = (newest("deploy"), newest("dependency")) else {
        let packages = "libmaven-deploy-plugin-java libmaven-dependency-plugin-java";
        println!("SKIP {packages}: not installed, so Maven was not tried with the node");
        return;
    };
    let site = Site::start();
    let maven = "mvn -q -B -Duser.home=$HOME org.apache.maven.plugins:maven-";
    let first = site
        .machine("first", &[("pom.xml", &maven_project("a")), ("a.jar", "the bytes of a package")]);
    let put = format!(
        "{maven}deploy-plugin:{deploy}:deploy
        {maven}deploy-plugin:{deploy}:deploy-file -DrepositoryId=node -Durl=http://node:8080/maven/ -Dfile=a.jar \
        -DgroupId=com.example -DartifactId=a -Dversion=1 -DgeneratePom=false"
    );
    site.run(&first, "Maven", &put);
    let second = site.machine("second", &[("pom.xml", &maven_project("b"))]);
    let get = format!("{maven}dependency-plugin:{dependency}:get -Dartifact=com.example:a:1");
    site.run(&second, "Maven", &get);
    let package = second.join(".m2/repository/com/example/a/1");
    assert_eq!(fs::read(package.join("a-1.jar")).unwrap(), b"the bytes of a package");
    let project = fs::read(first.join("pom.xml")).unwrap();
    assert!(fs::read(package.join("a-1.pom")).unwrap() == project);
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn nix_gets_the_signed_package_that_another_machine_stored() {
    if !are_there(&["nix"]) {
        return;
    }
    let site = Site::start();
    // Stores below the home, without the build users group.
    let store = "export NIX_REMOTE=$HOME/root; export NIX_CONFIG=\"$NIX_CONFIG
        build-users-group =
        experimental-features = nix-command\"\n";
    let put = "nix-store --generate-binary-cache-key node secret public; nix-store --add file > path; \
               nix copy --to \"http://node:8080/nix?secret-key=$HOME/secret\" $(cat path)";
    let get = "nix-store --realise $(cat ../first/path) --option substituters http://node:8080/nix \
               --option trusted-public-keys \"$(cat ../first/public)\" >/dev/null; cat root/$(cat ../first/path)";
    let host = [("machine node ", "machine 127.0.0.1 ")];
    let first = site.machine("first", &[("file", "the bytes of a package")]);
    site.run_changed(&first, "Nix", &format!("{store}{put}"), &host);
    let printed =
        site.run_changed(&site.machine("second", &[]), "Nix", &format!("{store}{get}"), &host);
    assert!(printed.starts_with("the bytes of a package"), "{printed}");
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn pip_installs_the_wheel_that_another_machine_stored() {
    if !are_there(&["python3", "pip3", "curl"]) {
        return;
    }
    let site = Site::start();
    let put = "python3 wheel.py demo-1.0-py3-none-any.whl; \
               curl -fsS -H \"Authorization: Bearer s3cret\" -T demo-1.0-py3-none-any.whl http://node:8080/wheels/";
    site.run(&site.machine("first", &[("wheel.py", WHEEL)]), "Python wheels", put);
    let second = site.machine("second", &[]);
    // The null device is the one file that keeps pip from reading others.
    let get = "export PIP_CONFIG_FILE=/dev/null PIP_DISABLE_PIP_VERSION_CHECK=1; \
               pip3 install --no-cache-dir --no-index --target site demo";
    site.run(&second, "Python wheels", get);
    assert_eq!(fs::read_to_string(second.join("site/demo.py")).unwrap(), "answer = 42\n");
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn davfs2_reads_the_files_of_another_machine() {
    if !are_there(&["mount.davfs"]) {
        return;
    }
    let user = Command::new("id").arg("-u").output().unwrap().stdout;
    if user != b"0\n" {
        println!("SKIP davfs2: only root may mount, so it was not tried with the node");
        return;
    }
    if !Path::new("/dev/fuse").exists() {
        println!(
            "SKIP davfs2: /dev/fuse is missing, as in many containers, so it was not tried with the node"
        );
        return;
    }
    let site = Site::start();
    let mount =
        "mkdir m; mount -t davfs -o conf=$HOME/conf http://node:8080/ m; trap 'umount m' EXIT\n";
    let settings = [("/etc/davfs2/davfs2.conf", "conf")];
    let first = site.machine("first", &[("file", "the bytes of a file")]);
    let put = format!("{mount} mkdir m/folder; cp file m/folder/file");
    site.run_changed(&first, "davfs2", &put, &settings);
    let get = format!("{mount} cat m/folder/file; rm m/folder/file");
    let printed = site.run_changed(&site.machine("second", &[]), "davfs2", &get, &settings);
    assert!(printed.starts_with("the bytes of a file"), "{printed}");
}

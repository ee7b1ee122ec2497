//! Runs the shell examples of README.md and docs/. CONTRIBUTING.md says how to write them.
mod osv;
mod page;
mod reader;
mod rewrite;
mod stand_in;

use std::fs;
use std::path::PathBuf;

use page::Kind;
use reader::Reader;

fn top() -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "../.."].iter().collect()
}

/// Returns the number of commands that it ran.
fn run(path: &str) -> usize {
    run_text(path, &fs::read_to_string(top().join(path)).unwrap())
}

fn run_text(path: &str, text: &str) -> usize {
    let steps = page::steps(text);
    if !steps.is_empty() {
        let mut reader = Reader::new(path);
        for step in &steps {
            reader.run(step);
        }
    }
    steps.len()
}

macro_rules! pages {
    ($($test:ident: $path:literal,)*) => {
        const PAGES: &[&str] = &[$($path),*];

        $(#[test]
        fn $test() {
            assert!(run($path) > 0, "it has no example to run");
        })*
    };
}

pages! {
    readme: "README.md",
    air_gapped: "docs/guides/air-gapped.md",
    bad_release: "docs/guides/bad-release.md",
    build_cache: "docs/guides/build-cache.md",
    clients: "docs/guides/clients.md",
    cluster: "docs/guides/cluster.md",
    disks: "docs/guides/disks.md",
    monitoring: "docs/guides/monitoring.md",
    private_mirror: "docs/guides/private-mirror.md",
    publishing: "docs/guides/publishing.md",
    reverse_proxy: "docs/guides/reverse-proxy.md",
    routine: "docs/guides/routine.md",
    artifacts: "docs/reference/artifacts.md",
    events: "docs/reference/events.md",
    http: "docs/reference/http.md",
    lock_files: "docs/reference/lock-files.md",
    recipes: "docs/reference/recipes.md",
    settings: "docs/reference/settings.md",
}

fn pages_in(folder: &str) -> impl Iterator<Item = String> {
    let files = fs::read_dir(top().join(folder)).unwrap().map(|entry| entry.unwrap().path());
    let pages = files.filter(|path| path.extension().is_some_and(|ending| ending == "md"));
    pages.map(move |path| format!("{folder}/{}", path.file_name().unwrap().display()))
}

#[test]
fn all_other_pages() {
    let folders = ["docs", "docs/guides", "docs/internals", "docs/reference"];
    for path in folders.into_iter().flat_map(pages_in) {
        if !PAGES.contains(&path.as_str()) {
            run(&path);
        }
    }
}

#[test]
fn every_guide_starts_a_node_with_its_settings_file() {
    let without_node =
        ["docs/guides/clients.md", "docs/guides/kubernetes.md", "docs/guides/libraries.md"];
    for path in pages_in("docs/guides").filter(|path| !without_node.contains(&path.as_str())) {
        let steps = page::steps(&fs::read_to_string(top().join(&path)).unwrap());
        let kinds = steps.iter().map(|step| page::kind(&step.script));
        let mut later = kinds.skip_while(|kind| *kind != Kind::Settings);
        assert!(later.any(|kind| kind == Kind::Serve), "{path}");
    }
}

#[test]
fn an_example_may_watch_requests() {
    run_text("a page", "```sh\nstraightway watch --requests\n```\n");
}

#[test]
#[should_panic(expected = "a page:2 failed")]
fn an_error_status_fails_an_example() {
    run_text("a page", "```sh\ncurl http://127.0.0.1:8080/missing\necho done\n```\n");
}

#[test]
#[should_panic(expected = "a page:2 does not print")]
fn output_that_is_not_produced_fails_an_example() {
    run_text("a page", "```console\n$ echo miss\nhit\n```\n");
}

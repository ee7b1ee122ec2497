//! `import --repair` of content that needs a login.
use super::{COMMIT, LOGIN, done, file, hub};
use crate::origins::site::Site;
use crate::support::pattern;

const SET: &str = "huggingface:datasets/org/set";

fn damage(site: &mut Site, content: &[u8]) {
    site.restart_with_cache(|cache| {
        let offsets: Vec<_> = memchr::memmem::find_iter(cache, content).collect();
        for offset in offsets {
            cache[offset] ^= 1;
        }
    });
}

fn keep_with_login(site: &Site, flags: &[&str]) {
    let mut warm = site.command(&["warm", SET, "--keep", "forever"]);
    done(warm.args(flags).env("HF_TOKEN", "hf_me").output().unwrap());
}

#[test]
fn a_repair_gives_a_gated_file_no_new_reader() {
    let large = pattern(1, 100_000);
    let hub = hub(large.clone());
    let mut site = Site::connected(&format!("mirror = ['huggingface={}']", hub.url()));
    keep_with_login(&site, &[]);
    let backup = site.export(&["--kept"]);
    site.go_offline();
    // The header is in the entry that proves the login's right to the file.
    for (content, is_mended) in [(&large[..64], true), (b"x-repo-commit", false)] {
        damage(&mut site, content);
        let report = site.run(&["import", &backup, "--repair", "--json"]);
        assert_eq!(file(&site.node, "large", &[]), None);
        assert_eq!(file(&site.node, "large", &[LOGIN]).is_some(), is_mended, "{report}");
        assert_eq!(report.contains("still missing"), !is_mended, "{report}");
    }
}

#[test]
fn a_repair_opens_no_file_that_a_login_has_added_to_an_import() {
    let hub = hub(pattern(1, 100_000));
    let settings = format!("mirror = ['huggingface={}']", hub.url());
    let first = Site::connected(&settings);
    keep_with_login(&first, &["--include", "small"]);
    let mut site = Site::connected(&settings);
    site.run(&["import", &first.export(&["--kept"]), "--keep", "forever"]);
    keep_with_login(&site, &[]);
    assert!(file(&site.node, "large", &[]).is_none());
    let backup = site.export(&["--kept"]);
    damage(&mut site, b"x-repo-commit");
    site.run(&["import", &backup, "--repair"]);
    assert!(file(&site.node, "large", &[]).is_none(), "the repair has opened it");
}

#[test]
fn a_repair_opens_no_import_to_another_route() {
    let hub = hub(pattern(1, 100_000));
    let route = format!("[[route]]\nmirror = 'huggingface'\norigin = '{}'\n", hub.url());
    let first = Site::connected(&route);
    keep_with_login(&first, &[]);
    let backup = first.export(&["--kept"]);
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&token, "hf_me").unwrap();
    let mut site = Site::offline(&format!(
        "{route}{route}path = '/team/'\ncredentials_file = '{}'\n",
        token.path().display()
    ));
    site.run(&["import", &backup, "--route", "/team/", "--keep", "forever"]);
    damage(&mut site, b"x-repo-commit");
    for flags in [&[][..], &["--route", "/team/"]] {
        site.run(&[&["import", &backup, "--repair"], flags].concat());
        assert!(file(&site.node, "large", &[]).is_none(), "the repair has opened it");
    }
    assert_eq!(site.get(&format!("/team/datasets/org/set/resolve/{COMMIT}/large")).status, 200);
}

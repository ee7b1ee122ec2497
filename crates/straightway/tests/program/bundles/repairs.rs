//! `import --repair` of content that needs a login.
use super::{LOGIN, done, file, hub};
use crate::origins::site::Site;
use crate::support::pattern;

#[test]
fn a_repair_gives_a_gated_file_no_new_reader() {
    let large = pattern(1, 100_000);
    let hub = hub(large.clone());
    let mut site = Site::connected(&format!("mirror = ['huggingface={}']", hub.url()));
    let mut warm = site.command(&["warm", "huggingface:datasets/org/set", "--keep", "forever"]);
    done(warm.env("HF_TOKEN", "hf_me").output().unwrap());
    let backup = site.export(&["--kept"]);
    site.go_offline();
    // The header is in the entry that proves the login's right to the file.
    for (content, is_mended) in [(&large[..64], true), (b"x-repo-commit", false)] {
        site.restart_with_cache(|cache| {
            let offsets: Vec<_> = memchr::memmem::find_iter(cache, content).collect();
            for offset in offsets {
                cache[offset] ^= 1;
            }
        });
        let report = site.run(&["import", &backup, "--repair", "--json"]);
        assert_eq!(file(&site.node, "large", &[]), None);
        assert_eq!(file(&site.node, "large", &[LOGIN]).is_some(), is_mended, "{report}");
        assert_eq!(report.contains("still missing"), !is_mended, "{report}");
    }
}

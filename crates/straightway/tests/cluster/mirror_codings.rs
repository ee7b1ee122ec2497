//! Members pass a compressed page to each other, and each decodes it for its own clients.
use straightway_testing::origin::{Origin, Reply};

use crate::stripes::{config, start};

#[test]
fn every_member_sends_both_codings_of_a_page() {
    let origin = Origin::start();
    let text = "v1.0.0\n".repeat(1000).into_bytes();
    origin.answers("/demo/@v/list", [Reply::ok(text.clone()).with("etag: \"1\"")]);
    let config = config(&format!("[[route]]\nmirror = \"go\"\norigin = \"{}\"\n", origin.url()));
    let nodes = start(&config, Vec::new());
    nodes.wait_until_all_hear_each_other();
    for member in 0..3 {
        let packed = nodes.get(member, "/go/demo/@v/list", &[("accept-encoding", "gzip")]);
        assert_eq!(packed.header("content-encoding"), Some("gzip"));
        assert_eq!(packed.header("etag"), Some("W/\"%221%22%gzip\""));
        assert!(nodes.get(member, "/go/demo/@v/list", &[]).body == text);
    }
}

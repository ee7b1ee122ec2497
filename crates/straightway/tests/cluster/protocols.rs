//! Folders, WebDAV and Bazel's results in a cluster: all members answer alike.
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use crate::nodes::Nodes;

#[test]
fn each_member_lists_what_another_one_was_given() {
    let nodes = Nodes::start_with(3, &["--web", "--protocol", "bazel"]);
    for (at, path) in ["/d/a", "/d/b/1", "/d/b/2"].into_iter().enumerate() {
        assert_eq!(nodes.client(at).put(path, b"body").expect("an answer"), 201);
    }
    // It names an output in the stdout field: SHA-256 in hex, and the size 4.
    let output = "230d8358dc8e8890b4c58deeb62912ee2f20357ae92a5cc861b98e68fe31acb5";
    let result = [&[6 << 3 | 2, 68, 1 << 3 | 2, 64][..], output.as_bytes(), &[2 << 3, 4]].concat();
    assert_eq!(nodes.client(0).put("/ac/1", &result).expect("an answer"), 201);
    for at in 0..3 {
        nodes.wait_for("it knows all objects", |nodes| nodes.get(at, "/d/b/2", &[]).status == 200);
        nodes.wait_for("it lists them", |nodes| {
            let list = nodes.get(at, "/d/", &[("accept", "application/json")]);
            let list = String::from_utf8_lossy(&list.body).into_owned();
            list.contains("\"size\":4")
                && list.contains("\"name\":\"b\"")
                && !list.contains("\"1\"")
        });
        let answer = nodes.client(at).request("PROPFIND", "/d/b", &[("depth", "1")], None);
        let answer = answer.expect("an answer");
        assert_eq!(answer.status, 207);
        assert_eq!(String::from_utf8_lossy(&answer.body).matches("<D:href>").count(), 3);
        assert_eq!(nodes.get(at, "/ac/1", &[]).status, 404, "an output is missing");
    }
    let path = format!("/cas/{output}");
    assert_eq!(nodes.client(1).put(&path, b"body").expect("an answer"), 201);
    for at in 0..3 {
        nodes.wait_for("the result is whole", |nodes| nodes.get(at, "/ac/1", &[]).body == result);
    }
}

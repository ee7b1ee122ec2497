//! The hub's `POST`s that only read need the rights of a `GET`.
use super::node::Mirror;
use crate::origins::{Origin, Reply};
use crate::process::Client;

const PATHS_INFO: &str = "/api/datasets/org/rows/paths-info/main";

#[test]
fn only_a_query_gets_the_credentials_of_the_route_and_needs_no_right_to_write() {
    let hub = Origin::start();
    let dir = tempfile::tempdir().unwrap();
    let [team, reader, writer] = ["team", "reader", "writer"].map(|name| {
        std::fs::write(dir.path().join(name), format!("{name}-0123456789abcdef")).unwrap();
        dir.path().join(name).display().to_string()
    });
    hub.otherwise(|asked| {
        Reply::ok(asked.field("authorization").unwrap_or("none").to_owned()).with("set-cookie: a=b")
    });
    let routes = format!(
        "private = ['/huggingface/']\n[[token]]\nfile = '{reader}'\naccess = 'read'\n[[token]]\nfile = '{writer}'\n\
         [[route]]\nmirror = 'huggingface'\norigin = '{}'\ncredentials_file = '{team}'",
        hub.url()
    );
    let mirror = Mirror::start(&routes, &["--size", "64MiB"]);
    let post = |path: &str, token: &str| {
        let target = format!("/huggingface{path}");
        let token = format!("Bearer {token}-0123456789abcdef");
        let mut client = Client::connect(mirror.node.data).unwrap();
        client.request("POST", &target, &[("authorization", &token)], Some(b"paths=a")).unwrap()
    };
    let answer = post(PATHS_INFO, "reader");
    assert_eq!(
        (answer.text(), answer.header("set-cookie")),
        ("Bearer team-0123456789abcdef", None)
    );
    assert_eq!(hub.asked(PATHS_INFO)[0].body, b"paths=a");
    assert_eq!(post(PATHS_INFO, "stranger").status, 401);
    for change in ["/api/datasets/org/rows/commit/main", &format!("{PATHS_INFO}%2F..%2F..%2Flike")]
    {
        assert_eq!(post(change, "reader").status, 403);
        assert_eq!(post(change, "writer").text(), "none");
    }
}

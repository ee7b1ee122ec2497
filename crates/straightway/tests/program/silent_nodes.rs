//! How long a command waits for a node that does not answer.
use http::{HeaderMap, Method};
use straightway::client::{Client, ClientError};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;

#[tokio::test]
async fn only_requests_that_work_on_each_file_get_half_an_hour() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client =
        Client::new(&format!("http://{}", listener.local_addr().unwrap()), None, None).unwrap();
    for (method, path, limit_secs) in [
        (Method::GET, "/api/artifacts?name=a", 1800),
        (Method::DELETE, "/api/keeps?name=a", 1800),
        (Method::GET, "/api/stats", 60),
    ] {
        let silent_node = async {
            let (mut connection, _) = listener.accept().await.unwrap();
            connection.read_u8().await.unwrap();
            // The clock now jumps to the client's timeout.
            tokio::time::pause();
            connection
        };
        let (reply, _connection) =
            tokio::join!(client.send(method, path, HeaderMap::new(), None), silent_node);
        assert!(
            matches!(reply, Err(ClientError::Silent { seconds, .. }) if seconds == limit_secs),
            "{path}: {reply:?}"
        );
        tokio::time::resume();
    }
}

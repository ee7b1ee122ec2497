//! Bodies that are read into the caller's memory, from hyper or from the socket.
use std::time::Duration;

use bytes::Bytes;
use futures_util::{TryStreamExt as _, stream};
use http::Method;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::sync::oneshot;

use super::mock::*;
use crate::upstream::{BodyReader, OriginError};

/// A response that announces `len` bytes.
fn announcing(version: &str, fields: &str, len: usize, body: &str) -> MockAction {
    answer(format!("HTTP/{version} 200 OK\r\n{fields}Content-Length: {len}\r\n\r\n{body}"))
}

fn chunked(body: &str) -> MockAction {
    let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
    answer(format!("{head}{:x}\r\n{body}\r\n0\r\nLate: 1\r\n\r\n", body.len()))
}

#[tokio::test]
async fn bodies_of_every_kind_arrive_whole_over_one_connection() -> Result {
    let bodies = [300_000, 0, 64 * 1024, 64 * 1024 - 1, 1_000_000, 140_000, 10].map(text);
    let mut script: Vec<_> = bodies.iter().map(|body| ok(body)).collect();
    // It enlarges hyper's buffer, so that hyper may read all of the next body together with its head.
    script[4] = chunked(&bodies[4]);
    let mut origin = MockOrigin::start(vec![script]).await?;
    let client = client()?;
    let route = route(vec![origin.address()]);
    for body in &bodies {
        let (found, error) = read(open(&client, &route).await?).await;
        assert!(found == *body && error.is_none(), "{} bytes: {error:?}", body.len());
        assert_eq!(origin.next().await?.0, 0);
    }
    Ok(())
}

#[tokio::test]
async fn a_long_body_that_breaks_off_or_stalls_ends_with_an_error() -> Result {
    let body = text(200_000);
    let short = announcing("1.1", "", body.len() + 1, &body);
    let origin =
        MockOrigin::start(vec![vec![short.clone()], vec![short, MockAction::Hang]]).await?;
    let client = client()?;
    let mut route = route(vec![origin.address()]);
    let (found, error) = read(open(&client, &route).await?).await;
    assert!(found == body && matches!(error, Some(OriginError::Broken(_))), "{error:?}");
    route.settings.stall_timeout = Duration::from_millis(50);
    let (found, error) = read(open(&client, &route).await?).await;
    assert!(body.starts_with(&found) && matches!(error, Some(OriginError::TimedOut)), "{error:?}");
    Ok(())
}

#[tokio::test]
async fn a_connection_that_the_server_will_close_is_not_used_again() -> Result {
    let body = text(200_000);
    for (version, fields) in [("1.1", "Connection: close\r\n"), ("1.0", "")] {
        let first = vec![announcing(version, fields, body.len(), &body), ok("used again")];
        let origin = MockOrigin::start(vec![first, vec![ok("next")]]).await?;
        let client = client()?;
        let route = route(vec![origin.address()]);
        assert!(read(open(&client, &route).await?).await.0 == body);
        assert_eq!(fetch(&client, &route).await?, "next", "{version} {fields}");
    }
    Ok(())
}

#[tokio::test]
async fn bytes_beyond_a_long_body_are_not_the_next_response() -> Result {
    let body = text(140_000);
    let forged = format!("{body}HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nforged");
    // The surplus stays in the socket. If an earlier body has enlarged hyper's buffer, hyper may find it instead.
    for earlier in [ok(""), chunked(&text(1_000_000))] {
        let first = vec![earlier, announcing("1.1", "", body.len(), &forged), MockAction::Hang];
        let origin = MockOrigin::start(vec![first, vec![ok("next")]]).await?;
        let client = client()?;
        let route = route(vec![origin.address()]);
        fetch(&client, &route).await?;
        assert!(read(open(&client, &route).await?).await.0 == body);
        assert_eq!(fetch(&client, &route).await?, "next");
    }
    Ok(())
}

#[tokio::test]
async fn an_upload_goes_on_while_a_long_response_is_read() -> Result {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let route = route(vec![server(listener.local_addr()?.port())]);
    tokio::spawn(async move {
        let mut stream = BufReader::new(listener.accept().await?.0);
        let mut line = String::new();
        stream.read_line(&mut line).await?;
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 200000\r\n\r\n").await?;
        while line != "upload\r\n" {
            line.clear();
            if stream.read_line(&mut line).await? == 0 {
                return Ok(());
            }
        }
        stream.write_all(text(200_000).as_bytes()).await?;
        // Closing with unread bytes would reset the connection.
        stream.read_to_string(&mut line).await.map(drop)
    });
    let (release, upload) = oneshot::channel();
    let upload = StreamBody::new(stream::once(upload).map_ok(Frame::data).map_err(Into::into));
    let request = request(Method::POST, "")?.map(|_| upload.boxed_unsync());
    let reader = BodyReader::new(client()?.send(&route, request).await?.into_body());
    release.send(Bytes::from("upload")).map_err(|_| "the upload was dropped")?;
    assert!(read(reader).await.0 == text(200_000));
    Ok(())
}

//! Handling of valid and invalid responses of origins.
use std::time::Duration;

use bytes::Bytes;
use http::header::VIA;
use http::{Method, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use super::mock::*;
use crate::upstream::{OriginBody, OriginError};

#[tokio::test]
async fn requests_go_out_as_they_are() -> Result {
    let mut origin = MockOrigin::start(vec![vec![ok("body")]]).await?;
    let mut request = get()?;
    *request.uri_mut() = "/a%3Fb/../c//?d=%zz".parse()?;
    client()?.send(&route(vec![origin.address()]), request).await?;
    let (_, head) = origin.next().await?;
    assert!(
        head.starts_with("GET /a%3Fb/../c//?d=%zz HTTP/1.1\r\nhost: example.org\r\n"),
        "{head}"
    );
    Ok(())
}

#[tokio::test]
async fn a_request_that_comes_back_from_the_origin_is_refused() -> Result {
    let mut origin = MockOrigin::start(vec![vec![ok("")]]).await?;
    let client = client()?;
    let route = route(vec![origin.address()]);
    client.send(&route, get()?).await?;
    let (_, head) = origin.next().await?;
    let via = head.lines().find_map(|line| line.strip_prefix("via: ")).ok_or("no Via")?;
    let mut request = get()?;
    request.headers_mut().insert(VIA, via.parse()?);
    // Another thread's client recognises it as well.
    let result = client.for_another_thread().send(&route, request).await;
    assert!(matches!(result, Err(OriginError::Loop)), "{result:?}");
    Ok(())
}

#[tokio::test]
async fn the_end_of_a_body_is_certain_if_the_origin_says_so() -> Result {
    for (response, certain, body) in [
        ("Content-Length: 4\r\n\r\nbody", true, "body"),
        ("Transfer-Encoding: chunked\r\n\r\n4\r\nbody\r\n0\r\n\r\n", true, "body"),
        (
            "Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nbody\r\n0\r\n\r\n",
            true,
            "body",
        ),
        ("\r\nbody", false, "body"),
        ("Transfer-Encoding: other\r\nContent-Length: 1\r\n\r\nbody", false, "body"),
        ("Content-Length: 0\r\n\r\n", true, ""),
    ] {
        let origin =
            MockOrigin::start(vec![vec![answer(format!("HTTP/1.1 200 OK\r\n{response}"))]]).await?;
        let answer = client()?.send(&route(vec![origin.address()]), get()?).await?;
        assert_eq!(answer.body().can_detect_truncation(), certain, "{response}");
        assert_eq!(answer.into_body().collect().await?.to_bytes(), body, "{response}");
    }
    Ok(())
}

#[tokio::test]
async fn a_body_that_is_cut_off_ends_with_an_error() -> Result {
    for response in [
        "Content-Length: 5\r\n\r\nbody",
        "Transfer-Encoding: chunked\r\n\r\n4\r\nbody\r\n",
        "Transfer-Encoding: chunked\r\n\r\n4\r\nbody\r\n0\r\n",
        "Transfer-Encoding: chunked\r\n\r\n4\r\nbody\r\nx\r\n",
    ] {
        let origin =
            MockOrigin::start(vec![vec![answer(format!("HTTP/1.1 200 OK\r\n{response}"))]]).await?;
        let answer = client()?.send(&route(vec![origin.address()]), get()?).await?;
        let result = answer.into_body().collect().await;
        assert!(matches!(result, Err(OriginError::Broken(_))), "{response}: {result:?}");
    }
    Ok(())
}

#[tokio::test]
async fn heads_that_make_no_sense_are_refused() -> Result {
    let fields = |count| "X-Field: 1\r\n".repeat(count);
    for (response, accepted) in [
        ("HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n".to_owned(), false),
        ("HTTP/1.1 200 OK\r\nContent-Length: 4, 5\r\n\r\nbody".to_owned(), false),
        ("SSH-2.0-OpenSSH_9.2\r\n\r\n".to_owned(), false),
        (format!("HTTP/1.1 200 OK\r\n{}\r\n", fields(201)), false),
        (format!("HTTP/1.1 200 OK\r\n{}\r\n", fields(200)), true),
        (format!("HTTP/1.1 200 OK\r\nX-A: {}\r\n\r\n", "a".repeat(64 * 1024)), false),
        (format!("HTTP/1.1 200 OK\r\nX-A: {}\r\n\r\n", "a".repeat(63 * 1024)), true),
        // A name before the colon with a space behind it, and a value on two lines.
        ("HTTP/1.1 200 OK\r\nX-A : 1\r\nX-B: 1\r\n 2\r\n\r\n".to_owned(), true),
        ("HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 OK\r\n\r\n".to_owned(), true),
    ] {
        let origin = MockOrigin::start(vec![vec![answer(&response)]]).await?;
        let result = client()?.send(&route(vec![origin.address()]), get()?).await;
        let shown = &response[..response.len().min(100)];
        match result {
            Ok(answer) => assert!(accepted && answer.status() == 200, "{shown}"),
            Err(OriginError::Broken(_)) => assert!(!accepted, "{shown}"),
            Err(other) => panic!("{shown}: {other:?}"),
        }
    }
    Ok(())
}

#[tokio::test]
async fn an_origin_that_sends_nothing_is_late() -> Result {
    let limit = Duration::from_millis(50);
    for (method, body) in [(Method::GET, ""), (Method::PUT, "body")] {
        let origin = MockOrigin::start(vec![vec![MockAction::Hang]]).await?;
        let mut route = route(vec![origin.address()]);
        route.settings.response_timeout = limit;
        let result = client()?.send(&route, request(method, body)?).await;
        assert!(matches!(result, Err(OriginError::TimedOut)), "{result:?}");
    }
    // Here it stops after half of the body: the connection waits for another request.
    let half = answer("HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\nbody");
    let origin = MockOrigin::start(vec![vec![half, MockAction::Hang]]).await?;
    let mut route = route(vec![origin.address()]);
    route.settings.stall_timeout = limit;
    let mut body = client()?.send(&route, get()?).await?.into_body();
    let first = body.frame().await.ok_or("no frame")??;
    assert_eq!(first.into_data().ok().ok_or("no data")?, "body");
    let next = body.frame().await;
    assert!(matches!(next, Some(Err(OriginError::TimedOut))), "{next:?}");
    Ok(())
}

#[tokio::test]
async fn requests_bytes_and_errors_are_counted_by_origin() -> Result {
    let unavailable = answer("HTTP/1.1 503 No\r\nContent-Length: 2\r\n\r\nno");
    let cut_off = answer("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nbody");
    let origin = MockOrigin::start(vec![vec![ok("body"), unavailable, cut_off]]).await?;
    let client = client()?;
    let closed = server(closed_port().await?);
    let route = route(vec![closed, origin.address()]);
    for _ in 0..2 {
        fetch(&client, &route).await?;
    }
    assert!(fetch(&client, &route).await.is_err());
    let mut counted = Vec::new();
    client.counters().add_to(&mut counted);
    let name = format!("http://127.0.0.1:{}", origin.port);
    let (up, down): (Vec<_>, Vec<_>) = counted.into_iter().partition(|c| c.origin == name);
    assert_eq!((up[0].requests, up[0].received_bytes, up[0].faults), (3, 10, [0, 0, 1, 1]));
    assert_eq!(up[0].latency.iter().sum::<u64>(), 3);
    // It is passed over after the first attempt.
    assert_eq!((down[0].requests, down[0].faults), (1, [1, 0, 0, 0]));
    Ok(())
}

/// Uploads 1 GiB to an origin that answers after the head, and then closes the connection or goes on reading. Returns the response, and
/// a task that ends with the number of bytes that the origin has taken.
async fn upload_to(
    answer: &'static str,
    resets: bool,
) -> Result<(Response<OriginBody>, JoinHandle<u64>)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let route = route(vec![server(listener.local_addr()?.port())]);
    let origin = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await?;
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await?);
        }
        stream.write_all(answer.as_bytes()).await?;
        let mut taken = 0;
        let mut buffer = vec![0; 1 << 16];
        if resets {
            // Closing a connection with unread bytes resets it.
            stream.peek(&mut buffer).await?;
        }
        while !resets && let Ok(len @ 1..) = stream.read(&mut buffer).await {
            taken += len as u64;
        }
        std::io::Result::Ok(taken)
    });
    let piece = Bytes::from(vec![0; 1 << 20]);
    let pieces = std::iter::repeat_n(piece, 1024).map(|piece| Ok(Frame::data(piece)));
    let upload = StreamBody::new(futures_util::stream::iter(pieces)).boxed_unsync();
    let request = Request::put("/a").header("host", "example.org").body(upload)?;
    let response = client()?.send(&route, request).await?;
    assert_eq!(response.status(), 413);
    Ok((response, tokio::spawn(async { origin.await.unwrap().unwrap() })))
}

#[tokio::test]
async fn an_origin_may_answer_before_it_has_the_whole_request() -> Result {
    let refusal = "HTTP/1.1 413 Too Large\r\nConnection: close\r\nContent-Length: 2\r\n\r\nno";
    for resets in [false, true] {
        let (response, taken) = upload_to(refusal, resets).await?;
        assert_eq!(response.into_body().collect().await?.to_bytes(), "no");
        assert!(taken.await? < 1 << 30, "the rest was sent after the answer");
    }
    Ok(())
}

#[tokio::test]
async fn a_reset_is_no_proper_end_of_a_response() -> Result {
    let refusal = "HTTP/1.1 413 Too Large\r\nConnection: close\r\n\r\nno";
    let (response, _) = upload_to(refusal, true).await?;
    assert!(response.into_body().collect().await.is_err());
    Ok(())
}

#[tokio::test]
async fn an_upload_ends_when_its_response_is_given_up() -> Result {
    let refusal = "HTTP/1.1 413 Too Large\r\nContent-Length: 100\r\n\r\nno";
    let (response, taken) = upload_to(refusal, false).await?;
    drop(response);
    assert!(taken.await? < 1 << 30, "the rest was sent although the response is not read");
    Ok(())
}

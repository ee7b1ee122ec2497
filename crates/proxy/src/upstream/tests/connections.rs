//! How connections are shared by requests.
use std::time::Duration;

use http_body_util::BodyExt as _;

use super::mock::*;
use crate::route::Route;
use crate::route::RouteSettings;
use crate::upstream::{
    AuthenticatedConnection, ConnectionAuthHandshake, OriginBody, OriginClient, OriginError,
};

#[test]
fn clients_and_bodies_may_move_between_threads() {
    fn check<T: Send + Sync>() {}
    check::<OriginClient>();
    check::<OriginBody>();
}

#[tokio::test]
async fn a_connection_is_used_again_after_each_kind_of_end() -> Result {
    let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n";
    let script = vec![
        ok("a"),
        answer(chunked),
        answer("HTTP/1.1 204 No Content\r\n\r\n"),
        answer("HTTP/1.1 304 Not Modified\r\nContent-Length: 9\r\n\r\n"),
        ok(""),
    ];
    let requests = script.len();
    let mut origin = MockOrigin::start(vec![script]).await?;
    let client = client()?;
    let route = route(vec![origin.address()]);
    for _ in 0..requests {
        fetch(&client, &route).await?;
        assert_eq!(origin.next().await?.0, 0);
    }
    Ok(())
}

#[tokio::test]
async fn a_body_that_is_given_up_closes_its_connection() -> Result {
    let endless = answer("HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\nbody");
    let origin = MockOrigin::start(vec![vec![endless, ok("")], vec![ok("next")]]).await?;
    let client = client()?;
    let route = route(vec![origin.address()]);
    let mut body = client.send(&route, get()?).await?.into_body();
    body.frame().await.ok_or("no frame")??;
    drop(body);
    assert_eq!(fetch(&client, &route).await?, "next");
    Ok(())
}

#[tokio::test]
async fn requests_beyond_the_limit_wait_for_a_connection() -> Result {
    let limit = crate::upstream::pool::MAX_CONNECTIONS;
    let mut origin = MockOrigin::start(vec![vec![ok("x"); 2]; limit]).await?;
    let client = client()?;
    let route = route(vec![origin.address()]);
    let mut bodies = Vec::new();
    for _ in 0..limit {
        bodies.push(client.send(&route, get()?).await?.into_body());
    }
    assert_eq!(origin.count_seen(), limit);
    let hasty =
        RouteSettings { response_timeout: Duration::from_millis(1), ..route.settings.clone() };
    let refused = client.send(&Route::new(hasty), get()?).await;
    assert!(matches!(refused, Err(OriginError::PoolExhausted)), "{refused:?}");
    // The next request gets the first connection that is done. The origin accepts no other.
    let body = bodies.remove(0);
    let (late, first) = tokio::join!(fetch(&client, &route), body.collect());
    assert_eq!((late?, first?.to_bytes()), ("x".to_owned(), "x".into()));
    Ok(())
}

/// Sends a `GET` with credentials, and reads the response. Returns whether it is marked as signed in.
async fn sign_in(
    (client, route): (&OriginClient, &Route),
    credentials: &'static str,
    handshake: &ConnectionAuthHandshake,
) -> Result<bool> {
    let mut request = get()?;
    request.headers_mut().insert("authorization", credentials.parse()?);
    request.extensions_mut().insert(handshake.clone());
    let response = client.send(route, request).await?;
    let is_marked = response.extensions().get::<AuthenticatedConnection>().is_some();
    read(crate::upstream::BodyReader::new(response.into_body())).await;
    Ok(is_marked)
}

#[tokio::test]
async fn a_connection_that_was_signed_in_serves_no_other_request() -> Result {
    for (credentials, signs_in) in [("NTLM a", true), ("negotiate a", true), ("Basic YTpi", false)]
    {
        // The socket of a long body is taken from hyper, and returns to the pool in another way.
        for len in [0, 5, 300_000] {
            let mut origin = MockOrigin::start(vec![vec![ok(&text(len)); 2]; 2]).await?;
            let client = client()?;
            let route = route(vec![origin.address()]);
            let is_marked =
                sign_in((&client, &route), credentials, &ConnectionAuthHandshake::default())
                    .await?;
            assert_eq!(is_marked, signs_in, "{credentials}");
            fetch(&client, &route).await?;
            let connections = [origin.next().await?.0, origin.next().await?.0];
            assert_eq!(connections, [0, usize::from(signs_in)], "{credentials} {len}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn only_the_challenged_client_continues_on_its_connection() -> Result {
    let challenge = answer("HTTP/1.1 401 Unauthorized\r\nContent-Length: 2\r\n\r\nno");
    let scripts = vec![vec![challenge, ok("own"), ok("")], vec![ok(""); 2], vec![ok("")]];
    let mut origin = MockOrigin::start(scripts).await?;
    let client = client()?;
    let route = route(vec![origin.address()]);
    let first = ConnectionAuthHandshake::default();
    let other = ConnectionAuthHandshake::default();
    for (handshake, connection) in [(&first, 0), (&other, 1), (&first, 0), (&first, 2)] {
        assert!(sign_in((&client, &route), "NTLM a", handshake).await?);
        assert_eq!(origin.next().await?.0, connection);
    }
    Ok(())
}

#[tokio::test]
async fn streams_and_long_polls_leave_room_for_other_requests() -> Result {
    let limit = crate::upstream::pool::MAX_STARTING_REQUESTS;
    let stream = answer("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n");
    let mut scripts = vec![vec![stream, MockAction::Hang]; limit];
    scripts.extend(vec![vec![MockAction::Hang]; limit]);
    scripts.push(vec![ok("page")]);
    let mut origin = MockOrigin::start(scripts).await?;
    let client = client()?;
    let route = route(vec![origin.address()]);
    let mut streams = Vec::new();
    let mut polls = Vec::new();
    for _ in 0..limit {
        streams.push(client.send(&route, get()?).await?);
        polls.push(client.send(&route, get()?));
    }
    let page = async {
        for _ in 0..2 * limit {
            origin.next().await?;
        }
        fetch(&client, &route).await
    };
    tokio::select! {
        polls = futures_util::future::join_all(polls) => panic!("they have ended: {polls:?}"),
        page = page => assert_eq!(page?, "page"),
    }
    Ok(())
}

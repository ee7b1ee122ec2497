//! Which origin gets a request, and how often.
use http::Method;
use http_body_util::BodyExt as _;

use super::mock::*;
use crate::route::Route;
use crate::route::{OriginAddress, RouteSettings};
use crate::upstream::OriginError;

#[tokio::test]
async fn a_closed_connection_costs_a_get_nothing() -> Result {
    // The first connection takes the second request and closes without an answer.
    let scripts = vec![vec![ok("one"), answer("")], vec![ok("two")]];
    let mut origin = MockOrigin::start(scripts).await?;
    let client = client()?;
    let route = route(vec![origin.address()]);
    assert_eq!(fetch(&client, &route).await?, "one");
    assert_eq!(fetch(&client, &route).await?, "two");
    let mut connections = Vec::new();
    for _ in 0..3 {
        connections.push(origin.next().await?.0);
    }
    assert_eq!(connections, [0, 0, 1]);
    Ok(())
}

#[tokio::test]
async fn a_request_that_changes_something_is_sent_once() -> Result {
    for (method, body) in [(Method::POST, ""), (Method::POST, "body"), (Method::DELETE, "")] {
        // Both connections close without an answer to the request, whichever it takes.
        let mut first = MockOrigin::start(vec![vec![ok(""), answer("")], vec![answer("")]]).await?;
        let mut second = MockOrigin::start(vec![vec![ok("elsewhere")]]).await?;
        let client = client()?;
        let route = route(vec![first.address(), second.address()]);
        fetch(&client, &route).await?;
        let result = client.send(&route, request(method.clone(), body)?).await;
        assert!(matches!(result, Err(OriginError::Unreachable(_))), "{method} {body}: {result:?}");
        assert_eq!((first.count_seen(), second.count_seen()), (2, 0), "{method} {body}");
    }
    Ok(())
}

#[tokio::test]
async fn the_first_origin_that_can_be_reached_answers() -> Result {
    let dead = server(closed_port().await?);
    let mut alive = MockOrigin::start(vec![vec![ok("a"), ok("b")]]).await?;
    let client = client()?;
    let route = route(vec![dead, alive.address()]);
    // A body that was not begun may go to the next origin.
    let response = client.send(&route, request(Method::PUT, "body")?).await?;
    assert_eq!(response.into_body().collect().await?.to_bytes(), "a");
    let (_, request) = alive.next().await?;
    assert!(request.ends_with("content-length: 4\r\n\r\nbody"), "{request}");
    assert_eq!(fetch(&client, &route).await?, "b");
    Ok(())
}

#[tokio::test]
async fn an_origin_that_closes_at_once_is_passed_over() -> Result {
    let closing = MockOrigin::start(vec![vec![answer("")]]).await?;
    let alive = MockOrigin::start(vec![vec![ok("alive")]]).await?;
    let route = route(vec![closing.address(), alive.address()]);
    assert_eq!(fetch(&client()?, &route).await?, "alive");
    Ok(())
}

#[tokio::test]
async fn origins_that_were_unreachable_are_tried_when_there_is_no_other() -> Result {
    let port = closed_port().await?;
    let client = client()?;
    let route = route(vec![server(port)]);
    let result = client.send(&route, get()?).await;
    assert!(matches!(result, Err(OriginError::Unreachable(_))), "{result:?}");
    let listener = tokio::net::TcpListener::bind(("127.0.0.1", port)).await?;
    let (seen, _requests) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        let (stream, _) = listener.accept().await?;
        play(stream, 0, vec![ok("back")], seen).await
    });
    assert_eq!(fetch(&client, &route).await?, "back");
    Ok(())
}

#[tokio::test]
async fn an_origin_that_answers_on_a_kept_connection_is_not_skipped() -> Result {
    // The only connection that the first origin accepts.
    let first = MockOrigin::start(vec![vec![ok("a"), ok("b"), ok("c")]]).await?;
    let second = MockOrigin::start(vec![vec![ok("elsewhere"); 2]]).await?;
    let client = client()?;
    let alone = route(vec![first.address()]);
    let both = route(vec![first.address(), second.address()]);
    let busy = client.send(&alone, get()?).await?;
    assert_eq!(fetch(&client, &both).await?, "elsewhere");
    busy.into_body().collect().await?;
    assert_eq!(fetch(&client, &alone).await?, "b");
    assert_eq!(fetch(&client, &both).await?, "c");
    Ok(())
}

#[tokio::test]
async fn each_origin_is_asked_under_its_own_name_and_path() -> Result {
    let mut alive = MockOrigin::start(vec![vec![ok("")]]).await?;
    let below = |port, path: &str| match server(port) {
        OriginAddress::Server { scheme, authority, .. } => {
            OriginAddress::Server { scheme, authority, path: Some(path.to_owned()) }
        }
        folder @ OriginAddress::Folder(_) => folder,
    };
    let dead = below(closed_port().await?, "/first/");
    let mut settings = RouteSettings::new(vec![dead, below(alive.port, "/second/")]);
    settings.path = "/pool/".to_owned();
    let route = Route::new(settings);
    let target = route.target("example.org", &"/pool/a?b".parse()?);
    let mut request = get()?;
    *request.uri_mut() = target.path_and_query.into();
    request.headers_mut().insert("host", target.host);
    client()?.send(&route, request).await?;
    let (_, head) = alive.next().await?;
    let expected = format!("GET /second/a?b HTTP/1.1\r\nhost: 127.0.0.1:{}\r\n", alive.port);
    assert!(head.starts_with(&expected), "{head}");
    Ok(())
}

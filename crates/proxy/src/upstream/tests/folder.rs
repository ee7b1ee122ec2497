//! A folder as an origin.
use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::{Method, Response, StatusCode};
use http_body_util::BodyExt as _;

use super::mock::*;
use crate::route::OriginAddress;
use crate::upstream::{OriginBody, OriginError};

/// 6 November 1994, and not on a whole second.
const CHANGED: Duration = Duration::from_nanos(784_111_777_123_456_789);
const DATE: &str = "Sun, 06 Nov 1994 08:49:37 GMT";

fn write(path: &Path, text: impl AsRef<[u8]>, changed: SystemTime) -> Result {
    fs::write(path, text)?;
    File::options().write(true).open(path)?.set_modified(changed)?;
    Ok(())
}

async fn ask(
    folder: &Path,
    method: Method,
    path: &str,
    fields: &[(&'static str, &str)],
) -> Result<Response<OriginBody>> {
    let mut request = request(method, "")?;
    *request.uri_mut() = path.parse()?;
    for (name, value) in fields {
        request.headers_mut().append(*name, value.parse()?);
    }
    Ok(client()?.send(&route(vec![OriginAddress::Folder(folder.to_owned())]), request).await?)
}

async fn text(response: Response<OriginBody>) -> Result<String> {
    Ok(String::from_utf8(response.into_body().collect().await?.to_bytes().to_vec())?)
}

#[tokio::test]
async fn a_file_is_a_response_with_validators() -> Result {
    let folder = tempfile::tempdir()?;
    write(&folder.path().join("a b.deb"), "package", UNIX_EPOCH + CHANGED)?;
    for method in [Method::GET, Method::HEAD] {
        let response = ask(folder.path(), method.clone(), "/a%20b.deb", &[]).await?;
        assert_eq!(response.status(), StatusCode::OK);
        for (name, value) in [
            ("content-type", "application/vnd.debian.binary-package"),
            ("content-length", "7"),
            ("last-modified", DATE),
            ("etag", "\"7-ae1b981c3a4d715\""),
            ("accept-ranges", "bytes"),
            ("cache-control", "no-cache"),
        ] {
            assert_eq!(response.headers()[name], value, "{name}");
        }
        assert!(response.body().can_detect_truncation());
        let expected = if method == Method::GET { "package" } else { "" };
        assert_eq!(text(response).await?, expected);
    }
    // Within the same tick of the clock the file may change again.
    write(&folder.path().join("new"), "", SystemTime::now())?;
    let response = ask(folder.path(), Method::GET, "/new", &[]).await?;
    assert!(response.headers()["etag"].as_bytes().starts_with(b"W/\"0-"), "{response:?}");
    Ok(())
}

#[tokio::test]
async fn a_route_with_a_lifetime_needs_no_validation() -> Result {
    let folder = tempfile::tempdir()?;
    fs::write(folder.path().join("a"), "")?;
    let mut route = route(vec![OriginAddress::Folder(folder.path().to_owned())]);
    route.settings.policy.default_lifetime = Some(Duration::from_mins(1));
    let response = client()?.send(&route, get()?).await?;
    assert_eq!(response.headers().get("cache-control"), None);
    Ok(())
}

#[tokio::test]
async fn conditions_and_ranges_are_applied() -> Result {
    let folder = tempfile::tempdir()?;
    write(&folder.path().join("a"), "0123456789", UNIX_EPOCH + CHANGED)?;
    let tag = "\"a-ae1b981c3a4d715\"";
    let later = "Sun, 06 Nov 1994 08:49:38 GMT";
    for (fields, status, range, body) in [
        (&[("if-none-match", tag)][..], 304, None, ""),
        (&[("if-none-match", "\"b\"")], 200, None, "0123456789"),
        (&[("if-modified-since", DATE)], 304, None, ""),
        (&[("if-modified-since", DATE), ("if-none-match", "\"b\"")], 200, None, "0123456789"),
        (&[("if-match", "\"b\"")], 412, None, ""),
        (&[("range", "bytes=2-4")], 206, Some("bytes 2-4/10"), "234"),
        (&[("range", "bytes=-1")], 206, Some("bytes 9-9/10"), "9"),
        (&[("range", "bytes=2-4"), ("range", "bytes=7-")], 206, Some("bytes 2-4/10"), "234"),
        (&[("range", "bytes=10-")], 416, Some("bytes */10"), ""),
        (&[("range", "bytes=0-0,5-5")], 206, Some("bytes 0-5/10"), "012345"),
        (&[("range", "bytes=2-4"), ("if-range", tag)], 206, Some("bytes 2-4/10"), "234"),
        (&[("range", "bytes=2-4"), ("if-range", DATE)], 206, Some("bytes 2-4/10"), "234"),
        (&[("range", "bytes=2-4"), ("if-range", later)], 200, None, "0123456789"),
        (&[("range", "bytes=2-4"), ("if-range", "\"b\"")], 200, None, "0123456789"),
    ] {
        let response = ask(folder.path(), Method::GET, "/a", fields).await?;
        let found = response.headers().get("content-range").map(|value| value.to_str());
        assert_eq!(found.transpose()?, range, "{fields:?}");
        assert_eq!(response.status(), status, "{fields:?}");
        assert_eq!(text(response).await?, body, "{fields:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_large_file_arrives_in_pieces() -> Result {
    let folder = tempfile::tempdir()?;
    let bytes: Vec<u8> = (0..700_000_u32).map(|at| (at % 251) as u8).collect();
    let path = folder.path().join("a");
    write(&path, &bytes, UNIX_EPOCH + CHANGED)?;
    // Ranges that lie apart are not answered with several parts.
    for fields in [&[][..], &[("range", "bytes=0-0,5000-5000")]] {
        let body = ask(folder.path(), Method::GET, "/a", fields).await?.into_body();
        assert!(body.collect().await?.to_bytes() == bytes, "{fields:?}");
    }
    // A file that changes after its first piece is no whole response.
    let mut body = ask(folder.path(), Method::GET, "/a", &[]).await?.into_body();
    body.frame().await.ok_or("no frame")??;
    write(&path, &bytes, UNIX_EPOCH + CHANGED + Duration::from_nanos(1))?;
    let result = body.collect().await;
    assert!(matches!(result, Err(OriginError::Broken(_))));
    Ok(())
}

#[cfg(unix)]
#[tokio::test]
async fn nothing_outside_the_folder_is_served() -> Result {
    use std::os::unix::fs::symlink;

    let outer = tempfile::tempdir()?;
    let folder = outer.path().join("folder");
    fs::create_dir_all(folder.join("sub"))?;
    fs::create_dir(folder.join("bare"))?;
    fs::write(outer.path().join("secret"), "secret")?;
    fs::write(folder.join("sub/index.html"), "index")?;
    symlink("sub/index.html", folder.join("inside"))?;
    symlink(folder.join("sub"), folder.join("absolute"))?;
    symlink("../secret", folder.join("outside"))?;
    symlink("..", folder.join("up"))?;
    symlink("circle", folder.join("circle"))?;
    for (path, found) in [
        ("/sub/index.html", true),
        ("/sub/", true),
        ("/inside", true),
        ("/absolute/index.html", true),
        ("/sub", false),
        ("/bare/", false),
        ("/sub/index.html/", false),
        ("/missing", false),
        ("/outside", false),
        ("/up/secret", false),
        ("/circle", false),
        ("/../secret", false),
        ("/%2e%2e/secret", false),
        ("/sub/..%2f..%2fsecret", false),
    ] {
        let response = ask(&folder, Method::GET, path, &[]).await?;
        let expected = if found { StatusCode::OK } else { StatusCode::NOT_FOUND };
        assert_eq!(response.status(), expected, "{path}");
        assert_eq!(text(response).await? == "index", found, "{path}");
    }
    Ok(())
}

#[tokio::test]
async fn a_folder_that_is_not_there_gives_way_to_the_next_origin() -> Result {
    let folder = tempfile::tempdir()?;
    let missing = OriginAddress::Folder(folder.path().join("missing"));
    let result = client()?.send(&route(vec![missing.clone()]), get()?).await;
    assert!(matches!(result, Err(OriginError::Unreachable(_))), "{result:?}");
    write(&folder.path().join("a"), "found", UNIX_EPOCH)?;
    let there = OriginAddress::Folder(folder.path().to_owned());
    let route = route(vec![missing, there]);
    assert_eq!(fetch(&client()?, &route).await?, "found");
    let response = client()?.send(&route, request(Method::PUT, "new")?).await?;
    assert_eq!(response.status(), StatusCode::METHOD_NOT_ALLOWED);
    Ok(())
}

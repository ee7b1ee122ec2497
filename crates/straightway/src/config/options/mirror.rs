//! Reads the values of `--mirror`.
use crate::config::settings::RouteSettings;
use crate::config::units::trim_space_and_bom;
use crate::config::values::mirror_route;

/// Parses a `--mirror` value (`KIND` or `KIND=URL`), and inserts its route before the `--origin` route. Repeating a kind with another URL
/// adds an origin to the existing mirror.
pub(super) fn add_mirror(routes: &mut Vec<RouteSettings>, text: &str) -> Result<(), String> {
    let (kind, url) = text.split_once('=').map_or((text, None), |(kind, url)| (kind, Some(url)));
    let kind = trim_space_and_bom(kind);
    // Not repeated, because a URL may hold a password.
    if kind.contains([':', '/', '@']) {
        return Err("write the kind before the URL, such as pypi=https://index.example".into());
    }
    let origin = url.map(|url| trim_space_and_bom(url).parse()).transpose()?;
    let route = mirror_route(kind, origin.into_iter().collect())?;
    let preset = |route: &RouteSettings| route.mirror.as_ref().map(|mirror| mirror.preset);
    let Some(earlier) = routes.iter_mut().find(|earlier| preset(earlier) == preset(&route)) else {
        let place = routes.iter().take_while(|route| route.mirror.is_some()).count();
        routes.insert(place, route);
        return Ok(());
    };
    // Logins for the operator's server must not reach the public service by a slip.
    let was_public = mirror_route(kind, Vec::new()).is_ok_and(|public| public == *earlier);
    if was_public != url.is_none() {
        return Err(format!(
            "{kind} is given with a URL and without one; keep one of them, or write both with their URLs for failover"
        ));
    }
    for origin in route.origins {
        if !earlier.origins.contains(&origin) {
            earlier.origins.push(origin);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn routes(texts: &[&str]) -> Result<Vec<(String, usize)>, String> {
        let mut routes = vec![RouteSettings::new(vec!["http://last".parse()?])];
        texts.iter().try_for_each(|text| add_mirror(&mut routes, text))?;
        Ok(routes.into_iter().map(|route| (route.path, route.origins.len())).collect())
    }

    #[test]
    fn each_kind_has_one_route_before_that_for_all_requests() {
        let typed = ["Docker\r", "go=http://a", " docker", "go = http://b", "go=http://a/"];
        let expected = [("/v2/", 1), ("/go/", 2), ("", 1)].map(|(path, n)| (path.to_owned(), n));
        assert_eq!(routes(&typed), Ok(expected.into()));
    }

    #[test]
    fn refusals_say_what_to_write_and_repeat_no_password() {
        for (typed, words) in [
            (&["pip"][..], "huggingface, docker"),
            (&["pypi="], "is empty"),
            (&["pypi=./files"], "a server"),
            (&["https://me:s3cret@a.example"], "the kind before the URL"),
            (&["npm=https://me:s3cret@a.example"], "password"),
            (&["docker", "docker=http://a"], "with a URL and without"),
            (&["docker=http://a", "docker"], "with a URL and without"),
        ] {
            let message = routes(typed).expect_err("refused");
            assert!(message.contains(words) && !message.contains("s3cret"), "{message}");
        }
    }
}

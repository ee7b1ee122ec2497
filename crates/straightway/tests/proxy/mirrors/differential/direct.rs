//! A client of the service itself. It follows redirects and logs in at a token service, as the real ones do.
use super::super::node::login;
use super::scenario::Ask;
use crate::origins::Incoming;
use crate::process::Answer;

pub(super) fn fetch(url: &str, ask: Ask) -> Answer {
    let mut url = url.to_owned();
    let mut authorization = ask.user.map(login);
    let mut has_token = false;
    loop {
        // The signatures of the stand-in hold only for `GET`.
        let answer = get(&url, authorization.as_deref().into_iter().chain(ask.range));
        let challenge = answer.header("www-authenticate").filter(|_| !has_token);
        let realm =
            challenge.and_then(|value| value.strip_prefix("Bearer realm=\"")?.split('"').next());
        if let Some(realm) = realm {
            let issued = get(&format!("{realm}?service=demo"), authorization.as_deref());
            let issued: serde_json::Value = serde_json::from_slice(&issued.body).unwrap();
            authorization = Some(login(&format!("Bearer {}", issued["token"].as_str().unwrap())));
            has_token = true;
        } else if let Some(location) = answer.header("location") {
            url = if location.starts_with('/') {
                format!("http://{}{location}", split(&url).0)
            } else {
                authorization = None;
                location.to_owned()
            };
        } else {
            return answer;
        }
    }
}

fn get<'a>(url: &str, fields: impl IntoIterator<Item = &'a str>) -> Answer {
    let (host, target) = split(url);
    let fields = Vec::from_iter(fields);
    Incoming::open(host.parse().unwrap(), "GET", target, &fields).unwrap().whole().unwrap()
}

/// The host and the target.
fn split(url: &str) -> (&str, &str) {
    let rest = url.strip_prefix("http://").unwrap();
    rest.split_at(rest.find('/').unwrap())
}

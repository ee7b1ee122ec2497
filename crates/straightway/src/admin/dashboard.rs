//! The dashboard at `/`. Its files are part of the program, so it needs no other server.
use bytes::Bytes;
use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderValue, Response};

use super::messages::{AdminBody, full_body};

const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const TEXT: &str = "text/plain; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";

/// The Content Security Policy: no resources of other sites, no inline scripts, no embedding in other pages.
const DASHBOARD_CSP: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
                      base-uri 'none'; form-action 'self'; frame-ancestors 'none'";

/// Builds the entries of [`FILES`] from file names in the `dashboard` folder. Each file is served under its name.
macro_rules! files {
    ($($media_type:ident: $($name:literal)*;)*) => {
        &[$($((concat!("/", $name), $media_type, include_str!(concat!("dashboard/", $name))),)*)*]
    };
}

/// The path, media type and content of each file of the dashboard.
const FILES: &[(&str, &str, &str)] = files! {
    HTML: "index.html";
    STYLE: "dashboard.css" "views.css" "uplot/uPlot.min.css";
    // The page shell, and helpers shared by all views.
    SCRIPT: "dashboard.js" "address.js" "api.js" "dom.js" "feed.js" "format.js" "poll.js" "results.js" "verdict.js";
    // The overview.
    SCRIPT: "overview.js" "figures.js" "routes.js" "reasons.js" "hottest.js" "connect.js" "charts.js" "chart.js" "uplot/uPlot.iife.min.js";
    // The catalogue.
    SCRIPT: "artifacts.js" "catalogue.js" "artifact.js" "description.js" "activity.js" "kept.js" "names.js" "pull.js" "setup.js" "warm.js";
    // The other views.
    SCRIPT: "objects.js" "folders.js" "purge.js" "explain.js" "requests.js" "members.js" "internals.js" "events.js";
    TEXT: "uplot/LICENSE";
};

/// Returns a response with the dashboard file at `path`, or `None` if there is no such file. A reader gets a page that
/// shows and asks for nothing but the catalogue.
pub(super) fn file(path: &str, is_for_reader: bool) -> Option<Response<AdminBody>> {
    let path = if path == "/" { "/index.html" } else { path };
    let &(_, content_type, text) = FILES.iter().find(|(file_path, ..)| *file_path == path)?;
    let body = if is_for_reader && content_type == HTML {
        Bytes::from(text.replacen("<body>", "<body class=\"reader mirroring\">", 1))
    } else {
        Bytes::from_static(text.as_bytes())
    };
    let mut response = Response::new(full_body(body));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    // Stop browsers from reusing a cached copy, because an upgrade of the program may change these files.
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(DASHBOARD_CSP));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    Some(response)
}

#[cfg(test)]
mod tests {
    use straightway_mirrors::record::RecordKind;
    use straightway_proxy::{ProxyCacheOutcome, Reason};

    #[test]
    fn the_page_loads_its_files_below_any_prefix() {
        assert!(
            ["href=\"/", "src=\"/"]
                .iter()
                .all(|link| !include_str!("dashboard/index.html").contains(link))
        );
    }

    #[test]
    fn the_page_knows_each_reason_and_result() {
        let reasons = include_str!("dashboard/reasons.js");
        for name in Reason::ALL.map(Reason::name) {
            assert!(reasons.contains(&format!("\"{name}\": ")), "explain {name} in reasons.js");
        }
        let results = include_str!("dashboard/results.js");
        for name in ProxyCacheOutcome::ALL.map(ProxyCacheOutcome::name) {
            assert!(results.contains(&format!("\"{name}\"")), "add {name} to results.js");
        }
    }

    #[test]
    fn the_page_knows_each_kind_that_is_no_package() {
        let others = RecordKind::ALL.iter().filter(|kind| !kind.family().is_package());
        let names: Vec<_> = others.map(|kind| kind.name()).collect();
        let pattern = format!("/^({}):/", names.join("|"));
        assert!(include_str!("dashboard/warm.js").contains(&pattern), "write {pattern} in warm.js");
    }
}

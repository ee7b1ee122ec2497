//! `/api/catalogue/setup?host=`: the settings of `env`, for machines without the program.
use serde::Serialize;

use crate::admin::mirrors::url_in_query;
use crate::admin::viewer::Viewer;
use crate::client_script::Script;
use crate::config::settings::Secret;
use crate::http::problem::Problem;
use crate::mirror_list::{ListedMirror, ReadableMirror, reachable_routes};

/// Stands in for the token, so that none ends up in a screenshot.
const TOKEN: &str = "TOKEN";
const CA_FILE: &str = "/path/to/ca.pem";

/// The response to `/api/catalogue/setup`.
#[derive(Debug, Serialize)]
pub(in crate::admin) struct ClientSettings {
    mirrors: Vec<ReadableMirror>,
    /// The lines for a shell.
    script: Vec<String>,
    /// The further lines for a machine that does not trust the node's certificate.
    trust: Vec<String>,
    logins: Vec<LoginLine>,
}

/// A login that clients read only from a file.
#[derive(Debug, Serialize)]
struct LoginLine {
    clients: &'static str,
    file: String,
    line: String,
}

pub(in crate::admin) fn answer(viewer: &Viewer, query: &str) -> Result<ClientSettings, Problem> {
    let node = viewer.node();
    let url = url_in_query(node, query)?;
    let routes = node.proxy().map_or_default(|proxy| proxy.routes.load_full());
    let reachable = reachable_routes(routes.iter().map(|route| &route.settings));
    let mirrors: Vec<_> = routes
        .iter()
        .filter(|route| reachable.iter().any(|it| std::ptr::eq(*it, &raw const route.settings)))
        .filter(|route| viewer.sees_mirror(route))
        .filter_map(|route| ListedMirror::from_route(&route.settings, &node.tokens, url.as_ref()?))
        .map(|ListedMirror { kind, path, url, .. }| ReadableMirror {
            kind: kind.to_owned(),
            needs_token: node.tokens.is_private(&path) || node.tokens.has_mixed_rights(&path),
            path,
            url,
        })
        .collect();
    let token = Secret::new(TOKEN);
    let mut script = Script::new(&mirrors, Some(&token), None);
    let logins = script.take_login_files().into_iter().map(|login| LoginLine {
        clients: login.clients,
        file: format!("~/.{}", login.extension),
        line: format!("{}={TOKEN}", login.key),
    });
    let script = script.lines();
    let mut trust = Script::new(&mirrors, Some(&token), Some(CA_FILE)).lines();
    trust.retain(|line| !script.contains(line));
    Ok(ClientSettings { mirrors, script, trust, logins: logins.collect() })
}

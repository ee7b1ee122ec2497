//! `purge`: purges objects from a node by name, key, prefix or tag, or purges all objects.
use std::path::PathBuf;

use bytes::Bytes;
use clap::Args;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};
use straightway_artifacts::commands::KeptNames;
use straightway_mirrors::ArtifactName;

use super::artifacts::{self, parse_name_unless_key, report_no_match};
use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::missing::MissingMembers;
use super::output::{print_json, print_line};
use super::question::{self, MAX_RESPONSE_BYTES};
use super::typed_path::path_parser;
use super::{listeners, names, tag_changes};
use crate::client::{Client, ClientError};
use crate::http::purge::SOFT_PURGE_NOTE;

/// Arguments of `purge`.
#[derive(Debug, Args)]
pub(super) struct PurgeArgs {
    #[command(flatten)]
    what: What,
    /// Only mark responses of origins stale: they are revalidated, and can still be served while the origin fails
    #[arg(long)]
    soft: bool,
    /// Do not ask on a terminal before kept artifacts are purged
    #[arg(long, short)]
    yes: bool,
    /// File with the node's bearer token
    #[arg(long, env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", value_parser = path_parser())]
    token_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct What {
    /// The same as --key
    #[arg(value_name = "NAME")]
    name: Option<String>,
    /// The object with this key, path or URL; or all of a name such as huggingface:ORG/MODEL
    #[arg(long, value_name = "KEY")]
    key: Option<String>,
    /// All objects whose keys, paths, URLs or names begin with this
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<String>,
    /// All objects with this tag
    #[arg(long, value_name = "TAG")]
    tag: Option<String>,
    /// All objects
    #[arg(long)]
    all: bool,
}

impl PurgeArgs {
    pub(super) async fn run(self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        let client = listeners::admin_client(global, self.token_file.as_ref()).await?;
        let What { name, key, prefix, tag, all: _ } = self.what;
        let key = key.or(name);
        let input = key.clone().or(prefix.clone()).unwrap_or_default();
        let filter = parse_name_unless_key(&client, &input, prefix.is_some()).await?;
        let name = filter.as_ref().map(|filter| &filter.name);
        let requests: Vec<Value> = match (key, prefix, tag) {
            _ if name.is_some() => Vec::new(),
            (Some(key), ..) => {
                let keys = names::resolve_keys(global, &client, &key).await?;
                keys.iter().map(|key| json!({ "key": key })).collect()
            }
            (_, Some(prefix), _) => {
                let prefixes = names::resolve_prefixes(global, &client, &prefix).await?;
                prefixes.iter().map(|prefix| json!({ "prefix": prefix })).collect()
            }
            (.., Some(tag)) => vec![json!({ "tag": tag })],
            _ => vec![json!({ "all": true })],
        };
        if !self.soft && !self.yes && question::can_prompt(global) {
            Box::pin(confirm_purge(&client, name, &requests)).await?;
        }
        let mut purged_count = 0;
        let mut kept_names = KeptNames::default();
        if let Some(name) = name
            && let Some(removal) = artifacts::remove(&client, name, self.soft).await?
        {
            purged_count = removal.purged as u64;
            kept_names = removal.kept;
        }
        let mut is_complete = true;
        let mut missing_members = MissingMembers::default();
        let mut has_own_objects = true;
        for mut request in requests {
            // Send `soft` only when it is true, because older nodes reject the field regardless of its value.
            if self.soft {
                request["soft"] = true.into();
            }
            let mut report = send(&client, &request).await?;
            has_own_objects &= report["has_own_objects"] != false;
            purged_count += report["purged"].as_u64().unwrap_or(0);
            is_complete &= report["complete"].as_bool().unwrap_or(true);
            missing_members.add(report.get_mut("missing_members").map_or_default(Value::take));
            kept_names.merge(serde_json::from_value(report)?);
        }
        if global.json {
            let mut report = json!(kept_names);
            report["purged"] = purged_count.into();
            if !is_complete {
                report["complete"] = false.into();
            }
            if !missing_members.members().is_empty() {
                report["missing_members"] = json!(missing_members.members());
            }
            if self.soft {
                report["soft"] = true.into();
                report["note"] = SOFT_PURGE_NOTE.into();
            }
            print_json(&report)?;
        } else if !global.quiet {
            question::report_deleted(&kept_names);
            missing_members.warn("counted, although the purge holds there too");
            let or_more = if is_complete { "" } else { " or more" };
            let plural = if purged_count == 1 && is_complete { "" } else { "s" };
            print_line(&if self.soft && has_own_objects {
                format!("{purged_count}{or_more} response{plural} marked stale; {SOFT_PURGE_NOTE}")
            } else if self.soft {
                format!("{purged_count}{or_more} response{plural} marked stale")
            } else {
                format!("{purged_count}{or_more} object{plural} purged")
            })?;
        }
        tag_changes::report(global, &kept_names.tags);
        if purged_count == 0 && is_complete && kept_names.is_empty() && kept_names.spared.is_empty()
        {
            report_no_match(global, &input, name)?;
        }
        Ok(())
    }
}

/// Does a dry run of a purge, and returns the kept (eviction-protected) artifacts that it would delete. Uses `name` if given, and otherwise
/// the purge `requests`.
async fn preview(
    client: &Client,
    name: Option<&ArtifactName>,
    requests: &[Value],
) -> Result<KeptNames, CommandFailure> {
    if let Some(name) = name {
        return artifacts::preview_removal(client, name).await;
    }
    let mut kept_names = KeptNames::default();
    for mut request in requests.iter().cloned() {
        // Put `dry_run` in the body, where older nodes reject it as an unknown field. They would ignore it in the query string and really
        // purge.
        request["dry_run"] = true.into();
        kept_names.merge(serde_json::from_value(send(client, &request).await?)?);
    }
    Ok(kept_names)
}

/// Asks the user to confirm the purge, unless a dry run shows that it deletes no kept (eviction-protected) artifact.
async fn confirm_purge(
    client: &Client,
    name: Option<&ArtifactName>,
    requests: &[Value],
) -> Result<(), CommandFailure> {
    let kept_names = preview(client, name, requests).await;
    if let Err(CommandFailure::Error(error)) = &kept_names
        && let Some(ClientError::Refused { status: StatusCode::BAD_REQUEST, .. }) =
            error.downcast_ref::<ClientError>()
    {
        return question::confirm(
            "This older node cannot tell whether that removes kept artifacts. Continue?",
        );
    }
    question::confirm_deletion(kept_names?, async || preview(client, name, requests).await).await
}

/// Sends one purge to the admin listener, and returns the response.
async fn send(client: &Client, request: &Value) -> Result<Value, CommandFailure> {
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    let body = Full::new(Bytes::from(request.to_string())).map_err(|never| match never {});
    let response = client
        .expect_success(
            Method::POST,
            "/api/purge",
            "/api/purge",
            headers,
            Some(body.boxed_unsync()),
        )
        .await?;
    Ok(serde_json::from_str(&response.text(MAX_RESPONSE_BYTES).await)?)
}

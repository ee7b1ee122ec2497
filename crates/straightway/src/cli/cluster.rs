//! `cluster`: shows the state of a node's cluster, issues join tickets and manages members.
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Subcommand};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method};
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};

use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::listeners;
use super::output::{print_json, print_line, print_table};
use super::typed_path::path_parser;
use crate::config::units::duration;

/// Maximum size of a response body that the command reads, in bytes.
const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// If removing a member takes longer than this, the command prints what it is waiting for.
const NOTICE_AFTER: Duration = Duration::from_secs(3);

/// Arguments of `cluster`.
#[derive(Debug, Args)]
pub(super) struct ClusterArgs {
    #[command(subcommand)]
    action: Action,
    /// File with the node's bearer token
    #[arg(long, global = true, env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", value_parser = path_parser())]
    token_file: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show the members, the leader, and how far each member is
    Status,
    /// Issue a ticket with which a node can join: `straightway serve --join TICKET`
    Ticket {
        /// Time for which the ticket is valid, at most 24h
        #[arg(long, default_value = "15m", value_name = "DURATION")]
        lifetime: String,
        /// Admit up to 255 nodes that keep copies and serve, but never vote
        #[arg(long)]
        learner: bool,
    },
    /// Make a learner a voter now, even if that makes the number of voters even
    Add {
        /// The member's number
        id: u64,
    },
    /// Remove a member permanently, after the other voters have copied its kept files
    ///
    /// That can take hours, so leave the member running. One that does not answer is removed at once. With an empty data directory, it can
    /// join again as a new one.
    Remove {
        /// The member's number
        id: u64,
    },
    /// Hand leadership to another voter
    Transfer {
        /// The member's number
        id: u64,
    },
}

impl ClusterArgs {
    pub(super) async fn run(self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        let client = listeners::admin_client(global, self.token_file.as_ref()).await?;
        let send_request = async |method: Method, path: &'static str, body: Option<Value>| {
            let mut headers = HeaderMap::new();
            headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
            let body = body.map(|body| {
                Full::new(Bytes::from(body.to_string()))
                    .map_err(|never| match never {})
                    .boxed_unsync()
            });
            let reply = client.expect_success(method, path, path, headers, body).await?;
            Ok::<Value, CommandFailure>(serde_json::from_str(
                &reply.text(MAX_RESPONSE_BYTES).await,
            )?)
        };
        let shows_notice =
            matches!(self.action, Action::Remove { .. }) && !global.quiet && !global.json;
        let (path, id) = match self.action {
            Action::Status => {
                return print_status(
                    global,
                    &send_request(Method::GET, "/api/cluster", None).await?,
                );
            }
            Action::Ticket { lifetime, learner } => {
                let lifetime_s = parse_lifetime(&lifetime)?.as_secs();
                let role = if learner { "learner" } else { "voter" };
                let ticket_request = json!({ "lifetime_s": lifetime_s, "role": role });
                let response =
                    send_request(Method::POST, "/api/cluster/ticket", Some(ticket_request)).await?;
                return print_ticket(global, &response);
            }
            Action::Add { id } => ("/api/cluster/add", id),
            Action::Remove { id } => ("/api/cluster/remove", id),
            Action::Transfer { id } => ("/api/cluster/transfer", id),
        };
        let mut change = Box::pin(send_request(Method::POST, path, Some(json!({ "id": id }))));
        if let Ok(response) = tokio::time::timeout(NOTICE_AFTER, &mut change).await {
            return print_status(global, &response?);
        }
        if shows_notice {
            eprintln!(
                "waiting for the voters to copy any kept files of member {id} and to agree on its removal; do not stop it meanwhile"
            );
        }
        print_status(global, &change.await?)
    }
}

fn parse_lifetime(text: &str) -> Result<Duration, CommandFailure> {
    duration(text).map_err(|message| {
        crate::config::options::ConfigError::Value { key: "lifetime", message }.into()
    })
}

fn print_ticket(global: &GlobalOptions, response: &Value) -> Result<(), CommandFailure> {
    if global.json {
        print_json(&json!({ "ticket": response["ticket"], "expires_ms": response["expires_ms"] }))?;
    } else {
        print_line(response["ticket"].as_str().unwrap_or_default())?;
    }
    Ok(())
}

fn print_status(global: &GlobalOptions, status: &Value) -> Result<(), CommandFailure> {
    if global.json {
        print_json(status)?;
        return Ok(());
    }
    if global.quiet {
        return Ok(());
    }
    let Some(members) = status["members"].as_array().filter(|members| !members.is_empty()) else {
        print_line("this node is in no cluster")?;
        return Ok(());
    };
    print_line(&format!(
        "cluster {}, member {}, term {}, committed {}, applied {}, {}",
        status["cluster"].as_str().unwrap_or("?"),
        status["node"],
        status["term"],
        status["commit_index"],
        status["applied_index"],
        if status["lease"]["held"] == true {
            "lease held"
        } else {
            "no lease: each hit needs a majority"
        },
    ))?;
    let number_cell =
        |value: &Value| value.as_u64().map_or_else(|| "-".to_owned(), |n| n.to_string());
    let text_cell = |value: &Value| value.as_str().unwrap_or("-").to_owned();
    let rows: Vec<_> = members
        .iter()
        .map(|member| {
            vec![
                number_cell(&member["id"]),
                text_cell(&member["name"]),
                text_cell(&member["role"]),
                if member["healthy"] == true { "yes" } else { "no" }.to_owned(),
                number_cell(&member["rtt_us"]),
                number_cell(&member["lag"]),
                text_cell(&member["http"]),
            ]
        })
        .collect();
    print_table(&["id", "name", "role", "healthy", "rtt µs", "lag", "http"], &rows)?;
    Ok(())
}

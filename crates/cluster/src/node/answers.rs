//! Answers the calls of other members (`peers/methods.rs`).
use bytes::Bytes;
use straightway_buffer::{Reason, count_copied};

use crate::catalogue::Command;
use crate::error::ClusterError;
use crate::ids::RaftId;
use crate::lease::Ask;
use crate::net::Service;
use crate::node::cluster::Node;
use crate::node::later::DeferredWeak;
use crate::node::membership::missed;
use crate::node::peers::methods::{
    APP_REQUEST, APPLIED, ATTRIBUTES, CHANGE_MEMBERS, KEY_QUERY, LEASE, MEMBER_LIST, PROPOSE, READ,
    RELEASE, SNAPSHOT_FAILED, UNANNOUNCED, decode_index, encode_index,
};
use crate::node::threads::inbox::DriverInput;
use crate::store::BoxFuture;

/// Handles RPCs from other members. Holds a weak reference, so that the network does not keep the node alive.
#[derive(Debug)]
pub(crate) struct CallHandler(pub(crate) DeferredWeak<Node>);

impl Service for CallHandler {
    fn call<'a>(
        &'a self,
        peer: RaftId,
        method: &'a str,
        payload: Bytes,
    ) -> BoxFuture<'a, Result<Bytes, String>> {
        Box::pin(async move {
            let Some(node) = self.0.upgrade() else {
                return Err("this node is being stopped".to_owned());
            };
            handle_call(&node, peer, method, payload).await.map_err(|error| error.to_string())
        })
    }
}

async fn handle_call(
    node: &Node,
    peer: RaftId,
    method: &str,
    payload: Bytes,
) -> Result<Bytes, ClusterError> {
    let empty_response = |()| Bytes::new();
    let leader = &node.leader;
    match method {
        PROPOSE => {
            // Accept only well-formed commands, which every state machine can read. The node ID in the command must also be the sender's.
            let command = Command::view(&payload)?;
            if command.request.node != peer {
                let reason = "the command has another member's number".to_owned();
                return Err(ClusterError::Refused { reason });
            }
            // Copy the payload, because the log retains it. A slice would keep QUIC's whole receive buffer in memory.
            count_copied(payload.len(), Reason::Gather);
            let payload = Bytes::copy_from_slice(&payload);
            leader
                .ask_driver(|reply_tx| DriverInput::Propose(payload, reply_tx))
                .await
                .map(empty_response)
        }
        READ => leader.ask_driver(DriverInput::Read).await.map(encode_index),
        LEASE => {
            let lease_request = Ask::decode(&payload)?;
            let grant = leader
                .ask_driver(|reply_tx| DriverInput::RequestLease(peer, lease_request, reply_tx))
                .await?;
            Ok(Bytes::copy_from_slice(&grant.encode()))
        }
        APPLIED => leader
            .raft_inbox
            .put(DriverInput::Applied(peer, decode_index(&payload)?))
            .map(empty_response),
        RELEASE => {
            let index = decode_index(&payload)?;
            leader
                .ask_driver(|reply_tx| DriverInput::Release(index, reply_tx))
                .await
                .map(empty_response)
        }
        SNAPSHOT_FAILED => {
            leader.raft_inbox.put(DriverInput::SnapshotFailed(peer)).map(empty_response)
        }
        UNANNOUNCED => node.unannounced.answer_put_query(&payload),
        ATTRIBUTES => node.attributes.handle_request(&payload).await,
        KEY_QUERY => node.unlogged.answer_key_query(&payload).await,
        APP_REQUEST => node.unlogged.answer_app_request(&payload).await,
        MEMBER_LIST => missed::encode_member_list(&node.peers),
        CHANGE_MEMBERS => node.membership.handle_request(&payload).await,
        _ => Err(ClusterError::Refused {
            reason: format!("there is no {method:?}; is the other node newer?"),
        }),
    }
}

//! [`RaftLink`]: a running member, as the artifacts and the proxy see it.
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::BoxFuture;
use straightway_artifacts::cluster::{
    CallError, ClusterLink, KeeperChoice, LegacyRecordContent, LegacyRecordEntry, LogError,
    MemberAnswer, MemberCall, ReplicationSettings,
};
use straightway_cache::Purge;
use straightway_cluster::catalogue::{Member, Scope};
use straightway_cluster::{Cluster, ClusterError};
use straightway_proxy::PeerMember;
use tokio::runtime::Handle;

use super::{calls, records};
use crate::storage::Storage;

/// Implements [`ClusterLink`], through which the artifact and proxy code use the cluster, for a running Raft member.
#[derive(Debug)]
pub(crate) struct RaftLink {
    pub(crate) cluster: Cluster,
    pub(crate) storage: Storage,
    pub(crate) replication: ReplicationSettings,
}

impl ClusterLink for RaftLink {
    fn id(&self) -> u64 {
        self.cluster.id()
    }

    fn cluster_id(&self) -> Option<String> {
        self.cluster.catalogue().cluster().map(|id| id.to_string())
    }

    fn replication(&self) -> ReplicationSettings {
        self.replication
    }

    fn members(&self) -> Vec<u64> {
        self.cluster.catalogue().members().iter().map(|member| member.id).collect()
    }

    fn member(&self, member: u64) -> Option<PeerMember> {
        self.cluster.catalogue().member(member).as_deref().map(to_peer_member)
    }

    fn answers(&self, member: u64) -> bool {
        self.cluster.is_responsive(member)
    }

    fn voter_sets(&self) -> [Vec<u64>; 2] {
        self.cluster.voter_sets()
    }

    fn is_lasting(&self, member: u64) -> bool {
        self.cluster.is_permanent_member(member)
    }

    fn keeper(&self, key: &str, choice: KeeperChoice) -> Option<PeerMember> {
        let keeper = match choice {
            KeeperChoice::AnyMember => self.cluster.keeper(key),
            KeeperChoice::VotersFirst => self.cluster.permanent_owner(key),
        };
        keeper.as_deref().map(to_peer_member)
    }

    fn ranking(&self, key: &str) -> Vec<PeerMember> {
        self.cluster.ranking(key).iter().map(|member| to_peer_member(member)).collect()
    }

    fn proof_for(&self, member: u64) -> Option<String> {
        self.cluster.peer_token_for(member)
    }

    fn applied(&self) -> u64 {
        self.cluster.catalogue().applied().index
    }

    fn may_serve(&self) -> bool {
        self.cluster.may_serve()
    }

    fn ready(&self, timeout: Duration) -> BoxFuture<'_, bool> {
        Box::pin(self.cluster.ready(timeout))
    }

    fn append<'a>(
        &'a self,
        entry: &'a [u8],
        purge: Option<&'a Purge>,
    ) -> BoxFuture<'a, Result<u64, ClusterError>> {
        Box::pin(self.cluster.append(entry, purge.map(scope_of)))
    }

    fn records(&self) -> Vec<LegacyRecordEntry> {
        records::all(&self.cluster)
    }

    fn read_record<'a>(
        &'a self,
        entry: &'a LegacyRecordEntry,
    ) -> BoxFuture<'a, Result<Vec<u8>, LogError>> {
        Box::pin(records::read(&self.cluster, &self.storage, entry))
    }

    fn write_record<'a>(
        &'a self,
        name: &'a str,
        expected_version: u64,
        new_record: Option<LegacyRecordContent>,
    ) -> BoxFuture<'a, Result<bool, LogError>> {
        Box::pin(records::write(&self.cluster, &self.storage, name, expected_version, new_record))
    }

    fn purge<'a>(&'a self, target: &'a Purge) -> BoxFuture<'a, Result<u64, ClusterError>> {
        let (scope, value) = scope_of(target);
        Box::pin(self.cluster.purge(scope, value))
    }

    fn purge_softly<'a>(&'a self, target: &'a Purge) -> BoxFuture<'a, Result<(), ClusterError>> {
        let (scope, value) = scope_of(target);
        Box::pin(self.cluster.purge_softly(scope, value))
    }

    fn others_may_keep<'a>(&'a self, key: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(self.cluster.others_may_keep(key))
    }

    fn runtime(&self) -> Handle {
        self.cluster.runtime().clone()
    }

    fn call(
        &self,
        member: u64,
        call: MemberCall,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<MemberAnswer, CallError>> {
        Box::pin(calls::call(&self.cluster, member, call, timeout))
    }
}

fn to_peer_member(member: &Member) -> PeerMember {
    let listener = member.addresses.iter().find_map(|text| text.parse::<SocketAddr>().ok());
    PeerMember {
        id: member.id,
        name: member.name.clone(),
        http: member.http.clone(),
        cluster_ip: listener.map(|address| address.ip()),
        joined: member.joined,
    }
}

fn scope_of(target: &Purge) -> (Scope, &str) {
    match target {
        Purge::Key(key) => (Scope::Key, key),
        Purge::Prefix(prefix) => (Scope::Prefix, prefix),
        Purge::Tag(tag) => (Scope::Tag, tag),
        _ => (Scope::All, ""),
    }
}

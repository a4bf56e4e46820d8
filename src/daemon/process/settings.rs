//! Translates the configuration file into the options of the node's parts.

use std::sync::Arc;

use super::file_limit;
use crate::serve::formation;
use quorate_api as api;
use quorate_authorization as authorization;
use quorate_config::{self as config, Config};
use quorate_core::analysis::checks::grants;
use quorate_core::{replicated::State, structure::Cluster};
use quorate_executor::{ChannelConfig, HeartbeatTableLookup, MarkerPolicyLookup};
use quorate_model::{address::Address, replication_tls::ReplicationTls};
use quorate_model::{lag::LagSource, server::ServerId};
use quorate_raft::{NodeTls, Options, Profile, Raft};

/// Returns the TLS settings for replication channels, from the per-cluster `replication_tls` policy.
pub(super) fn channels(raft: &Raft) -> ChannelConfig {
    let mode = |state: &State, cluster: &Cluster| {
        let tls_by_cluster = &state.policy.replication_tls;
        tls_by_cluster.get(cluster.name()).or_else(|| tls_by_cluster.get(&cluster.id.0)).copied()
    };
    let (raft, log) = (raft.clone(), raft.clone());
    let by_policy = move |server: &ServerId| raft.read(|state| mode(state, state.cluster_of(server)?));
    let is_tls_off = move |address: &Address| {
        log.read(|state| mode(state, state.member_at(address)?.0)) == Some(ReplicationTls::Off)
    };
    ChannelConfig {
        hinder: Some(grants::missing_for_promotion),
        by_policy: Some(Arc::new(by_policy)),
        is_tls_off: Some(Arc::new(is_tls_off)),
        ..ChannelConfig::default()
    }
}

/// Returns the lookup of the servers whose clusters may use Pseudo-GTID markers, which another program may write.
pub(super) fn marker_policy(raft: &Raft) -> MarkerPolicyLookup {
    let raft = raft.clone();
    Arc::new(move |server| {
        raft.read(|state| {
            let policy = state.policy_of_server(server);
            let is_by_position =
                |server| state.channel_setup(server).is_some_and(|it| it.by_gtid == Some(false));
            policy.failover_by_position
                || policy.binlog_marks_ms > 0
                || state.cluster_of(server).is_some_and(|cluster| cluster.members.keys().any(is_by_position))
        })
    })
}

/// Returns the lookup of the heartbeat table by which a replica's lag is measured.
pub(super) fn heartbeat_tables(raft: &Raft) -> HeartbeatTableLookup {
    let raft = raft.clone();
    Arc::new(move |server| {
        raft.read(|state| {
            let cluster =
                state.cluster_of(server).filter(|cluster| cluster.primary.as_ref() != Some(server))?;
            match &state.policy_of(&cluster.id).lag_by {
                Some(LagSource::Table(table)) => Some(table.clone()),
                _ => None,
            }
        })
    })
}

pub(super) fn raft_options(config: &Config) -> Options {
    let mut options = Options::new(config.node_id, config.group.clone(), config.data_dir.clone());
    options.profile = match config.profile {
        config::Profile::Lan => Profile::Lan,
        config::Profile::Wan => Profile::Wan,
    };
    options.tls = config.tls.node().map(|pem| NodeTls { ca: pem.ca, cert: pem.cert, key: pem.key });
    options.node_addr = config.listen.node_advertised().to_string();
    options.client_addr = config.listen.client_advertised().to_string();
    options.datacenter = config.datacenter.clone();
    options.peers = formation::canonical(&config.peers);
    options
}

/// Returns the client limits. The client and HTTP ports together get at most half of the process's file
/// descriptors, because the server sessions, the other nodes and the log need the rest.
pub(super) fn limits(config: &Config) -> api::Limits {
    let configured = config.limits.client_connections;
    let ports = if config.listen.http.is_some() { 2 } else { 1 };
    let connections = configured.min(file_limit::raise_limit() / 2 / ports);
    if connections < configured {
        tracing::warn!(
            connections,
            "`limits.client_connections` is {configured}, but was lowered to fit the open file limit; \
             raise that limit (ulimit -n)"
        );
    }
    api::Limits { connections, streams: config.limits.client_streams }
}

pub(super) fn client_tls(config: &Config) -> Option<api::ClientTls> {
    config.tls.client().map(|pem| api::ClientTls { ca: Some(pem.ca), cert: pem.cert, key: pem.key })
}

pub(super) fn authorization_rules(config: &Config) -> authorization::Rules {
    let config::Rights {
        admins,
        operators,
        viewers,
        operators_of,
        users_file,
        proxy_header,
        proxy_groups_header,
        proxies,
    } = config.rights.clone();
    let proxy_header = proxy_header.map(|name| name.to_ascii_lowercase());
    authorization::Rules {
        admins,
        operators,
        viewers,
        operators_of,
        users_file,
        proxy_header,
        proxy_groups_header,
        proxies,
    }
}

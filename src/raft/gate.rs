//! The gate: the identity metadata on every call between nodes, and the receiver's check of it (P9).
//!
//! A call carries the group name, the group's generation, and the id and incarnation of both caller and
//! receiver. The receiver rejects a call that does not match its own data directory and the membership that
//! it knows. A node whose directory was wiped can therefore neither make nor receive calls under its old id,
//! because its peers still expect the old incarnation.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use openraft::async_runtime::WatchReceiver;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::service::Interceptor;
use tonic::{Request, Status};

use super::machine::AppliedState;
use super::tls;
use super::types::Types;
use quorate_core::mutant::{Mutant, is_injected};

/// Metadata key of a rejection's reason code. The caller uses it to recognize a rejection by the gate.
const REASON: &str = "quorate-reason";
const RESTORED: &str = "RESTORED";
pub(crate) const RESTORED_TEXT: &str =
    "has lost log entries that it acknowledged: its data directory was restored from an older copy";

/// This node's identity in calls between nodes.
pub struct LocalIdentity {
    pub node_id: u64,
    pub group: String,
    /// The random id of the data directory.
    pub incarnation: String,
    /// The group's generation, which each disaster recovery increments; 0 until this node joins a group.
    pub generation: AtomicU64,
    /// Whether peers must present certificates.
    pub tls: bool,
    /// Set once a member of the group has addressed this node by a different incarnation.
    pub wiped: OnceLock<Wiped>,
    /// Whether this node has lost an entry that it acknowledged. It may have lost a vote too, so it takes no further part.
    pub is_restored: AtomicBool,
}

impl LocalIdentity {
    /// Rejects a call of the consensus protocol if this node's directory is an older copy.
    pub(crate) fn check_not_restored(&self) -> Result<(), Status> {
        match self.is_restored.load(Ordering::Relaxed) {
            true => Err(refuse(RESTORED, format!("node {} {RESTORED_TEXT}", self.node_id))),
            false => Ok(()),
        }
    }
}

/// Evidence that this node's id belongs to an existing group, but with a different data directory. The node
/// must rejoin through `nodes replace`, not through a second `init`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wiped {
    /// This node's id.
    pub node: u64,
    /// The peer that addressed this node by its old incarnation.
    pub by: u64,
}

impl fmt::Display for Wiped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Wiped { node, by } = self;
        write!(
            f,
            "node {node} is already a member of a group, but its data directory was wiped or \
             replaced: node {by} still expects the old one. To rejoin, set a `node_id` that was never \
             used, empty `data_dir`, start the node, and run this against node {by}: `quorate nodes \
             replace {node} NEW_ID=HOST:PORT`"
        )
    }
}

/// A caller whose identity the gate has accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The caller's id. If the node port uses TLS, the caller's certificate has confirmed it.
    pub node_id: u64,
    /// The caller's incarnation, which matches the membership.
    pub incarnation: String,
}

/// An interceptor that adds the identities of caller and receiver to each outgoing call.
#[derive(Clone)]
pub struct IdentityInterceptor {
    me: Arc<LocalIdentity>,
    fixed: Arc<[(&'static str, AsciiMetadataValue)]>,
}

impl IdentityInterceptor {
    /// Creates the interceptor for calls to the given node and incarnation. Returns `None` if a name is not
    /// valid in ASCII metadata.
    pub fn new(me: Arc<LocalIdentity>, node_id: u64, incarnation: &str) -> Option<Self> {
        let text = |text: &str| AsciiMetadataValue::try_from(text).ok();
        let fixed = [
            ("quorate-group", text(&me.group)?),
            ("quorate-from", me.node_id.into()),
            ("quorate-from-incarnation", text(&me.incarnation)?),
            ("quorate-to", node_id.into()),
            ("quorate-to-incarnation", text(incarnation)?),
        ];
        Some(IdentityInterceptor { me, fixed: fixed.into() })
    }
}

impl Interceptor for IdentityInterceptor {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let metadata = request.metadata_mut();
        for (key, value) in self.fixed.iter() {
            metadata.insert(*key, value.clone());
        }
        metadata.insert("quorate-generation", self.me.generation.load(Ordering::Relaxed).into());
        Ok(request)
    }
}

/// The identities that an incoming call claims.
struct CallMetadata<'a> {
    generation: u64,
    from: u64,
    from_incarnation: &'a str,
    to_incarnation: &'a str,
}

/// The check of the identities on incoming calls.
#[derive(Clone)]
pub struct Gate {
    me: Arc<LocalIdentity>,
    applied: Arc<AppliedState>,
    raft: openraft::Raft<Types, super::machine::StateMachine>,
}

/// The kind of an incoming call, which determines whether a non-member may make it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallKind {
    /// A call from a leader. The sender may be unknown, because this node may lag behind.
    Leading,
    /// A call from a candidate. The sender may be unknown, but must not be a removed member.
    Voting,
    /// Any other call. The sender must be a current member.
    Member,
}

impl Gate {
    pub fn new(
        me: Arc<LocalIdentity>,
        applied: Arc<AppliedState>,
        raft: openraft::Raft<Types, super::machine::StateMachine>,
    ) -> Self {
        Gate { me, applied, raft }
    }

    /// Returns the caller and its generation, or a rejection that names the mismatch.
    pub fn admit<T>(&self, call: CallKind, request: &Request<T>) -> Result<(Peer, u64), Status> {
        let claim = self.parse_metadata(request.metadata())?;
        self.check_certificate(request, claim.from)?;
        self.check_own_incarnation(&claim)?;
        let generation = self.me.generation.load(Ordering::Relaxed);
        if generation != 0 && claim.generation != generation {
            return Err(refuse(
                "GENERATION",
                format!(
                    "node {} belongs to generation {generation} of group {}, but the caller belongs \
                     to generation {}",
                    self.me.node_id, self.me.group, claim.generation
                ),
            ));
        }
        self.check_membership(call, &claim)?;
        let peer = Peer { node_id: claim.from, incarnation: claim.from_incarnation.to_owned() };
        Ok((peer, claim.generation))
    }

    fn parse_metadata<'a>(&self, metadata: &'a MetadataMap) -> Result<CallMetadata<'a>, Status> {
        let me = &self.me;
        let group = metadata_text(metadata, "quorate-group")?;
        if group != me.group {
            return Err(refuse(
                "GROUP",
                format!("this node belongs to group {}, but the call is for group {group}", me.group),
            ));
        }
        let to = metadata_number(metadata, "quorate-to")?;
        if to != me.node_id {
            return Err(refuse(
                "NODE",
                format!("this is node {}, but the call is for node {to}", me.node_id),
            ));
        }
        Ok(CallMetadata {
            generation: metadata_number(metadata, "quorate-generation")?,
            from: metadata_number(metadata, "quorate-from")?,
            from_incarnation: metadata_text(metadata, "quorate-from-incarnation")?,
            to_incarnation: metadata_text(metadata, "quorate-to-incarnation")?,
        })
    }

    /// Checks that the call is addressed to this node's incarnation. This must run after the certificate
    /// check, because a mismatch is remembered and prevents this node from initialising a group.
    fn check_own_incarnation(&self, claim: &CallMetadata<'_>) -> Result<(), Status> {
        let (me, known_as) = (&self.me, claim.to_incarnation);
        if known_as == me.incarnation {
            return Ok(());
        }
        me.wiped.get_or_init(|| Wiped { node: me.node_id, by: claim.from });
        Err(refuse(
            "INCARNATION",
            format!(
                "node {} has incarnation {}, but its peers expect {known_as}: its data directory was \
                 wiped or replaced; replace it under a new id (quorate nodes replace)",
                me.node_id, me.incarnation
            ),
        ))
    }

    fn check_certificate<T>(&self, request: &Request<T>, from: u64) -> Result<(), Status> {
        if !self.me.tls {
            return Ok(());
        }
        let certificates = request.peer_certs();
        let leaf = certificates.as_ref().and_then(|chain| chain.first());
        if leaf.is_some_and(|leaf| tls::certifies(leaf, from, &self.me.group)) {
            return Ok(());
        }
        let needed = tls::certificate_name(from, &self.me.group);
        Err(Status::permission_denied(format!("the caller's certificate was not issued for {needed}")))
    }

    fn check_membership(&self, call: CallKind, claim: &CallMetadata<'_>) -> Result<(), Status> {
        let effective = self.raft.server_metrics().borrow_watched().membership_config.clone();
        let member = effective.get_node(&claim.from).map(|node| node.incarnation.clone());
        let recorded = self.applied.recorded_incarnation(claim.from);
        let Some(expected) = member.clone().or_else(|| recorded.clone()) else {
            // The caller is unknown to this node, which may be lagging or newly added.
            return match call {
                CallKind::Leading | CallKind::Voting => Ok(()),
                CallKind::Member => {
                    Err(refuse("NOT_A_MEMBER", format!("node {} is not a member", claim.from)))
                }
            };
        };
        if expected != claim.from_incarnation && !is_injected(Mutant::IncarnationNotChecked) {
            return Err(refuse(
                "INCARNATION",
                format!(
                    "node {} should have incarnation {expected}, but called with {}: its data \
                     directory was wiped or replaced; replace it under a new id (quorate nodes \
                     replace)",
                    claim.from, claim.from_incarnation
                ),
            ));
        }
        let removed = member.is_none() && self.applied.membership().get_node(&claim.from).is_none();
        if removed && call != CallKind::Leading {
            return Err(refuse("REMOVED", format!("node {} was removed from the group", claim.from)));
        }
        Ok(())
    }
}

impl Interceptor for Gate {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let (peer, _) = self.admit(CallKind::Member, &request)?;
        request.extensions_mut().insert(peer);
        Ok(request)
    }
}

/// Returns whether a status is a rejection by the gate, which a retry will not fix.
pub fn is_refusal(status: &Status) -> bool {
    status.metadata().get(REASON).is_some() || status.code() == tonic::Code::PermissionDenied
}

/// Returns whether a status is the rejection of a node whose directory is an older copy.
pub(crate) fn says_restored(status: &Status) -> bool {
    status.metadata().get(REASON).is_some_and(|reason| reason == RESTORED)
}

fn refuse(reason: &'static str, message: String) -> Status {
    let mut status = Status::failed_precondition(message);
    status.metadata_mut().insert(REASON, AsciiMetadataValue::from_static(reason));
    status
}

fn metadata_text<'a>(metadata: &'a MetadataMap, key: &'static str) -> Result<&'a str, Status> {
    let value = metadata.get(key).and_then(|value| value.to_str().ok());
    value.ok_or_else(|| {
        Status::invalid_argument(format!(
            "this is the node port, which only other nodes may call ({key} is missing); clients must \
             use the client port"
        ))
    })
}

fn metadata_number(metadata: &MetadataMap, key: &'static str) -> Result<u64, Status> {
    let value = metadata_text(metadata, key)?.parse().ok();
    value.ok_or_else(|| Status::invalid_argument(format!("{key} is not a number")))
}

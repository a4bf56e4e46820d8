//! The calls of `quorate.v1` that these words are made of, whichever way they reach a node.

use bytes::{Buf as _, BufMut as _};
use prost::Message;
use serde_json::Value;
use tonic::{
    Status,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

use crate::proto::{Effect, v1 as pb};

/// Why there is no answer of the kind that was asked for.
#[derive(Debug, Clone, PartialEq)]
pub struct Failed {
    /// Stable upper-case name (docs/refusals.md).
    pub reason: String,
    /// One sentence.
    pub text: String,
    /// What scripts read besides.
    pub details: Value,
}

impl Failed {
    /// Of this reason.
    pub fn new(reason: &str, text: impl Into<String>) -> Self {
        Self { reason: reason.to_owned(), text: text.into(), details: Value::Null }
    }

    /// What makes no sense.
    pub fn invalid(text: impl Into<String>) -> Self {
        Self::new("INVALID_ARGUMENT", text)
    }

    /// Nothing of this name.
    pub fn unknown(text: impl Into<String>) -> Self {
        Self::new("NOT_FOUND", text)
    }
}

/// The group, as whoever asks reaches it.
#[tonic::async_trait]
pub trait Group: Send + Sync {
    /// Calls `/PACKAGE.SERVICE/METHOD` with a message, and gets one.
    async fn call(&self, path: &'static str, message: Vec<u8>) -> Result<Vec<u8>, Failed>;

    /// Whether the node that is asked leads.
    async fn leads(&self) -> Result<bool, Failed> {
        let status = ask(self, pb::StatusRequest { stale: true }).await?;
        Ok(status.leader != 0 && status.leader == status.answered_by)
    }
}

/// A request with its method and its answer.
pub trait Call: Message {
    /// What comes back.
    type Answer: Message + Default;
    /// `/PACKAGE.SERVICE/METHOD`.
    const PATH: &'static str;
}

macro_rules! calls {
    ($($service:ident { $($method:ident($request:ident) -> $answer:ident;)* })*) => {
        $($(
            impl Call for pb::$request {
                type Answer = pb::$answer;
                const PATH: &'static str =
                    concat!("/quorate.v1.", stringify!($service), "/", stringify!($method));
            }
        )*)*

        #[cfg(test)]
        const PATHS: &[(&str, &str, &str)] = &[$($(
            (<pb::$request as Call>::PATH, stringify!($request), stringify!($answer)),
        )*)*];
    };
}

calls! {
    Topology {
        Discover(DiscoverRequest) -> DiscoverResponse;
        ForgetServer(ForgetServerRequest) -> Changed;
        ForgetCluster(ForgetClusterRequest) -> Changed;
        ListClusters(ListClustersRequest) -> ListClustersResponse;
        GetCluster(GetClusterRequest) -> Cluster;
        SetAlias(SetAliasRequest) -> Changed;
    }
    Recovery {
        ListRecoveries(ListRecoveriesRequest) -> ListRecoveriesResponse;
        WaitRecovery(WaitRecoveryRequest) -> RecoveryRecord;
        Acknowledge(AcknowledgeRequest) -> AcknowledgeResponse;
        GetPlan(GetPlanRequest) -> Plan;
        Failover(FailoverRequest) -> OperationResponse;
        Switchover(SwitchoverRequest) -> OperationResponse;
    }
    Operations {
        SetRecoveries(SetRecoveriesRequest) -> Changed;
        SetDowntime(SetDowntimeRequest) -> Changed;
        SetServerLock(SetServerLockRequest) -> Changed;
        SetPromotionRule(SetPromotionRuleRequest) -> Changed;
        SetTag(SetTagRequest) -> Changed;
        GetSettings(GetSettingsRequest) -> Settings;
    }
    Policy {
        GetPolicy(GetPolicyRequest) -> PolicyDocument;
        GetClusterPolicy(GetClusterPolicyRequest) -> ClusterPolicyDocument;
    }
    Nodes {
        Status(StatusRequest) -> GroupStatus;
        TransferLeader(TransferLeaderRequest) -> NodesChanged;
    }
    Events {
        ListEvents(ListEventsRequest) -> EventBatch;
    }
    Arrange {
        Arrange(ArrangeRequest) -> Operation;
        ListErrant(ListErrantRequest) -> ListErrantResponse;
        GetBinlogPositions(GetBinlogPositionsRequest) -> GetBinlogPositionsResponse;
        WaitOperation(WaitOperationRequest) -> Operation;
    }
}

/// Whether a call changes nothing.
pub fn reads(path: &str) -> bool {
    Effect::of(path) == Some(Effect::Read)
}

/// Asks one.
pub async fn ask<C: Call, G: Group + ?Sized>(group: &G, request: C) -> Result<C::Answer, Failed> {
    let answer = group.call(C::PATH, request.encode_to_vec()).await?;
    C::Answer::decode(&answer[..]).map_err(|error| Failed::new("INTERNAL", format!("the answer: {error}")))
}

/// Messages as they are on the wire.
#[derive(Debug, Clone, Copy, Default)]
pub struct Raw;

impl Codec for Raw {
    type Encode = Vec<u8>;
    type Decode = Vec<u8>;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, item: Vec<u8>, into: &mut EncodeBuf<'_>) -> Result<(), Status> {
        into.put_slice(&item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Vec<u8>>, Status> {
        let length = from.remaining();
        Ok(Some(from.copy_to_bytes(length).to_vec()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_call_is_one_of_the_api() {
        for (path, request, answer) in PATHS {
            let method = crate::proto::method(path).unwrap_or_else(|| panic!("there is no {path}"));
            assert_eq!((method.input().name(), method.output().name()), (*request, *answer), "{path}");
        }
    }
}

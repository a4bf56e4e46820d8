//! The `quorate.v1` calls that the endpoints use, independent of the transport to the node.

use bytes::{Buf as _, BufMut as _};
use prost::Message;
use serde_json::Value;
use tonic::{
    Status,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

use quorate_proto::{Effect, v1 as pb};

/// The error of a request or call.
#[derive(Debug, Clone, PartialEq)]
pub struct ApiError {
    /// A stable upper-case code; see docs/refusals.md.
    pub reason: String,
    /// A human-readable message.
    pub text: String,
    /// The `Details` field of the response, which scripts read.
    pub details: Value,
}

impl ApiError {
    /// Creates an error without details.
    pub fn new(reason: &str, text: impl Into<String>) -> Self {
        Self { reason: reason.to_owned(), text: text.into(), details: Value::Null }
    }

    /// Creates an `INVALID_ARGUMENT` error.
    pub fn invalid(text: impl Into<String>) -> Self {
        Self::new("INVALID_ARGUMENT", text)
    }

    /// Creates a `NOT_FOUND` error.
    pub fn unknown(text: impl Into<String>) -> Self {
        Self::new("NOT_FOUND", text)
    }
}

/// A client of the Raft group, which makes calls with the caller's identity.
#[tonic::async_trait]
pub trait Group: Send + Sync {
    /// Calls `/PACKAGE.SERVICE/METHOD` with an encoded request and returns the encoded response.
    async fn call(&self, path: &'static str, message: Vec<u8>) -> Result<Vec<u8>, ApiError>;

    /// Returns whether the node that receives the calls is the leader.
    async fn leads(&self) -> Result<bool, ApiError>;
}

/// A request message with its gRPC method and response type.
pub trait Call: Message {
    /// The response message.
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

/// Returns whether the method at this path is read-only.
pub fn is_read_only(path: &str) -> bool {
    Effect::of(path) == Some(Effect::Read)
}

/// Sends a request and decodes the response.
pub async fn rpc<C: Call, G: Group + ?Sized>(group: &G, request: C) -> Result<C::Answer, ApiError> {
    let answer = group.call(C::PATH, request.encode_to_vec()).await?;
    C::Answer::decode(&answer[..])
        .map_err(|error| ApiError::new("INTERNAL", format!("cannot decode the node's response: {error}")))
}

/// A codec that passes encoded messages through unchanged.
#[derive(Debug, Clone, Copy, Default)]
pub struct RawCodec;

impl Codec for RawCodec {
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

impl Encoder for RawCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, item: Vec<u8>, into: &mut EncodeBuf<'_>) -> Result<(), Status> {
        into.put_slice(&item);
        Ok(())
    }
}

impl Decoder for RawCodec {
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
    fn every_call_matches_the_proto_definition() {
        for (path, request, answer) in PATHS {
            let method = quorate_proto::method(path).unwrap_or_else(|| panic!("there is no {path}"));
            assert_eq!((method.input().name(), method.output().name()), (*request, *answer), "{path}");
        }
    }
}

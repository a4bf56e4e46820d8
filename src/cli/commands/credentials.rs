//! `quorate credentials`: lists the accounts that the clusters use.

use tonic::transport::Channel;

use super::{RESPONSE_BYTES_MAX, ask};
use crate::{Printer, connect::Session, error::CliError, json, show};
use quorate_proto::v1::{self as pb, credentials_client::CredentialsClient};

pub fn client(channel: Channel) -> CredentialsClient<Channel> {
    CredentialsClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

pub async fn list(session: &mut Session, out: &Printer, cluster: Option<String>) -> Result<(), CliError> {
    let request = pb::ListCredentialsRequest { cluster: cluster.unwrap_or_default(), stale: session.stale };
    let clusters = ask!(session, client, list_credentials, request)?.clusters;
    let row = |entry: &pb::ClusterCredentials| {
        vec![show::cluster_name(&entry.alias, &entry.cluster).to_owned(), entry.credentials.clone()]
    };
    let mut rows: Vec<_> = clusters.iter().map(row).collect();
    rows.sort();
    out.print(|| json::derive_all(&clusters), |_| show::table(&["CLUSTER", "CREDENTIALS"], &rows))
}

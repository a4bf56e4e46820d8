//! Tests mutual TLS on the client port: a client needs an unexpired certificate from the right CA.

use std::{fs, net::SocketAddr, path::Path};

use quorate_api::{ClientTls, error_info};
use quorate_proto::v1::{self as pb, topology_client::TopologyClient};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, date_time_ymd};
use tonic::{
    Status,
    transport::{Certificate, ClientTlsConfig, Endpoint, Identity},
};

use crate::api_grpc::{fake::Fake, world::Log};

pub type Authority = CertifiedIssuer<'static, KeyPair>;

pub fn authority() -> Authority {
    let mut params = CertificateParams::new(vec![]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// Returns a certificate and its key as PEM.
pub fn leaf(by: &Authority, expired: bool) -> (String, String) {
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    if expired {
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(2020, 2, 1);
    }
    let key = KeyPair::generate().unwrap();
    (params.signed_by(&key, by).unwrap().pem(), key.serialize_pem())
}

/// Writes a node's TLS files and returns their paths.
pub fn files(folder: &Path, ca: &Authority, (cert, key): &(String, String)) -> ClientTls {
    let write = |name: &str, text: &str| {
        let path = folder.join(name);
        fs::write(&path, text).unwrap();
        path
    };
    ClientTls {
        ca: Some(write("ca.pem", &ca.pem())),
        cert: write("cert.pem", cert),
        key: write("key.pem", key),
    }
}

async fn list_clusters(
    address: SocketAddr,
    trusts: &Authority,
    identity: Option<(String, String)>,
) -> Result<(), Status> {
    let mut tls =
        ClientTlsConfig::new().ca_certificate(Certificate::from_pem(trusts.pem())).domain_name("localhost");
    if let Some((cert, key)) = identity {
        tls = tls.identity(Identity::from_pem(cert, key));
    }
    let endpoint = Endpoint::from_shared(format!("https://{address}")).unwrap().tls_config(tls).unwrap();
    let mut topology = TopologyClient::new(endpoint.connect_lazy());
    topology.list_clusters(pb::ListClustersRequest::default()).await.map(|_| ())
}

#[tokio::test]
async fn only_certificates_of_the_right_authority_are_let_in() {
    let folder = tempfile::tempdir().unwrap();
    let (ours, theirs) = (authority(), authority());
    let fake = Fake::leading(Log::with_orders());
    let address = fake.serve_with(Some(files(folder.path(), &ours, &leaf(&ours, false)))).await;
    list_clusters(address, &ours, Some(leaf(&ours, false))).await.expect("a valid certificate is accepted");
    for (case, trusts, identity) in [
        ("no certificate", &ours, None),
        ("a certificate from another CA", &ours, Some(leaf(&theirs, false))),
        ("an expired certificate", &ours, Some(leaf(&ours, true))),
        ("a client that trusts another CA", &theirs, Some(leaf(&ours, false))),
    ] {
        let error = list_clusters(address, trusts, identity).await.expect_err(case);
        assert!(error_info(&error).is_none(), "{case}: the error must come from the transport: {error}");
    }
}

#[tokio::test]
async fn a_node_with_an_expired_certificate_is_not_trusted() {
    let folder = tempfile::tempdir().unwrap();
    let ours = authority();
    let fake = Fake::leading(Log::with_orders());
    let address = fake.serve_with(Some(files(folder.path(), &ours, &leaf(&ours, true)))).await;
    let error = list_clusters(address, &ours, Some(leaf(&ours, false))).await.unwrap_err();
    assert!(error_info(&error).is_none(), "the error must come from the transport: {error}");
}

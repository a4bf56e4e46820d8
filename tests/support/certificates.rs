//! Creates test certificates. A group uses one CA for its nodes and another for its clients.

use std::{fs, path::Path};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, PKCS_ECDSA_P256_SHA256,
};

pub type Authority = CertifiedIssuer<'static, KeyPair>;

pub fn authority(name: &str) -> Authority {
    let mut params = CertificateParams::new(vec![]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap()).unwrap()
}

/// Writes FILE.pem and FILE.key.
pub fn leaf(folder: &Path, file: &str, names: &[&str], by: &Authority) {
    let params = CertificateParams::new(names.iter().map(|n| (*n).to_owned()).collect::<Vec<_>>()).unwrap();
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    fs::write(folder.join(format!("{file}.pem")), params.signed_by(&key, by).unwrap().pem()).unwrap();
    fs::write(folder.join(format!("{file}.key")), key.serialize_pem()).unwrap();
}

/// Writes the certificates for both ports of node `id` below `folder`, and returns the body of its `[tls]`
/// section.
pub fn node_tls_config(id: usize, folder: &Path, nodes: &Authority, clients: &Authority) -> String {
    let own = folder.join(format!("node{id}"));
    fs::create_dir_all(&own).unwrap();
    fs::write(own.join("node-ca.pem"), nodes.pem()).unwrap();
    fs::write(own.join("client-ca.pem"), clients.pem()).unwrap();
    leaf(&own, "node", &[&format!("node-{id}.demo.quorate")], nodes);
    leaf(&own, "server", &["localhost", "127.0.0.1"], clients);
    "node_ca = \"node-ca.pem\"\nnode_cert = \"node.pem\"\nnode_key = \"node.key\"\n\
     client_ca = \"client-ca.pem\"\nclient_cert = \"server.pem\"\nclient_key = \"server.key\""
        .to_owned()
}

/// Returns the CLI flags that trust `FOLDER/ca.pem` and present the certificate of `user`, or none if `user`
/// is empty.
pub fn client_tls_args(folder: &Path, user: &str) -> Vec<String> {
    let path = |file: &str| folder.join(file).to_str().unwrap().to_owned();
    let mut args = vec!["--tls-ca".to_owned(), path("ca.pem")];
    if !user.is_empty() {
        args.extend(["--tls-cert".into(), path(&format!("{user}.pem"))]);
        args.extend(["--tls-key".into(), path(&format!("{user}.key"))]);
    }
    args
}

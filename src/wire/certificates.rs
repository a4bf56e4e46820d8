//! A listener's certificate files: reading them, ordering the chain, finding its expiry, and building the TLS
//! configuration.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use tokio_rustls::rustls::{
    self, RootCertStore, ServerConfig,
    server::{VerifierBuilderError, WebPkiClientVerifier},
};
use x509_cert::{
    der::{AnyRef, Decode as _, Encode as _, Tagged as _},
    time::Time,
};

use super::pem;

/// The ALPN name of HTTP/2.
const HTTP2: &[u8] = b"h2";

/// The paths of a listener's PEM files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The CAs that must have issued client certificates; `None` if clients need no certificate.
    pub ca: Option<PathBuf>,
    /// The listener's certificate and its intermediates.
    pub cert: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
}

/// The contents of a listener's PEM files.
#[derive(Clone, PartialEq, Eq)]
pub struct Pems {
    pub ca: Option<Vec<u8>>,
    pub cert: Vec<u8>,
    pub key: Vec<u8>,
}

/// Failure to build a listener's TLS configuration.
#[derive(Debug, thiserror::Error)]
pub enum ServerConfigError {
    #[error("{0}")]
    Chain(String),
    #[error(transparent)]
    Ca(#[from] VerifierBuilderError),
    #[error(transparent)]
    Key(#[from] rustls_pki_types::pem::Error),
    #[error(transparent)]
    Tls(#[from] rustls::Error),
}

impl ServerConfigError {
    /// Returns whether the private key belongs to a different certificate.
    pub fn is_key_mismatch(&self) -> bool {
        matches!(self, Self::Tls(rustls::Error::InconsistentKeys(_)))
    }
}

/// Returns the last certificate of a chain if it is a root, and not the only one.
pub fn root_of(chain: &[CertificateDer<'_>]) -> Option<Vec<u8>> {
    let [_, .., last] = chain else { return None };
    CertificateFields::parse(last).filter(|fields| fields.subject == fields.issuer).map(|_| last.to_vec())
}

/// Returns whether every server that `file` admits, now or later, can be expected to have this root. MySQL generates another
/// one for each new server.
pub fn is_only_lasting_root(file: &Path, root: &[u8]) -> bool {
    let (trusted, Some(root)) =
        (pem::read(file).ok().and_then(|text| chain(text.as_bytes()).ok()), CertificateFields::parse(root))
    else {
        return false;
    };
    let has_this_root = |other: &CertificateDer<'_>| {
        CertificateFields::parse(other).is_some_and(|it| it.issuer == root.subject)
    };
    !String::from_utf8_lossy(root.subject.value()).contains("_Auto_Generated_CA_")
        && trusted.is_some_and(|trusted| trusted.iter().all(has_this_root))
}

impl CertificateFiles {
    /// Reads all the files. An error names the file.
    pub fn read(&self) -> io::Result<Pems> {
        let read = |file: &Path| {
            pem::read(file).map(String::into_bytes).map_err(|error| {
                io::Error::new(error.kind(), format!("{} cannot be read: {error}", file.display()))
            })
        };
        let ca = self.ca.as_deref().map(read).transpose()?;
        Ok(Pems { ca, cert: ordered(read(&self.cert)?), key: read(&self.key)? })
    }
}

impl Pems {
    /// Builds the listener's TLS configuration.
    pub fn listener(&self) -> Result<Arc<ServerConfig>, String> {
        self.server_config().map_err(|error| error.to_string())
    }

    /// Builds the listener's TLS configuration, with an error that callers can match on.
    pub fn server_config(&self) -> Result<Arc<ServerConfig>, ServerConfigError> {
        let provider = crate::crypto::provider();
        let builder =
            ServerConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions()?;
        let builder = match &self.ca {
            None => builder.with_no_client_auth(),
            Some(ca) => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(chain(ca).map_err(ServerConfigError::Chain)?);
                let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider).build()?;
                builder.with_client_cert_verifier(verifier)
            }
        };
        let key = PrivateKeyDer::from_pem_slice(&self.key)?;
        let mut config =
            builder.with_single_cert(chain(&self.cert).map_err(ServerConfigError::Chain)?, key)?;
        config.alpn_protocols.push(HTTP2.to_vec());
        Ok(Arc::new(config))
    }

    /// Returns the earliest expiry in the certificate chain.
    pub fn expiry(&self) -> Option<SystemTime> {
        earliest_expiry(&chain(&self.cert).ok()?)
    }
}

/// Parses the certificates of a PEM text, and orders them so that each is followed by its issuer.
pub fn chain(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let saved: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    saved.map(in_order).map_err(|error| format!("not a valid PEM file: {error}"))
}

/// Rewrites a PEM text in the order of [`chain`], for libraries that expect the leaf certificate first.
pub fn ordered(pem: Vec<u8>) -> Vec<u8> {
    let Ok(saved) = CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>() else { return pem };
    let sorted = in_order(saved.clone());
    if sorted == saved {
        return pem;
    }
    let text = |certificate: &CertificateDer<'_>| BASE64_STANDARD.encode(certificate);
    let block = |certificate| {
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", text(certificate))
    };
    sorted.iter().map(block).collect::<String>().into_bytes()
}

fn in_order(saved: Vec<CertificateDer<'static>>) -> Vec<CertificateDer<'static>> {
    let fields: Option<Vec<_>> =
        saved.iter().map(|certificate| CertificateFields::parse(certificate)).collect();
    let Some(fields) = fields else { return saved };
    let issues_none =
        |n: &usize| (0..fields.len()).all(|other| other == *n || fields[other].issuer != fields[*n].subject);
    let mut leaves = (0..fields.len()).filter(issues_none);
    // Without exactly one leaf (a bundle of unrelated CAs, for example), there is no chain to order.
    let (Some(mut next), None) = (leaves.next(), leaves.next()) else { return saved };
    let mut order = vec![next];
    while let Some(issuer) =
        (0..fields.len()).find(|n| !order.contains(n) && fields[*n].subject == fields[next].issuer)
    {
        order.push(issuer);
        next = issuer;
    }
    match order.len() == saved.len() {
        true => order.into_iter().map(|n| saved[n].clone()).collect(),
        false => saved,
    }
}

/// Returns the earliest expiry in a PEM file, or `None` if the file cannot be read.
pub fn expiry_of_file(file: &Path) -> Option<SystemTime> {
    earliest_expiry(&chain(pem::read(file).ok()?.as_bytes()).ok()?)
}

/// Returns the earliest expiry of the certificates, after which the chain is no longer trusted.
pub fn earliest_expiry(chain: &[CertificateDer<'_>]) -> Option<SystemTime> {
    chain.iter().filter_map(|certificate| CertificateFields::parse(certificate)?.not_after()).min()
}

/// The fields of a certificate (RFC 5280, 4.1) that are needed to order a chain and find its expiry.
///
/// Decoding a whole [`x509_cert::Certificate`] would also check the other fields, and reject certificates that
/// the TLS library accepts, such as those with an overlong serial number.
struct CertificateFields<'a> {
    issuer: AnyRef<'a>,
    validity: AnyRef<'a>,
    subject: AnyRef<'a>,
}

impl<'a> CertificateFields<'a> {
    fn parse(der: &'a [u8]) -> Option<Self> {
        let tbs_certificate: Vec<AnyRef<'a>> =
            Vec::<AnyRef<'a>>::from_der(der).ok()?.first()?.decode_as().ok()?;
        // A version 1 certificate omits the version field.
        let has_version = tbs_certificate.first()?.tag().is_context_specific();
        match tbs_certificate[usize::from(has_version)..] {
            [_serial, _algorithm, issuer, validity, subject, ..] => Some(Self { issuer, validity, subject }),
            _ => None,
        }
    }

    fn not_after(&self) -> Option<SystemTime> {
        let times: Vec<AnyRef<'a>> = self.validity.decode_as().ok()?;
        Some(Time::from_der(&times.get(1)?.to_der().ok()?).ok()?.to_system_time())
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use rcgen::{CertificateParams, CustomExtension, DnType, Issuer, KeyPair, SerialNumber, date_time_ymd};

    use super::*;

    /// A version 1 certificate with a 20-byte serial number whose top bit is set, from `openssl x509 -req`.
    const OPENSSL_V1: &str = "\
-----BEGIN CERTIFICATE-----
MIIBFzCBvgIVAP8CAwQFBgcICQoLDA0ODxAREhMUMAoGCCqGSM49BAMCMA4xDDAK
BgNVBAMMA2RiMTAeFw0yNjEyMjYxNDUzMzJaFw0zNjEyMjMxNDUzMzJaMA4xDDAK
BgNVBAMMA2RiMTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABAmi377OY2Dfou+W
HzVyBxm9TN9a0ggv4iV8kUTR9e0uA2wwlvhqQwmEqmn8ip52yviPGoQmzx5ZKLdR
jwd8Vy0wCgYIKoZIzj0EAwIDSAAwRQIgOfrDfMv7zuL+AsEqvVMdJgeXv1Bi7asG
6IYNn4I2LeQCIQCHcf0wXL0/n7jSY4eXaf+4wVxctBNuBaom/N0Gyf903g==
-----END CERTIFICATE-----
";

    fn params(name: &str, (year, month, day): (i32, u8, u8)) -> CertificateParams {
        let mut params = CertificateParams::new(vec![name.to_owned()]).expect("params");
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_before = date_time_ymd(1999, 1, 1);
        params.not_after = date_time_ymd(year, month, day);
        params
    }

    fn self_signed(params: &CertificateParams) -> CertificateDer<'static> {
        params.self_signed(&KeyPair::generate().expect("key")).expect("signed").der().clone()
    }

    /// Returns the chain's expiry in days since 1970.
    fn expiry_day(chain: &[CertificateDer<'_>]) -> Option<u64> {
        Some(earliest_expiry(chain)?.duration_since(UNIX_EPOCH).expect("after 1970").as_secs() / 86_400)
    }

    #[test]
    fn chain_expires_with_its_earliest_certificate() {
        let until = |date| self_signed(&params("db1", date));
        for (date, expected) in [
            ((2033, 5, 18), 23_148),
            ((2028, 2, 29), 21_243),
            ((2028, 3, 1), 21_244),
            ((2050, 1, 1), 29_220),
            ((9999, 12, 31), 2_932_896),
        ] {
            assert_eq!(expiry_day(&[until(date)]), Some(expected), "{date:?}");
        }
        assert_eq!(expiry_day(&[(2050, 1, 1), (2033, 5, 18), (2051, 1, 1)].map(until)), Some(23_148));
    }

    #[test]
    fn openssl_version_1_certificate_is_read() {
        let chain = chain(OPENSSL_V1.as_bytes()).expect("PEM");
        assert_eq!(earliest_expiry(&chain), Some(UNIX_EPOCH + Duration::from_secs(2_113_656_812)));
    }

    #[test]
    fn unusual_values_in_other_fields_are_accepted() {
        let edits: [fn(&mut CertificateParams); 4] = [
            |params| params.serial_number = Some(SerialNumber::from_slice(&[0xff; 20])),
            |params| params.serial_number = Some(SerialNumber::from_slice(&[0x7f; 32])),
            |params| params.not_before = date_time_ymd(1960, 1, 1),
            |params| {
                params
                    .custom_extensions
                    .push(CustomExtension::from_oid_content(&[2, 25, u64::MAX], vec![5, 0]))
            },
        ];
        for (case, edit) in edits.into_iter().enumerate() {
            let mut params = params("db1", (2033, 5, 18));
            edit(&mut params);
            assert_eq!(expiry_day(&[self_signed(&params)]), Some(23_148), "case {case}");
        }
    }

    #[test]
    fn truncated_certificate_has_no_expiry() {
        let whole = self_signed(&params("db1", (2033, 5, 18)));
        for length in 0..whole.len() {
            assert_eq!(earliest_expiry(&[CertificateDer::from(&whole[..length])]), None, "{length} bytes");
        }
    }

    #[test]
    fn chain_is_ordered_leaf_first_and_unrelated_certificates_keep_their_order() {
        let named = |name| params(name, (2033, 5, 18));
        let issue = |name, issuer| {
            let issuer = Issuer::new(named(issuer), KeyPair::generate().expect("key"));
            named(name).signed_by(&KeyPair::generate().expect("key"), &issuer).expect("signed").der().clone()
        };
        let all = [issue("db1", "intermediate"), issue("intermediate", "root"), issue("root", "root")];
        for order in [[0, 1, 2], [2, 1, 0], [1, 2, 0]] {
            assert_eq!(in_order(order.map(|n| all[n].clone()).to_vec()), all, "{order:?}");
        }
        let unrelated = vec![all[2].clone(), issue("other", "other")];
        assert_eq!(in_order(unrelated.clone()), unrelated);
    }

    #[test]
    fn a_root_lasts_unless_mysql_has_generated_it_or_another_is_trusted() {
        let file = std::env::temp_dir().join(format!("quorate-roots-{}.pem", std::process::id()));
        let root = |name| {
            params(name, (2033, 5, 18)).self_signed(&KeyPair::generate().expect("key")).expect("signed")
        };
        let [ours, other, generated] =
            ["ours", "other", "MySQL_Server_9.7_Auto_Generated_CA_Certificate"].map(root);
        for (trusted, lasts) in [(vec![&ours], true), (vec![&ours, &other], false), (vec![&generated], false)]
        {
            std::fs::write(&file, trusted.iter().map(|it| it.pem()).collect::<String>()).expect("written");
            assert_eq!(is_only_lasting_root(&file, trusted[0].der()), lasts);
        }
        std::fs::remove_file(file).expect("removed");
    }
}

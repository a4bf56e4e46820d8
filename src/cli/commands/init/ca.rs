//! A group's CA, and the certificates that it issues. All keys are ECDSA P-256.

use std::{
    path::Path,
    time::{Duration, SystemTime},
};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth},
    IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use x509_cert::{Certificate, der::Decode as _};

use quorate_wire::{certificates, pem};

const DAY_S: u64 = 86_400;
const CA_VALIDITY: Duration = Duration::from_secs(3_650 * DAY_S);
/// The longest validity that Apple's systems accept for a server certificate from a private CA.
const CERTIFICATE_VALIDITY: Duration = Duration::from_secs(825 * DAY_S);
/// How long before its creation a certificate becomes valid, for hosts whose clocks are behind.
const BACKDATE: Duration = Duration::from_secs(DAY_S);
/// The start of the CA's common name. The name of the group follows.
const CA_NAME_PREFIX: &str = "Quorate CA of ";
/// The longest common name (RFC 5280, appendix A).
const COMMON_NAME_MAX: usize = 64;

/// The holder of a certificate.
pub enum Subject<'a> {
    /// A node's id, and the hosts under which clients reach it.
    Node(u64, &'a [String]),
    /// A person or a program, by its name in `[rights]`.
    Client(&'a str),
    /// A database server's hosts.
    Server(&'a [String]),
}

/// A new certificate and its key, as PEM.
pub struct Issued {
    pub certificate: String,
    pub key: String,
    pub names: Vec<String>,
    /// The date of expiry, as `YYYY-MM-DD`.
    pub expires: String,
}

pub struct Ca {
    group: String,
    certificate: String,
    key: KeyPair,
    expiry: SystemTime,
}

impl Ca {
    pub fn generate(group: &str) -> Result<Self, String> {
        let key = new_key()?;
        let mut params = ca_params(group);
        let start = SystemTime::now() - BACKDATE;
        set_validity(&mut params, start, start + CA_VALIDITY);
        let certificate = params.self_signed(&key).map_err(failed)?.pem();
        Ok(Self { group: group.to_owned(), certificate, key, expiry: start + CA_VALIDITY })
    }

    /// Reads a CA that [`Ca::generate`] created from `ca.pem` and `ca.key` in `dir`.
    pub fn load(dir: &Path) -> Result<Self, String> {
        let (cert_file, key_file) = (dir.join("ca.pem"), dir.join("ca.key"));
        let read = |file: &Path| {
            pem::read(file).map_err(|error| {
                format!(
                    "cannot read {}: {error}; --dir must be the directory that `quorate init` wrote",
                    file.display()
                )
            })
        };
        let (certificate, key) = (read(&cert_file)?, read(&key_file)?);
        let (cert_file, key_file) = (cert_file.display(), key_file.display());
        let foreign = || format!("{cert_file} is not a CA from `quorate init`; use that CA's own tools");
        let chain =
            certificates::chain(certificate.as_bytes()).map_err(|why| format!("{cert_file} is {why}"))?;
        let [der] = chain.as_slice() else { return Err(foreign()) };
        let parsed = Certificate::from_der(der).map_err(|_| foreign())?;
        let subject = parsed.tbs_certificate().subject().to_string();
        let group = subject.strip_prefix(&format!("CN={CA_NAME_PREFIX}")).ok_or_else(foreign)?.to_owned();
        let key =
            KeyPair::from_pem(&key).map_err(|_| format!("{key_file} is not an unencrypted PKCS #8 key"))?;
        if parsed.tbs_certificate().subject_public_key_info().subject_public_key.raw_bytes()
            != key.public_key_raw()
        {
            return Err(format!("{key_file} is not the key of {cert_file}"));
        }
        let expiry = certificates::earliest_expiry(&chain).filter(|expiry| *expiry > SystemTime::now());
        let expiry = expiry.ok_or_else(|| format!("{cert_file} has expired"))?;
        Ok(Self { group, certificate, key, expiry })
    }

    pub fn group(&self) -> &str {
        &self.group
    }

    /// Returns the CA's certificate as PEM.
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// Returns the CA's private key as PEM.
    pub fn key(&self) -> String {
        self.key.serialize_pem()
    }

    /// Issues a certificate with a new key. It does not outlive the CA.
    pub fn issue(&self, subject: &Subject<'_>) -> Result<Issued, String> {
        let (names, usages) = match *subject {
            Subject::Node(id, hosts) => {
                let identity = format!("node-{id}.{}.quorate", self.group);
                ([&[identity][..], hosts].concat(), vec![ServerAuth, ClientAuth])
            }
            Subject::Client(name) => (vec![name.to_owned()], vec![ClientAuth]),
            Subject::Server(hosts) => (hosts.to_vec(), vec![ServerAuth]),
        };
        let mut params = CertificateParams::new(names.clone()).map_err(failed)?;
        params.distinguished_name = common_name(&names[0]);
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages;
        params.use_authority_key_identifier_extension = true;
        let start = SystemTime::now() - BACKDATE;
        set_validity(&mut params, start, self.expiry.min(start + CERTIFICATE_VALIDITY));
        let key = new_key()?;
        let issuer = Issuer::new(ca_params(&self.group), &self.key);
        let certificate = params.signed_by(&key, &issuer).map_err(failed)?.pem();
        Ok(Issued {
            certificate,
            key: key.serialize_pem(),
            names,
            expires: params.not_after.date().to_string(),
        })
    }
}

/// Returns the CA's parameters without its validity. The name must stay as it is in later releases, because
/// existing CAs issue certificates under it.
fn ca_params(group: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(&format!("{CA_NAME_PREFIX}{group}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn common_name(name: &str) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, name.chars().take(COMMON_NAME_MAX).collect::<String>());
    subject
}

fn set_validity(params: &mut CertificateParams, start: SystemTime, end: SystemTime) {
    let convert = |time: SystemTime| {
        date_time_ymd(1970, 1, 1) + time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
    };
    (params.not_before, params.not_after) = (convert(start), convert(end));
}

fn failed(error: rcgen::Error) -> String {
    format!("cannot create a certificate: {error}")
}

/// Names the curve, because the library's default differs between its releases.
fn new_key() -> Result<KeyPair, String> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_on_the_curve_p256() {
        assert_eq!(Ca::generate("eu").unwrap().key.algorithm(), &PKCS_ECDSA_P256_SHA256);
    }
}

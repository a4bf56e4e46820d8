//! A listener's certificate files: reading them, ordering the chain, finding its expiry, and building the TLS
//! configuration.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use tokio_rustls::rustls::{
    RootCertStore, ServerConfig,
    crypto::ring,
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
};

use super::pem;

/// The ALPN name of HTTP/2.
const HTTP2: &[u8] = b"h2";

/// The paths of a listener's PEM files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Files {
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

impl Files {
    /// Reads all the files. An error names the file.
    pub fn read(&self) -> io::Result<Pems> {
        let read = |file: &Path| {
            pem::read(file).map_err(|error| {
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
        let provider = Arc::new(ring::default_provider());
        let message = |error: &dyn std::fmt::Display| error.to_string();
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(|error| message(&error))?;
        let builder = match &self.ca {
            None => builder.with_no_client_auth(),
            Some(ca) => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(chain(ca)?);
                let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider).build();
                let verifier: Arc<dyn ClientCertVerifier> = verifier.map_err(|error| message(&error))?;
                builder.with_client_cert_verifier(verifier)
            }
        };
        let key = PrivateKeyDer::from_pem_slice(&self.key).map_err(|error| message(&error))?;
        let mut config =
            builder.with_single_cert(chain(&self.cert)?, key).map_err(|error| message(&error))?;
        config.alpn_protocols.push(HTTP2.to_vec());
        Ok(Arc::new(config))
    }

    /// Returns the earliest expiry in the certificate chain.
    pub fn end(&self) -> Option<SystemTime> {
        first_end(&chain(&self.cert).ok()?)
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
    let names: Option<Vec<(&[u8], &[u8])>> = saved.iter().map(|certificate| names(certificate)).collect();
    let Some(names) = names else { return saved };
    let issues_none = |n: &usize| (0..names.len()).all(|other| other == *n || names[other].0 != names[*n].1);
    let mut leaves = (0..names.len()).filter(issues_none);
    // Without exactly one leaf (a bundle of unrelated CAs, for example), there is no chain to order.
    let (Some(mut next), None) = (leaves.next(), leaves.next()) else { return saved };
    let mut order = vec![next];
    while let Some(issuer) = (0..names.len()).find(|n| !order.contains(n) && names[*n].1 == names[next].0) {
        order.push(issuer);
        next = issuer;
    }
    match order.len() == saved.len() {
        true => order.into_iter().map(|n| saved[n].clone()).collect(),
        false => saved,
    }
}

/// Issuer and subject (RFC 5280, 4.1).
fn names(certificate: &[u8]) -> Option<(&[u8], &[u8])> {
    let (issuer, rest) = from_issuer(certificate)?;
    let subject = value(value(rest)?.2)?;
    Some((issuer, subject.1))
}

/// Returns the earliest expiry of the certificates, after which the chain is no longer trusted.
pub fn first_end(chain: &[CertificateDer<'_>]) -> Option<SystemTime> {
    chain.iter().filter_map(|certificate| end(certificate)).min()
}

/// `notAfter` of one certificate (RFC 5280, 4.1): the verifier tells that of the first one only.
fn end(certificate: &[u8]) -> Option<SystemTime> {
    let (_, rest) = from_issuer(certificate)?;
    let (tag, time, _) = value(value(inside(rest)?)?.2)?;
    instant(tag, time)
}

/// The issuer of a certificate, and what follows it: validity, subject, ...
fn from_issuer(certificate: &[u8]) -> Option<(&[u8], &[u8])> {
    const VERSION: u8 = 0xa0;
    let mut rest = inside(inside(certificate)?)?;
    if rest.first() == Some(&VERSION) {
        rest = value(rest)?.2;
    }
    // Serial number, algorithm.
    for _ in 0..2 {
        rest = value(rest)?.2;
    }
    let (_, issuer, rest) = value(rest)?;
    Some((issuer, rest))
}

/// What a sequence holds.
fn inside(bytes: &[u8]) -> Option<&[u8]> {
    const SEQUENCE: u8 = 0x30;
    value(bytes).filter(|(tag, ..)| *tag == SEQUENCE).map(|(_, content, _)| content)
}

/// Tag and content of the first value, and what follows it.
fn value(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&[tag, short], rest) = bytes.split_first_chunk()?;
    let (length, rest) = match short {
        0..0x80 => (usize::from(short), rest),
        _ => {
            let (long, rest) =
                rest.split_at_checked(usize::from(short & 0x7f)).filter(|(l, _)| l.len() <= 4)?;
            (long.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)), rest)
        }
    };
    let (content, rest) = rest.split_at_checked(length)?;
    Some((tag, content, rest))
}

/// `YYMMDDhhmmssZ` or `YYYYMMDDhhmmssZ`.
fn instant(tag: u8, text: &[u8]) -> Option<SystemTime> {
    const SHORT: u8 = 0x17;
    let digits = std::str::from_utf8(text).ok()?.strip_suffix('Z')?;
    let (year, rest) = digits.split_at_checked(if tag == SHORT { 2 } else { 4 })?;
    let part = |place: usize| rest.get(place * 2..place * 2 + 2)?.parse::<u64>().ok();
    let year = match (tag, year.parse::<u64>().ok()?) {
        (SHORT, year) if year < 50 => 2_000 + year,
        (SHORT, year) => 1_900 + year,
        (_, year) => year,
    };
    let (month, day) = (part(0)?, part(1)?);
    let seconds = days(year, month, day)? * 86_400 + part(2)? * 3_600 + part(3)? * 60 + part(4)?;
    UNIX_EPOCH.checked_add(Duration::from_secs(seconds))
}

/// Days since 1970.
fn days(year: u64, month: u64, day: u64) -> Option<u64> {
    const BEFORE: [u64; 12] = [0, 31, 59, 90, 120, 151, 181, 212, 243, 273, 304, 334];
    let leaps = |year: u64| year / 4 - year / 100 + year / 400;
    let leap_day = u64::from(month > 2 && leaps(year) > leaps(year - 1));
    let in_year =
        BEFORE.get(usize::try_from(month.checked_sub(1)?).ok()?)? + leap_day + day.checked_sub(1)?;
    Some(year.checked_sub(1970)? * 365 + leaps(year - 1) - leaps(1969) + in_year)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    fn certificate(year: i32, month: u8, day: u8) -> CertificateDer<'static> {
        let mut params = CertificateParams::new(vec!["db1".to_owned()]).expect("params");
        params.not_before = date_time_ymd(1999, 1, 1);
        params.not_after = date_time_ymd(year, month, day);
        params.self_signed(&KeyPair::generate().expect("key")).expect("signed").der().clone()
    }

    #[test]
    fn chain_expires_with_its_earliest_certificate() {
        let days = |end: SystemTime| end.duration_since(UNIX_EPOCH).expect("later").as_secs() / 86_400;
        let ends = [(2033, 5, 18, 23_148), (2028, 2, 29, 21_243), (2028, 3, 1, 21_244), (2050, 1, 1, 29_220)];
        for (year, month, day, expected) in ends {
            assert_eq!(end(&certificate(year, month, day)).map(days), Some(expected), "{year}");
        }
        let chain = [certificate(2050, 1, 1), certificate(2033, 5, 18), certificate(2051, 1, 1)];
        assert_eq!(first_end(&chain).map(days), Some(23_148));
        assert_eq!(end(b"0\x82\xff\xff"), None);
    }
}

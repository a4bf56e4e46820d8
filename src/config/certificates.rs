//! Checks of the certificates before the node starts: that they can be read, are currently valid, were issued
//! by the right CA, and name this node. The certificates of peers and clients are checked in the TLS
//! handshake.

use std::{path::Path, time::SystemTime};

use rustls_pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject};
use webpki::{EndEntityCert, Error, KeyUsage, anchor_from_trusted_cert};

use super::{Config, ConfigError, ConfigSource, PemFiles, credentials::key_prefix};
use quorate_wire::{certificates, pem};

impl Config {
    /// Returns warnings about certificates that do not prevent the node from starting.
    pub fn warnings(&self) -> Vec<String> {
        let expired = self
            .tls
            .client()
            .and_then(|files| expiry(&files.cert))
            .filter(|expiry| *expiry < SystemTime::now());
        let warning = |_| {
            "the client port's certificate (`tls.client_cert`) or another certificate in its chain \
             has expired: clients will not trust this node until the file is replaced"
                .to_owned()
        };
        expired.map(warning).into_iter().collect()
    }
}

/// Checks all certificate and key files of `[tls]` and `[servers]`.
pub fn check(config: &Config, source: &ConfigSource<'_>) -> Result<(), ConfigError> {
    if let Some(files) = config.tls.node() {
        let name = format!("node-{}.{}.quorate", config.node_id, config.group);
        check_port(source, "node", &files, Some(&name))?;
    }
    if let Some(files) = config.tls.client() {
        check_port(source, "client", &files, None)?;
    }
    for (name, servers, _) in config.accounts() {
        let prefix = key_prefix(name);
        for (key, file) in [("tls_ca", &servers.tls_ca), ("tls_cert", &servers.tls_cert)] {
            if let Some(file) = file {
                read(source, &format!("{prefix}servers.{key}"), file)?;
            }
        }
        if let Some(file) = &servers.tls_key {
            source.read(&format!("{prefix}servers.tls_key"), file, pem::read)?;
        }
    }
    Ok(())
}

/// Returns the earliest expiry of the certificates in a PEM file, or `None` if the file cannot be read.
pub fn expiry(file: &Path) -> Option<SystemTime> {
    certificates::expiry_of_file(file)
}

/// Checks the files of one port. With a `name`, it is the node port: the certificate must have that name and
/// come from the configured CA. Without one, it is the client port, whose clients choose which CA they trust.
fn check_port(
    source: &ConfigSource<'_>,
    port: &str,
    files: &PemFiles,
    name: Option<&str>,
) -> Result<(), ConfigError> {
    let (ca_key, cert_key, key_key) =
        (format!("tls.{port}_ca"), format!("tls.{port}_cert"), format!("tls.{port}_key"));
    let authorities = read(source, &ca_key, &files.ca)?;
    let chain = read(source, &cert_key, &files.cert)?;
    check_key(source, &key_key, &files.key)?;
    let cert_path = files.cert.display();
    let wrong = |what: String| source.invalid(&cert_key, format!("names {cert_path}, {what}"));
    let mut anchors = Vec::new();
    for authority in &authorities {
        anchors.push(anchor_from_trusted_cert(authority).map_err(|error| {
            source.invalid(
                &ca_key,
                format!("names {}, which is not a valid CA certificate: {error}", files.ca.display()),
            )
        })?);
    }
    let Some((leaf, intermediates)) = chain.split_first() else { return Err(wrong("which is empty".into())) };
    let leaf = EndEntityCert::try_from(leaf).map_err(|error| wrong(describe_error(&error, &ca_key)))?;
    // Build the listener's configuration exactly as `serve` does.
    let paths = certificates::CertificateFiles {
        ca: Some(files.ca.clone()),
        cert: files.cert.clone(),
        key: files.key.clone(),
    };
    let pems = paths.read().map_err(|error| wrong(format!("which cannot be used: {error}")))?;
    if let Err(reason) = pems.server_config() {
        return Err(match reason.is_key_mismatch() {
            true => {
                let key = files.key.display();
                source.invalid(
                    &key_key,
                    format!("names {key}, which is not the key of the certificate in {cert_path}"),
                )
            }
            false => wrong(format!("which cannot be used: {reason}")),
        });
    }
    let verified = leaf.verify_for_usage(
        webpki::ALL_VERIFICATION_ALGS,
        &anchors,
        intermediates,
        UnixTime::now(),
        KeyUsage::server_auth(),
        None,
        None,
    );
    match verified {
        Ok(_) => {}
        // Clients may trust a different CA than the one that issues their own certificates. An expired
        // certificate locks clients out but does not stop this node's work, and it can be replaced while the
        // node runs.
        Err(Error::UnknownIssuer | Error::CertExpired { .. } | Error::CertNotValidYet { .. })
            if name.is_none() => {}
        Err(error) => return Err(wrong(describe_error(&error, &ca_key))),
    }
    match name {
        Some(name) if !leaf.valid_dns_names().any(|n| n.eq_ignore_ascii_case(name)) => {
            let names: Vec<&str> = leaf.valid_dns_names().collect();
            let names = if names.is_empty() { "none".into() } else { names.join(", ") };
            Err(wrong(format!("which lacks this node's name `{name}` (its DNS names: {names})")))
        }
        _ => Ok(()),
    }
}

fn describe_error(error: &Error, ca_key: &str) -> String {
    match error {
        Error::CertExpired { not_after, .. } => {
            let days = UnixTime::now().as_secs().saturating_sub(not_after.as_secs()) / 86_400;
            format!("which expired {days} days ago")
        }
        Error::CertNotValidYet { .. } => "which is not valid yet; check this machine's clock".into(),
        Error::UnsupportedCertVersion => {
            "which is an X.509 version 1 certificate: issue a version 3 certificate with a \
             subjectAltName"
                .into()
        }
        Error::UnknownIssuer => format!("which was not issued by the CA in `{ca_key}`"),
        other => format!("which cannot be used: {other}"),
    }
}

fn read(
    source: &ConfigSource<'_>,
    key: &str,
    file: &Path,
) -> Result<Vec<CertificateDer<'static>>, ConfigError> {
    let text = source.read(key, file, pem::read)?;
    let shown = file.display();
    match certificates::chain(text.as_bytes()) {
        Ok(list) if list.is_empty() => {
            Err(source.invalid(key, format!("names {shown}, which contains no PEM certificate")))
        }
        Ok(list) => Ok(list),
        Err(error) => Err(source.invalid(key, format!("names {shown}, which cannot be read: {error}"))),
    }
}

fn check_key(source: &ConfigSource<'_>, key: &str, file: &Path) -> Result<(), ConfigError> {
    let text = source.read(key, file, pem::read)?;
    match PrivateKeyDer::from_pem_slice(text.as_bytes()) {
        _ if text.contains("ENCRYPTED") => {
            let what = "which is encrypted, but the node cannot prompt for a passphrase; decrypt it with \
                 `openssl pkey -in FILE -out PLAIN`";
            Err(source.invalid(key, format!("names {}, {what}", file.display())))
        }
        Ok(_) => Ok(()),
        Err(_) => {
            Err(source.invalid(key, format!("names {}, which contains no PEM private key", file.display())))
        }
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn expiry_is_read_without_verifying_the_issuer() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("own.pem");
        let mut params = CertificateParams::new(vec!["db1".to_owned()]).unwrap();
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(2033, 5, 18);
        let own = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        std::fs::write(&file, own.pem()).unwrap();
        let days = |ends: SystemTime| ends.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs() / 86_400;
        assert_eq!(expiry(&file).map(days), Some(23_148));
        std::fs::write(&file, "no certificate").unwrap();
        assert_eq!(expiry(&file), None);
    }

    /// Returns a root CA, an intermediate CA, a leaf certificate and the leaf's key, as PEM.
    fn chain() -> [String; 4] {
        let authority = |name: &str| {
            let mut params = CertificateParams::new(Vec::new()).unwrap();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.distinguished_name.push(DnType::CommonName, name);
            params
        };
        let (root_key, middle_key, key) =
            (KeyPair::generate().unwrap(), KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
        let root = authority("root");
        let root_pem = root.self_signed(&root_key).unwrap().pem();
        let root = Issuer::new(root, root_key);
        let intermediate = authority("intermediate");
        let middle_pem = intermediate.signed_by(&middle_key, &root).unwrap().pem();
        let intermediate = Issuer::new(intermediate, middle_key);
        let mut leaf = CertificateParams::new(vec!["db1".to_owned()]).unwrap();
        leaf.distinguished_name.push(DnType::CommonName, "own");
        let own_pem = leaf.signed_by(&key, &intermediate).unwrap().pem();
        [root_pem, middle_pem, own_pem, key.serialize_pem()]
    }

    /// Checks a client port with these files.
    fn checked(ca: &str, cert: &str, key: &str) -> Result<(), String> {
        let folder = tempfile::tempdir().unwrap();
        let save = |name: &str, text: &str| {
            let file = folder.path().join(name);
            std::fs::write(&file, text).unwrap();
            file
        };
        let files = PemFiles { ca: save("ca", ca), cert: save("cert", cert), key: save("key", key) };
        let place = ConfigSource::default();
        check_port(&place, "client", &files, None).map_err(|error| error.to_string())
    }

    #[test]
    fn misordered_and_mangled_pem_files_are_accepted() {
        let [root, intermediate, leaf, key] = chain();
        let in_one = leaf.trim().replace('\n', " ");
        for (cert, what) in [
            (format!("{leaf}{intermediate}"), "in the right order"),
            (format!("{intermediate}{leaf}"), "in the wrong order"),
            (format!("{in_one}\n{intermediate}"), "without line breaks"),
            (format!("\u{feff}{leaf}{intermediate}\0"), "with a byte-order mark and a trailing NUL"),
        ] {
            assert_eq!(checked(&root, &cert, &key), Ok(()), "{what}");
        }
    }

    #[test]
    fn mismatched_and_encrypted_keys_are_rejected_with_the_cause() {
        let [root, intermediate, leaf, _] = chain();
        let cert = format!("{leaf}{intermediate}");
        let why = checked(&root, &cert, &KeyPair::generate().unwrap().serialize_pem()).unwrap_err();
        assert!(
            why.contains("`tls.client_key`") && why.contains("is not the key of the certificate"),
            "{why}"
        );
        let locked = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
        let why = checked(&root, &cert, locked).unwrap_err();
        assert!(why.contains("is encrypted"), "{why}");
    }
}

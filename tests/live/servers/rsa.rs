//! Makes RSA certificates with the `openssl` program, for servers whose TLS library reads no other kind.

use std::{path::Path, process::Command};

/// Writes `ca.pem`, and `server.pem` and `server.key` for 127.0.0.1, into `folder`.
pub fn write_certificates(folder: &Path) {
    for arguments in [
        "req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=servers -keyout ca.key -out ca.pem",
        "genrsa -traditional -out server.key 2048",
        "req -new -key server.key -subj /CN=127.0.0.1 -out server.csr",
        "x509 -req -in server.csr -CA ca.pem -CAkey ca.key -set_serial 1 -days 2 -out server.pem",
    ] {
        let output = Command::new("openssl").args(arguments.split(' ')).current_dir(folder).output();
        let output = output.expect("these tests need the program `openssl`, version 3");
        assert!(output.status.success(), "openssl {arguments}: {}", String::from_utf8_lossy(&output.stderr));
    }
}

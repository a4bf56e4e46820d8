//! The client's TLS options, and its explanations of certificate errors.

use crate::{
    api_grpc::{fake::Fake, world::Log},
    cli_output::{
        run_at,
        tls_files::{Authority, authority, files, leaf},
    },
};
use std::{fs, path::Path};

fn write(folder: &Path, ca: &Authority, identity: Option<(String, String)>) -> Vec<String> {
    let path = |name: &str| folder.join(name).to_str().unwrap().to_owned();
    fs::write(path("cli-ca.pem"), ca.pem()).unwrap();
    let mut args = vec!["--tls-ca".to_owned(), path("cli-ca.pem"), "--tls-name".into(), "localhost".into()];
    if let Some((cert, key)) = identity {
        fs::write(path("cli.pem"), cert).unwrap();
        fs::write(path("cli.key"), key).unwrap();
        args.extend(["--tls-cert".to_owned(), path("cli.pem"), "--tls-key".into(), path("cli.key")]);
    }
    args
}

#[tokio::test(flavor = "multi_thread")]
async fn certificate_errors_are_explained() {
    let folder = tempfile::tempdir().unwrap();
    let (ours, theirs) = (authority(), authority());
    let server = leaf(&ours, false);
    let node = Fake::leading(Log::with_orders()).serve_with(Some(files(folder.path(), &ours, &server))).await;
    let good = || Some(leaf(&ours, false));
    for (trusts, identity, code, expected) in [
        (&ours, good(), 0, ""),
        (&theirs, good(), 3, "the node's certificate was not signed by the CA in --tls-ca"),
        (&ours, None, 3, "certificate"),
        // The message depends on whether the node's TLS alert arrives before it closes the connection.
        (&ours, Some(leaf(&theirs, false)), 3, "your certificate"),
        (&ours, Some(leaf(&ours, true)), 3, "your certificate"),
    ] {
        let args = write(folder.path(), trusts, identity);
        let mut args: Vec<&str> = args.iter().map(String::as_str).collect();
        args.push("clusters");
        let output = run_at(&[node.to_string()], &args).await;
        assert_eq!(output.code, code, "{}", output.err);
        assert!(output.err.contains(expected), "{}\nlacks\n{expected}", output.err);
    }
    let empty = folder.path().join("empty.pem");
    fs::write(&empty, "").unwrap();
    let output = run_at(&[node.to_string()], &["--tls-ca", empty.to_str().unwrap(), "clusters"]).await;
    assert_eq!(output.code, 2, "{}", output.err);
    assert!(output.err.contains("empty.pem contains no PEM"), "{}", output.err);
    let plain = run_at(&[node.to_string()], &["clusters"]).await;
    assert_eq!(plain.code, 3, "{}", plain.err);
}

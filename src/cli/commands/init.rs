//! `quorate init` and `quorate certificate`: generate the files that a group needs. They contact no node.

mod accounts;
mod ca;
mod credentials;
mod files;
mod node_config;
mod questions;
mod server_config;
mod setup;

use std::{
    io::{self, IsTerminal as _},
    path::{Path, PathBuf},
};

use serde_json::json;

use self::{
    accounts::{Accounts, PROXY_PASSWORD_FILE},
    ca::{Ca, Issued, Subject},
    files::NewFiles,
    setup::{ServerTrust, Setup},
};
use crate::{
    Printer,
    args::{CertificateCommand, InitArgs},
    error::CliError,
};
use quorate_wire::{certificates, pem};

/// Runs `quorate init`.
pub fn run(out: &Printer, args: &InitArgs) -> Result<(), CliError> {
    if let Some(name) = &args.credentials {
        return credentials::run(out, args, name);
    }
    let mut args = args.clone();
    if args.nodes.is_empty() && !out.json && io::stdin().is_terminal() && io::stderr().is_terminal() {
        questions::complete(&mut args, &mut io::stdin().lock(), &mut io::stderr())
            .map_err(|error| CliError::usage(format!("{error}; nothing was written")))?;
    }
    let setup = Setup::new(&args).map_err(CliError::usage)?;
    let files = generate(&setup)?;
    files.write()?;
    let warnings = setup.warnings();
    if !out.json {
        warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    }
    let json = || {
        json!({
            "dir": setup.dir.display().to_string(), "group": setup.group, "peers": setup.peers(),
            "endpoints": setup.endpoints(), "files": files.names(), "warnings": warnings,
        })
    };
    out.print_verbatim(json, || next_steps(&setup))
}

fn generate(setup: &Setup) -> Result<NewFiles, CliError> {
    let servers_ca = match &setup.server_trust {
        ServerTrust::CaFile(file) => Some(read_servers_ca(file).map_err(CliError::usage)?),
        ServerTrust::Off | ServerTrust::GroupCa => None,
    };
    let ca = Ca::generate(&setup.group).map_err(CliError::local)?;
    let accounts = Accounts::generate(setup::USER, &setup.replication_user);
    let mut files = NewFiles::new(&setup.dir);
    files.public("ca.pem", ca.certificate());
    files.secret("ca.key", &ca.key());
    for (name, sql) in accounts.scripts("replication.password", &setup.server_trust) {
        files.secret(name, &sql);
    }
    for (name, text) in server_config::fragments() {
        files.public(name, &text);
    }
    for name in ["admin", "proxy"] {
        let issued = ca.issue(&Subject::Client(name)).map_err(CliError::local)?;
        add_certificate(&mut files, Path::new(name), CLIENT_FILES, &ca, &issued);
    }
    files.secret(PROXY_PASSWORD_FILE, &format!("{}\n", accounts.proxy_password));
    if setup.server_trust != ServerTrust::Off {
        files.public("proxy/servers-ca.pem", servers_ca.as_deref().unwrap_or(ca.certificate()));
    }
    for node in &setup.nodes {
        let dir = PathBuf::from(format!("node-{}", node.id));
        let issued = ca.issue(&Subject::Node(node.id, &setup.hosts_of(node))).map_err(CliError::local)?;
        files.public(dir.join("quorate.toml"), &node_config::render(setup, node));
        files.secret(dir.join("servers.password"), &format!("{}\n", accounts.quorate_password));
        files.secret(dir.join("replication.password"), &format!("{}\n", accounts.replication_password));
        add_certificate(&mut files, &dir.join("tls"), NODE_FILES, &ca, &issued);
        if let Some(text) = &servers_ca {
            files.public(dir.join("tls/servers-ca.pem"), text);
        }
    }
    Ok(files)
}

fn read_servers_ca(file: &Path) -> Result<String, String> {
    let name = file.display();
    let text = pem::read(file).map_err(|error| format!("cannot read {name}: {error}"))?;
    match certificates::chain(text.as_bytes()) {
        Err(why) => Err(format!("{name} is {why}")),
        Ok(list) if list.is_empty() => Err(format!("{name} contains no PEM certificate")),
        Ok(_) if text.contains("PRIVATE KEY") => Err(format!("{name} contains a private key; remove it")),
        Ok(_) => Ok(text),
    }
}

/// The names of a certificate's file and of its key's file.
type FileNames = [&'static str; 2];
const NODE_FILES: FileNames = ["node.pem", "node.key"];
const CLIENT_FILES: FileNames = ["cert.pem", "key.pem"];

fn add_certificate(files: &mut NewFiles, dir: &Path, [cert, key]: FileNames, ca: &Ca, issued: &Issued) {
    files.public(dir.join("ca.pem"), ca.certificate());
    files.public(dir.join(cert), &issued.certificate);
    files.secret(dir.join(key), &issued.key);
}

fn next_steps(setup: &Setup) -> String {
    let mut steps = vec![
        "Add the fragment for its version to each replica's my.cnf, and restart it:\n     \
         my-mysql.cnf (8.0 and later), my-mysql57.cnf or my-mariadb.cnf\n   \
         Leave the primary running. It gets its fragment after the switchover below."
            .to_owned(),
        "On each primary, run the SQL file for its version as an administrator:\n     \
         accounts-mysql.sql (8.0 and later), accounts-mysql57.sql or\n     accounts-mariadb.sql"
            .to_owned(),
    ];
    if setup.server_trust == ServerTrust::GroupCa {
        steps.push(
            "The nodes accept only servers with a certificate from the new CA. Issue\n   \
             one for each server, and install its files as ssl_ca, ssl_cert and ssl_key:\n     quorate certificate server HOST --dir ."
                .to_owned(),
        );
    }
    steps.push(match setup.is_trial {
        true => {
            let start = |id| format!("\n     quorate serve --config node-{id}/quorate.toml &");
            let commands: String = setup.nodes.iter().map(|node| start(node.id)).collect();
            format!("Start the nodes, which form the group by themselves:{commands}")
        }
        false => {
            let line = |node: &setup::Node| format!("\n     node-{}  {}", node.id, node.peer.host);
            format!(
                "Install Quorate on each host, and copy the contents of its directory\n   \
                 into /etc/quorate:{}\n   Then run this there as root. The nodes form the group by themselves.\n     \
                 chown -R root:quorate /etc/quorate\n     chmod -R u=rwX,g=rX,o= /etc/quorate\n     \
                 systemctl enable --now quorate",
                setup.nodes.iter().map(line).collect::<String>()
            )
        }
    });
    // Quotes keep the shell from treating the brackets of an IPv6 address as a pattern.
    let endpoints = setup.endpoints().join(",");
    let quote = if endpoints.contains('[') { "'" } else { "" };
    steps.push(format!(
        "Connect as the admin, and add a cluster. The last command turns failovers on.\n     \
         export QUORATE_ENDPOINTS={quote}{endpoints}{quote}\n     \
         export QUORATE_TLS_CA=\"$PWD/admin/ca.pem\"\n     \
         export QUORATE_TLS_CERT=\"$PWD/admin/cert.pem\"\n     \
         export QUORATE_TLS_KEY=\"$PWD/admin/key.pem\"\n     \
         quorate nodes status\n     quorate recoveries-enabled observe --why 'first set-up'\n     \
         quorate discover HOST:3306 --alias NAME\n     \
         quorate switchover NAME   # once applications can follow a new primary\n     \
         quorate semi-sync on NAME # by default, no failover without it\n     \
         quorate check NAME        # after you have restarted the old primary\n     \
         quorate drill NAME\n     \
         quorate recoveries-enabled on"
    ));
    steps.push("Keep this directory safe and off the nodes: ca.key can issue certificates\n   for any node or admin.".into());
    let steps: String = steps.iter().zip(1..).map(|(step, number)| format!("{number}. {step}\n")).collect();
    format!(
        "wrote the files of group {} into {}\n\nNext steps, in that directory:\n{steps}",
        setup.group,
        setup.dir.display()
    )
}

/// Runs `quorate certificate`.
pub fn certificate(out: &Printer, command: &CertificateCommand) -> Result<(), CliError> {
    let (CertificateCommand::Node { dirs, .. }
    | CertificateCommand::Client { dirs, .. }
    | CertificateCommand::Server { dirs, .. }) = command;
    let ca = Ca::load(&dirs.dir).map_err(CliError::local)?;
    let hosts: Vec<String>;
    let (subject, default_dir, names) = match command {
        CertificateCommand::Node { id, hosts: typed, .. } => {
            hosts = setup::parse_names(typed, ca.group()).map_err(CliError::usage)?;
            (Subject::Node(*id, &hosts), format!("node-{id}/tls"), NODE_FILES)
        }
        CertificateCommand::Client { name, .. } => {
            hosts = vec![setup::parse_client_name(name, ca.group()).map_err(CliError::usage)?];
            (Subject::Client(&hosts[0]), name.clone(), CLIENT_FILES)
        }
        CertificateCommand::Server { hosts: typed, .. } => {
            hosts = setup::parse_names(typed, ca.group()).map_err(CliError::usage)?;
            (Subject::Server(&hosts), format!("server-{}", hosts[0].trim_start_matches("*.")), CLIENT_FILES)
        }
    };
    let issued = ca.issue(&subject).map_err(CliError::local)?;
    let dir = dirs.out.clone().unwrap_or_else(|| dirs.dir.join(default_dir));
    let mut files = NewFiles::new(&dir);
    add_certificate(&mut files, Path::new(""), names, &ca, &issued);
    files.write().map_err(|mut error| {
        error.text += "; --out selects another directory";
        error
    })?;
    let (dir, files, Issued { names, expires, .. }) = (dir.display().to_string(), files.names(), issued);
    out.print_verbatim(
        || json!({"dir": dir, "files": files, "names": names, "expires": expires}),
        || format!("wrote {} into {dir}\nvalid until {expires} for {}\n", files.join(", "), names.join(", ")),
    )
}

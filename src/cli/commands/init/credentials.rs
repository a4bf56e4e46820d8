//! `quorate init --credentials`: the accounts and the configuration of a further set of credentials.

use std::path::PathBuf;

use serde_json::json;

use super::{
    accounts::{Accounts, PROXY_PASSWORD_FILE},
    files::NewFiles,
    node_config, read_servers_ca,
    setup::{DEFAULT_DIR, ServerTrust, USER, USER_MAX, check_replication_user},
};
use crate::{Printer, args::InitArgs, error::CliError};
use quorate_model::access::DEFAULT_SET;
use quorate_wire::text_file;

/// The longest name of a set with which Quorate's account still has a valid name.
const NAME_MAX: usize = USER_MAX - USER.len() - 1;

/// Writes the files of the set `name` into a directory of their own. Those below `node` are the same for all nodes.
pub fn run(out: &Printer, args: &InitArgs, name: &str) -> Result<(), CliError> {
    let user = format!("{USER}_{name}");
    check_name(name).map_err(CliError::usage)?;
    check_replication_user(&args.replication_user, &user).map_err(CliError::usage)?;
    let trust = ServerTrust::new(args).map_err(CliError::usage)?;
    let mut accounts = Accounts::generate(&user, &args.replication_user);
    let group_dir = args.dir.clone().unwrap_or_else(|| PathBuf::from(DEFAULT_DIR));
    // A proxy has one account for all of its clusters.
    if let Ok(known) = text_file::read_secret(&group_dir.join(PROXY_PASSWORD_FILE))
        && !known.is_empty()
        && !known.contains(['\'', '\\'])
    {
        accounts.proxy_password = known;
    }
    // The directory keeps a set's files from replacing those of another set, whatever their names are.
    let [servers_file, replication_file, ca_file] = ["servers.password", "replication.password", "ca.pem"]
        .map(|file| format!("credentials/{name}/{file}"));
    let (replication_user, tls) = (accounts.replication_user, node_config::server_tls(&trust, &ca_file));
    let replication_tls = node_config::replication_tls(&trust);
    let config = format!(
        r#"# Written by `quorate init --credentials {name}`. Relative paths start at the
# directory of quorate.toml.

[credentials.{name}.servers]
user = "{user}"
password_file = "{servers_file}"
{tls}

[credentials.{name}.replication]
user = "{replication_user}"
password_file = "{replication_file}"
{replication_tls}"#
    );

    let dir = group_dir.join(format!("credentials-{name}"));
    let mut files = NewFiles::new(&dir);
    for (file, sql) in accounts.scripts(&replication_file, &trust) {
        files.secret(file, &sql);
    }
    files.public(format!("node/conf.d/credentials-{name}.toml"), &config);
    files.secret(format!("node/{servers_file}"), &format!("{}\n", accounts.quorate_password));
    files.secret(format!("node/{replication_file}"), &format!("{}\n", accounts.replication_password));
    files.secret(PROXY_PASSWORD_FILE, &format!("{}\n", accounts.proxy_password));
    if let ServerTrust::CaFile(file) = &trust {
        files.public(format!("node/{ca_file}"), &read_servers_ca(file).map_err(CliError::usage)?);
    }
    files.write()?;
    let dir = dir.display().to_string();
    out.print_verbatim(
        || json!({"dir": dir, "credentials": name, "files": files.names()}),
        || next_steps(name, &dir, &trust),
    )
}

fn check_name(name: &str) -> Result<(), String> {
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    match is_plain && (1..=NAME_MAX).contains(&name.len()) && name != DEFAULT_SET {
        true => Ok(()),
        false => Err(format!(
            "--credentials takes 1 to {NAME_MAX} letters, digits, `-` and `_`, other than `{DEFAULT_SET}`"
        )),
    }
}

fn next_steps(name: &str, dir: &str, trust: &ServerTrust) -> String {
    let certificates = match trust {
        ServerTrust::GroupCa => {
            "   The nodes accept only servers with a certificate from the group's CA\n   \
             (`quorate certificate server`). --servers-ca names another CA.\n"
        }
        ServerTrust::Off | ServerTrust::CaFile(_) => "",
    };
    format!(
        "wrote the files of the credentials {name} into {dir}\n\nNext steps, in that directory:\n\
         1. On each primary that gets these accounts, run the SQL file for its version\n   \
         as an administrator:\n     \
         accounts-mysql.sql (8.0 and later), accounts-mysql57.sql or\n     accounts-mariadb.sql\n{certificates}\
         2. On each node, copy the contents of the directory `node` into /etc/quorate.\n   \
         Then run this there as root:\n     \
         chown -R root:quorate /etc/quorate\n     chmod -R u=rwX,g=rX,o= /etc/quorate\n     \
         systemctl reload quorate\n\
         3. Add a cluster:\n     quorate discover HOST:3306 --alias NAME --credentials {name}\n"
    )
}

//! Tests that the files in `deploy/` work with the program.

use std::{collections::BTreeMap, fs, path::Path, process::Command};

use quorate_config::{Config, Profile, ServerTls};

fn shipped(file: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy").join(file)).unwrap()
}

#[test]
fn the_sample_configuration_is_valid() {
    let config = Config::parse(Path::new("deploy/quorate.toml"), &shipped("quorate.toml")).unwrap();
    assert_eq!((config.node_id, config.group.as_str(), config.profile), (1, "main", Profile::Lan));
    assert_eq!(config.servers.tls, Some(ServerTls::Required));
}

/// Uncomments the sample's settings one at a time. The file must stay valid, or fail only because that key
/// needs or conflicts with another one.
#[test]
fn each_commented_key_of_the_sample_exists() {
    let sample = shipped("quorate.toml");
    let mut seen = 0;
    for (number, line) in sample.lines().enumerate() {
        let Some(setting) =
            line.strip_prefix('#').filter(|rest| rest.contains(" = ") && !rest.starts_with(' '))
        else {
            continue;
        };
        seen += 1;
        let lines = sample.lines().enumerate().map(|(n, l)| if n == number { setting } else { l });
        let text: Vec<&str> = lines.collect();
        match Config::parse(Path::new("sample"), &text.join("\n")) {
            Ok(_) => {}
            Err(error) => {
                let error = error.to_string();
                let allowed = [
                    "`tls.plaintext` is true, but both ports",
                    "and `user_file` are both set",
                    "`servers.tls_key` is missing",
                    "`servers.tls_cert` is missing",
                    "`replication.tls_ca` is missing",
                    "`replication.tls_key` is missing",
                    "`replication.tls_cert` is missing",
                    "`listen.http_names` is given",
                    "`rights.admins` is empty",
                    "`rights.users_file` is set, but no roles",
                    "`rights.proxies` is empty",
                    "`rights.proxy_header` is missing",
                ];
                assert!(allowed.iter().any(|a| error.contains(a)), "{setting}: {error}");
            }
        }
    }
    assert!(seen > 20, "found only {seen} commented-out keys");
}

/// Parses the systemd unit into sections of `Key=Value` pairs.
fn unit() -> BTreeMap<String, Vec<(String, String)>> {
    let mut sections: BTreeMap<String, Vec<(String, String)>> = BTreeMap::new();
    let mut section = String::new();
    for line in shipped("quorate.service").lines().filter(|l| !l.is_empty() && !l.starts_with('#')) {
        match line.strip_prefix('[').and_then(|l| l.strip_suffix(']')) {
            Some(name) => section = name.to_owned(),
            None => {
                let (key, value) =
                    line.split_once('=').unwrap_or_else(|| panic!("`{line}` is not a setting"));
                sections.entry(section.clone()).or_default().push((key.into(), value.into()));
            }
        }
    }
    sections
}

#[test]
fn the_systemd_unit_passes_valid_arguments() {
    let unit = unit();
    let service = &unit["Service"];
    let values_of =
        |key: &str| service.iter().filter(|(k, _)| k == key).map(|(_, v)| v.clone()).collect::<Vec<_>>();
    for line in values_of("ExecStart").into_iter().chain(values_of("ExecStartPre")) {
        let mut args: Vec<&str> = line.split(' ').collect();
        assert_eq!(args.remove(0), "/usr/bin/quorate", "{line}");
        let config = args
            .iter()
            .position(|w| *w == "/etc/quorate/quorate.toml")
            .expect("the command names the configuration file");
        args[config] = "/nonexistent/quorate.toml";
        let run = Command::new(env!("CARGO_BIN_EXE_quorate")).args(&args).output().unwrap();
        let stderr = String::from_utf8_lossy(&run.stderr).into_owned();
        assert_eq!(run.status.code(), Some(1), "{stderr}");
        assert!(stderr.contains("/nonexistent/quorate.toml cannot be read"), "{stderr}");
    }
    assert_eq!(values_of("SystemCallFilter").last().unwrap(), "setpriority", "a node calls it at its start");
    assert_eq!(values_of("StateDirectory"), ["quorate"]);
    assert!(shipped("quorate.toml").contains("data_dir = \"/var/lib/quorate\""));
    assert_eq!(unit["Install"], [("WantedBy".to_owned(), "multi-user.target".to_owned())]);
    let systemd =
        Command::new("systemd-analyze").args(["verify", "--man=no", "deploy/quorate.service"]).output();
    if let Ok(run) = systemd {
        let stderr = String::from_utf8_lossy(&run.stderr).into_owned();
        assert!(!stderr.contains("Unknown") && !stderr.contains("Failed to parse"), "{stderr}");
    }
}

/// Runs the VIP hook with stand-ins for `ip` and `ssh` that only record their arguments.
#[test]
fn the_vip_hook_removes_the_address_everywhere_before_it_adds_it() {
    use std::os::unix::fs::PermissionsExt as _;
    let folder = tempfile::tempdir().unwrap();
    let calls = folder.path().join("calls");
    let ssh =
        format!("#!/bin/sh\nshift 12; echo \"$1 ${{2##*; }}\" >> {calls:?}\n[ $1 != dead ] || exit 255\n");
    for (name, script) in [("ssh", ssh.as_str()), ("ip", "#!/bin/sh\n"), ("getent", "#!/bin/sh\n")] {
        fs::write(folder.path().join(name), script).unwrap();
        fs::set_permissions(folder.path().join(name), fs::Permissions::from_mode(0o755)).unwrap();
    }
    let run = |successor: &str| {
        let mut hook = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/hooks/move-vip"));
        hook.args(["10.0.0.9/24", "eth0"]).env("PATH", format!("{}:/usr/bin:/bin", folder.path().display()));
        hook.env("ORC_FAILED_HOST", "dead").env("ORC_REPLICA_HOSTS", "new:3306,other:3306");
        hook.env("ORC_SUCCESSOR_HOST", successor).output().unwrap().status.success()
    };
    assert!(run("new"));
    let text = fs::read_to_string(&calls).unwrap();
    let mut lines: Vec<&str> = text.lines().collect();
    assert!(
        lines.pop().unwrap().starts_with("new $as_root ip address replace 10.0.0.9/24 dev eth0"),
        "{text}"
    );
    lines.sort_unstable();
    let hosts: Vec<&str> = lines
        .iter()
        .filter(|line| line.contains("address del"))
        .map(|line| line.split(' ').next().unwrap())
        .collect();
    assert_eq!(hosts, ["dead", "other"], "{text}");
    assert!(!run("dead"), "a new primary that is unreachable must be retried");
    assert!(shipped("hooks/quorate-vip.conf").contains("AF_NETLINK"));
}

//! Validates the HAProxy, Prometheus and Grafana files in `deploy/` with the real programs. A program that is
//! installed neither on the host nor by `cargo chaos install` is reported and skipped.

use std::{
    fs,
    io::Write as _,
    path::PathBuf,
    process::{Command, Stdio},
};

use quorate_model::guide;
use serde_json::Value;

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn read_deploy_file(file: &str) -> String {
    fs::read_to_string(root().join("deploy").join(file)).unwrap()
}

/// Runs `promtool` in `deploy/prometheus` with `input` on stdin, and panics with its output if it fails.
pub fn promtool(args: &[&str], input: &str) {
    run("promtool", args, input);
}

fn run(program: &str, args: &[&str], input: &str) {
    let bundle = if program == "promtool" { "prometheus" } else { program };
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root().join("target"), PathBuf::from);
    let unpacked = target.join("servers").join(bundle).join("bin").join(program);
    let started = Command::new(if unpacked.exists() { unpacked } else { program.into() })
        .args(args)
        .current_dir(root().join("deploy/prometheus"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let Ok(mut child) = started else {
        eprintln!("SKIPPED: `{program}` is not installed");
        return;
    };
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{program} {args:?}: {}", String::from_utf8_lossy(&printed));
}

#[test]
fn prometheus_reads_the_alerts_and_they_fire_as_they_should() {
    promtool(&["check", "rules", "quorate.yml"], "");
    promtool(&["test", "rules", "quorate.test.yml", "target-labels.test.yml"], "");
}

#[test]
fn each_alert_names_an_existing_runbook() {
    let rules = read_deploy_file("prometheus/quorate.yml");
    let runbooks: Vec<&str> =
        rules.lines().filter_map(|line| line.trim().strip_prefix("runbook: ")).collect();
    assert_eq!(runbooks.len(), rules.matches("- alert: ").count());
    for runbook in runbooks {
        if let Some(code) = runbook.strip_prefix("quorate explain ") {
            assert!(code == "{{ $labels.code }}" || guide::lookup(code).is_some(), "{runbook}");
            continue;
        }
        let (page, section) = runbook.trim_matches('"').split_once('#').unwrap();
        let page = fs::read_to_string(root().join(page)).unwrap_or_else(|error| panic!("{page}: {error}"));
        let anchor = |line: &str| line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        let exists = page.lines().filter(|line| line.starts_with('#')).any(|line| anchor(line) == section);
        assert!(exists, "{runbook}");
    }
}

/// Every metric that the alerts and the dashboard query is exported by a node or the proxy.
#[test]
fn alerts_and_dashboard_use_only_exported_metrics() {
    let exported: String = ["src/web/metrics.rs", "src/web/metrics/phases.rs", "src/proxy/http.rs"]
        .iter()
        .map(|file| fs::read_to_string(root().join(file)).unwrap())
        .collect();
    let queried = read_deploy_file("prometheus/quorate.yml") + &read_deploy_file("grafana/quorate.json");
    let names = queried.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    for name in names.filter(|name| name.starts_with("quorate_")) {
        let name = name.trim_end_matches("_bucket");
        assert!(exported.contains(&format!("\"{name}\"")), "no node exports the metric {name}");
    }
    let dashboard: Value = serde_json::from_str(&read_deploy_file("grafana/quorate.json")).unwrap();
    assert!(dashboard["panels"].as_array().unwrap().len() > 10);
}

/// The class `Chart` needs Helm, and is left to `scripts/check-deploy files`.
#[test]
fn the_units_the_stop_script_the_secrets_and_the_dashboard_pass_their_checks() {
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root().join("target"), PathBuf::from);
    let promtool = target.join("servers/prometheus/bin");
    let path = format!("PATH={}:{}", promtool.display(), std::env::var("PATH").unwrap());
    let script = root().join("tests/deploy/check_files.py").display().to_string();
    run("env", &[&path, "python3", "-B", &script, "Units", "Drain", "Secrets", "Dashboard"], "");
}

#[test]
fn haproxy_accepts_the_sample_configuration() {
    let sample = read_deploy_file("haproxy/haproxy.cfg");
    // The sample's host names do not resolve here, so replace them with loopback.
    let local: String = sample
        .lines()
        .map(|line| match line.trim().split(' ').collect::<Vec<_>>()[..] {
            ["server", name, ..] => format!("    server {name} 127.0.0.1:3306\n"),
            _ => format!("{line}\n"),
        })
        .collect();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("haproxy.cfg");
    fs::write(&file, local).unwrap();
    run("haproxy", &["-c", "-f", &file.display().to_string()], "");
}

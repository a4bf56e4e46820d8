"""Checks the files in deploy/ that need no root, packages or servers. Arguments name the classes to run."""

import json
import os
import re
import shlex
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

DEPLOY = Path(__file__).resolve().parents[2] / "deploy"
DRAIN = DEPLOY / "database-host/quorate-drain"
NOBODY = 65534


def run(*command: str | Path, env: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=60
    )


def settings(unit: str, key: str) -> list[str]:
    return re.findall(rf"^{key}=(.*)", (DEPLOY / unit).read_text().replace("\\\n", " "), re.MULTILINE)


class Units(unittest.TestCase):
    def test_names_resolve_for_as_long_as_a_unit_runs(self) -> None:
        for unit in ("quorate.service", "quorate-proxy.service", "database-host/quorate-drain.conf"):
            with self.subTest(unit):
                self.assertIn("nss-lookup.target", " ".join(settings(unit, "After")).split())


class Drain(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.file = self.folder / "etc/drain.env"
        self.file.parent.mkdir(mode=0o755)
        self.file.write_text("echo sourced; exit\n")
        self.file.chmod(0o644)

    def is_sourced(self, file: Path) -> bool:
        printed = run("sh", DRAIN, "check", env={"PATH": os.defpath, "QUORATE_DRAIN_ENV": str(file)}).stdout
        self.assertNotEqual(printed == "sourced\n", "is ignored" in printed, printed)
        return printed == "sourced\n"

    def test_settings_that_others_can_write_or_replace_are_ignored(self) -> None:
        self.assertTrue(self.is_sourced(self.file))
        for path in (self.file, self.file.parent, self.folder):
            mode = path.stat().st_mode
            for bit in (0o020, 0o002):
                path.chmod(mode | bit)
                self.assertFalse(self.is_sourced(self.file), path)
            path.chmod(mode)

    @unittest.skipUnless(os.geteuid() == 0, "only root can give a file away")
    def test_settings_of_another_owner_are_ignored(self) -> None:
        for path in (self.file, self.file.parent):
            os.chown(path, NOBODY, -1)
            self.assertFalse(self.is_sourced(self.file), path)
            os.chown(path, 0, -1)

    def test_a_link_is_followed_only_if_others_cannot_redirect_it(self) -> None:
        between = self.folder / "links"
        between.mkdir(mode=0o755)
        (between / "second").symlink_to(self.file)
        (self.folder / "first").symlink_to("links/second")
        self.assertTrue(self.is_sourced(self.folder / "first"))
        between.chmod(0o777)
        self.assertFalse(self.is_sourced(self.folder / "first"))

    def test_the_drop_in_passes_on_only_the_state_of_the_unit(self) -> None:
        stand_in = self.folder / "script"
        stand_in.write_text("env\n")
        state = {"MAINPID": "42", "SERVICE_RESULT": "success"}
        chosen = dict.fromkeys(("HOME", "MYSQL_HOME", "QUORATE_DRAIN_ENV", "QUORATE_DRAIN_CLIENT"), "/chosen")
        unit = state | chosen | {"PATH": f"/chosen:{os.defpath}"}
        for key in ("ExecStartPost", "ExecStop"):
            (line,) = settings("database-host/quorate-drain.conf", key)
            line = re.sub(r"\$\{(\w+)\}", lambda match: unit[match[1]], line.removeprefix("-+"))
            line = line.replace("/usr/share/quorate/database-host/quorate-drain", f"sh {stand_in}")
            seen = run(*shlex.split(line), env=unit).stdout
            self.assertNotIn("/chosen", seen)
            self.assertIn("HOME=/root\n", seen)
            if key == "ExecStop":
                self.assertLessEqual({"MAINPID=42", "SERVICE_RESULT=success"}, set(seen.splitlines()))


class Secrets(unittest.TestCase):
    def test_no_secret_volume_is_readable_by_others(self) -> None:
        """Without `defaultMode`, Kubernetes gives the files mode 0644."""
        for file in DEPLOY.rglob("*.yaml"):
            for rest in file.read_text().split("secretName:")[1:]:
                mode = re.match(r".*?\s*defaultMode: (\d+)", rest)
                self.assertTrue(mode and int(mode[1]) & 0o027 == 0, file)


class Chart(unittest.TestCase):
    def policy(self, *options: str) -> subprocess.CompletedProcess[str]:
        chart = ["helm", "template", "db", str(DEPLOY / "kubernetes"), "-s", "templates/network-policy.yaml"]
        return run(*chart, "--values", Path(__file__).with_name("values.yaml"), *options)

    def test_the_listeners_admit_only_the_clients(self) -> None:
        shop = '[{"namespaceSelector":{"matchLabels":{"kubernetes.io/metadata.name":"shop"}}}]'
        for options, clients in (([], '[{"podSelector":{}}]'), ([f"--set-json=proxy.clients={shop}"], shop)):
            policy = " ".join(re.sub("#.*", "", self.policy(*options).stdout).split())
            self.assertEqual(
                policy.partition("app.kubernetes.io/component: proxy policyTypes: ")[2],
                f"[Ingress] ingress: - from: {clients} ports: - port: 3306 - port: 3307"
                " - ports: - port: 7301",
                policy,
            )

    def test_no_clients_is_refused_because_kubernetes_would_admit_everyone(self) -> None:
        for clients in ("[]", "null", "[{}]", '[{"namespace":"shop"}]'):
            self.assertIn("schema", self.policy(f"--set-json=proxy.clients={clients}").stdout)


@unittest.skipUnless(shutil.which("promtool"), "promtool is not installed")
class Dashboard(unittest.TestCase):
    """Evaluates each query with and without target labels that have the names of ours."""

    def setUp(self) -> None:
        self.dashboard = json.loads((DEPLOY / "grafana/quorate.json").read_text())
        self.queries = {
            panel["title"]: panel["targets"][0]["expr"].replace("$cluster", "orders")
            for panel in self.dashboard["panels"]
            if "targets" in panel
        }

    def check(self, query: str, series: dict[str, int], expected: dict[str, float]) -> None:
        """Each of the series rises by its number in the second of two minutes."""
        samples = [{"labels": labels, "value": value} for labels, value in expected.items()]
        test = {
            "interval": "1m",
            "input_series": [{"series": name, "values": f"0 0 {value}"} for name, value in series.items()],
            "promql_expr_test": [{"expr": query, "eval_time": "2m", "exp_samples": samples}],
        }
        with tempfile.NamedTemporaryFile("w") as file, self.subTest(query):
            json.dump({"tests": [test]}, file)
            file.flush()
            result = run("promtool", "test", "rules", file.name)
            self.assertEqual(result.returncode, 0, result.stdout)

    @staticmethod
    def scraped(metric: str, site: str, **labels: str) -> str:
        """Returns a series as it is stored if the target has each of its labels, with the value `site`."""
        if site:
            labels = dict.fromkeys(labels, site) | {f"exported_{key}": value for key, value in labels.items()}
        return metric + "{" + ",".join(f'{key}="{value}"' for key, value in labels.items()) + "}"

    def test_the_variable_lists_the_database_clusters(self) -> None:
        variable = self.dashboard["templating"]["list"][1]
        query = variable["query"].removeprefix("query_result")
        for site in ("", "eu"):
            series = {self.scraped("quorate_cluster_primary_up", site, cluster=name): 1 for name in "ab"}
            self.check(query, series, {'{cluster="a"}': 1, '{cluster="b"}': 1})
        self.assertEqual(re.findall(variable["regex"].strip("/"), '{cluster="a"} 1 1700000000000'), ["a"])

    def test_a_healthy_neighbour_or_namesake_hides_nothing(self) -> None:
        for title, metric, bad, labels in (
            ("Unreachable primaries", "primary_up", 0, {}),
            ("Clusters that cannot fail over", "failover_ready", 0, {}),
            ("Clusters in failover cooldown", "blocked", 1, {}),
            ("Critical problems", "problems", 1, {"code": "DeadPrimary", "severity": "critical"}),
        ):
            for sites in ([""], ["eu", "us"]):
                series = {
                    self.scraped(f"quorate_cluster_{metric}", site, cluster=name, **labels): bad
                    for site in sites
                    for name in "ab"
                }
                self.check(self.queries[title], series, {"{}": len(series)})

    def test_the_panels_show_the_selected_cluster_with_its_own_labels(self) -> None:
        for title, metric, labels in (
            ("Problems", "cluster_problems", {"code": "DeadPrimary", "severity": "critical"}),
            ("Primary changes (epoch)", "cluster_primary_epoch", {}),
            ("Maximum replica lag", "cluster_replica_lag_seconds", {}),
            ("Reachable servers", "cluster_servers_up", {}),
            (
                "Finished in the last 24 hours",
                "recoveries_ended_total",
                {"kind": "forced", "ending": "failed"},
            ),
        ):
            # A target's label may even have the name of the selected cluster.
            for site in ("", "eu", "orders"):
                series = {
                    self.scraped(f"quorate_{metric}", site, cluster=c, **labels): 1 for c in ("orders", "b")
                }
                shown = {"cluster": site, "exported_cluster": "orders"} if site else {"cluster": "orders"}
                self.check(
                    f"sgn({self.queries[title]})", series, {self.scraped("", "", **shown, **labels): 1}
                )

    def test_the_legends_name_phases_peers_and_ports(self) -> None:
        for site in ("", "eu"):
            bucket = self.scraped(
                "quorate_recovery_phase_seconds_bucket", site, cluster="orders", phase="open"
            )
            series = {bucket.replace("}", f',le="{le}"}}'): 1 for le in ("1", "+Inf")}
            self.check(self.queries["Median duration of each phase"], series, {'{phase="open"}': 0.5})
            for title, metric, label in (
                ("Raft follower lag (log entries)", "quorate_raft_peer_lag_entries", "node"),
                ("Time until certificates expire", "quorate_certificate_end_timestamp_seconds", "port"),
            ):
                series = {self.scraped(metric, site, **{label: "own"}): 1}
                self.check(f"count by ({label}) ({self.queries[title]})", series, {f'{{{label}="own"}}': 1})


if __name__ == "__main__":
    unittest.main()

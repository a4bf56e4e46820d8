"""Stands in for the Docker engine: runs the services that `docker-compose config` prints."""

import json
import os
import shutil
import signal
from pathlib import Path
from typing import Any

from sandbox import DEPLOY, HERE, MARIADB, QUORATE, WORK, Container, Network, expect, run, wait_for

SERVERS = ["db1", "db2", "db3"]


class Project:
    def __init__(self, network: Network) -> None:
        file = DEPLOY / "compose/compose.yaml"
        model = json.loads(run("docker-compose", "--file", file, "config", "--format", "json"))
        self.services: dict[str, Any] = model["services"]
        self.network = network
        self.containers: dict[str, Container] = {}

    def up(self, *names: str) -> None:
        """Starts these services, after the services that they depend on."""
        for name in names:
            if name in self.containers:
                continue
            for other, dependency in self.services[name].get("depends_on", {}).items():
                self.up(other)
                if dependency["condition"] == "service_completed_successfully":
                    self.wait_for_success(other)
            self.start(name)

    def wait_for_success(self, name: str) -> None:
        process = self.containers[name].process
        if process.returncode != 0:
            others = [self.containers[other].process for other in self.services[name]["depends_on"]]
            wait_for(f"{name} has exited", lambda: any(p.poll() is not None for p in [process, *others]))
            expect(process.poll() == 0, f"{name} has succeeded")

    def start(self, name: str) -> None:
        service = self.services[name]
        container = Container(self.network, name, service["image"], service["environment"])
        for volume in service.get("volumes", []):
            source = Path(volume["source"])
            if volume["type"] == "volume":
                # Docker gives a new volume the owner that the directory has in the image.
                source = WORK / "volumes" / source
                source.mkdir(parents=True, exist_ok=True)
                os.chown(source, container.image.uid, container.image.uid)
            container.mount(source, volume["target"], writable=not volume.get("read_only"))
        self.network.publish(name, {name: container.ip})
        container.start(service["entrypoint"], service["command"])
        self.containers[name] = container

    def stop(self, name: str, how: signal.Signals = signal.SIGTERM) -> None:
        self.containers.pop(name).stop(how)
        self.network.publish(name, {})

    def is_healthy(self, name: str) -> bool:
        _, *command = self.services[name]["healthcheck"]["test"]
        self.containers[name].execute(*command)
        return True


def start_servers(network: Network, init_directory: Path) -> Project:
    """Starts the trial's servers with TLS and without semi-sync, and gives `quorate init` their passwords."""
    project = Project(network)
    options = HERE / "server-tls.cnf"
    for server in SERVERS:
        tls = WORK / f"tls-{server}"
        run(
            QUORATE,
            "certificate",
            "server",
            server,
            f"{server}.example",
            "--dir",
            init_directory,
            "--out",
            tls,
        )
        for source, target in [(tls, "/etc/mysql/tls"), (options, "/etc/mysql/conf.d/tls.cnf")]:
            volume = {"type": "bind", "source": source, "target": target, "read_only": True}
            project.services[server]["volumes"].append(volume)
    project.up("setup")
    project.wait_for_success("setup")
    root = ["/opt/mariadb/bin/mariadb", "--user=root", "--password=root-trial", "--host=db1", "-e"]
    project.containers["db1"].execute(*root, "SET GLOBAL rpl_semi_sync_master_enabled = OFF")
    shutil.copyfile(DEPLOY / "compose/proxy.password", init_directory / "proxy/proxy.password")
    passwords = project.services["node1"]["environment"]
    for node in init_directory.glob("node-*"):
        (node / "servers.password").write_text(passwords["SERVERS_PASSWORD"])
        (node / "replication.password").write_text(passwords["REPLICATION_PASSWORD"])
    return project


def query(host: str, statements: str, port: int = 3306) -> str:
    """Runs statements with the application's account."""
    client = [MARIADB / "bin/mariadb", "--no-defaults", "--batch", "--skip-column-names"]
    login = ["--user=app", "--password=app-trial", f"--host={host}", f"--port={port}", "--connect-timeout=15"]
    return run(*client, *login, "app", "-e", statements).strip()


def write(host: str, port: int = 3306) -> str:
    """Inserts a row, and returns the name of the server that committed it."""
    create = "CREATE TABLE IF NOT EXISTS t (id SERIAL)"
    return query(host, f"{create}; INSERT INTO t () VALUES (); SELECT @@report_host", port)


def is_protected(status: str) -> bool:
    """Returns whether the output of `quorate status --json` shows a cluster that is ready, with semi-sync."""
    cluster = json.loads(status)["clusters"][0]
    return bool(cluster["durability"]["mode"] == "semi_sync" and cluster["readiness"]["ready"])


def has_replicated(primary: str, replicas: list[str]) -> bool:
    count = "SELECT COUNT(*) FROM t"
    return all(query(replica, count) == query(primary, count) for replica in replicas)

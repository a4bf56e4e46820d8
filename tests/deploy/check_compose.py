"""Checks deploy/compose: first start, web UI, failover through the proxy, and restart of everything."""

import json
import signal
import urllib.request

from compose import SERVERS, Project, has_replicated, is_protected, query, write
from sandbox import LOGS, Network, expect, failure_of, wait_for

NODES = ["node1", "node2", "node3"]


def browse(path: str, body: object = None) -> str:
    """Sends a request as a browser would through the published port."""
    headers = {
        "Host": "127.0.0.1:7301",
        "Origin": "http://127.0.0.1:7301",
        "Content-Type": "application/json",
    }
    data = None if body is None else json.dumps(body).encode()
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(
        urllib.request.Request(f"http://node1:7301{path}", data, headers), timeout=10
    ) as response:
        return str(response.read().decode())


def check_first_start(project: Project) -> None:
    ports = [port for service in project.services.values() for port in service.get("ports", [])]
    expect({port.get("host_ip") for port in ports} == {"127.0.0.1"}, "ports are published on loopback only")
    project.up("node3", "node2")
    expect(failure_of(lambda: project.is_healthy("node3")), "node3 is not healthy while node1 is missing")
    project.up(*project.services)
    wait_for("all nodes are healthy", lambda: all(project.is_healthy(node) for node in NODES))
    expect(write("proxy") == "db1", "a write through the proxy reaches db1")
    wait_for("a read reaches a replica", lambda: query("proxy", "SELECT @@report_host", 3307) != "db1")
    expect("<html" in browse("/"), "the web UI is served")
    expect(json.loads(browse("/api/v1/caller"))["role"] == "admin", "the web UI needs no login")


def check_failover(project: Project) -> str:
    node = project.containers["node1"]
    wait_for("semi-sync protects it", lambda: is_protected(node.execute("quorate", "status", "--json")))
    wait_for("`check` passes", lambda: node.execute("quorate", "check", "demo"))
    wait_for("the replicas have the row", lambda: has_replicated("db1", SERVERS))
    project.stop("db1", signal.SIGKILL)
    primary = wait_for("writes resume after db1 is killed", lambda: write("proxy"))
    project.stop("setup")
    project.up(*project.services)
    project.wait_for_success("setup")
    expect("nothing was changed" in (LOGS / "setup.log").read_text(), "a second setup changes nothing")
    expect("read-only" in failure_of(lambda: write("db1")), "db1 returns read-only")
    expect(write("proxy") == primary, f"{primary} is still the primary")
    wait_for("db1 replicates from the new primary", lambda: has_replicated(primary, SERVERS))
    return primary


def check_restart(project: Project, primary: str) -> None:
    for name in ["proxy", *NODES, "setup", *SERVERS]:
        project.stop(name)
    project.up(*project.services)
    wait_for(f"after `down` and `up`, {primary} takes writes", lambda: write("proxy") == primary)
    wait_for("all servers replicate", lambda: has_replicated(primary, SERVERS))


def main() -> None:
    project = Project(Network())
    check_first_start(project)
    check_restart(project, check_failover(project))


if __name__ == "__main__":
    main()

"""Checks deploy/kubernetes: installation, rolling update, a lost volume, and failover through the proxy."""

import json
import os
import shutil
import signal
from pathlib import Path
from typing import Any

from compose import SERVERS, Project, has_replicated, is_protected, start_servers, write
from control_plane import ControlPlane
from kubelet import Kubelet
from manual import enter_workstation, follow
from sandbox import HERE, LOGS, Network, expect, failure_of, run, wait_for

PODS = {"quorate-0", "quorate-1", "quorate-2"}
PROXY = "quorate-proxy.quorate.svc"
# Without the spread over zones, the scheduler would prefer the large machines of zone a.
MACHINES = {"a1": 64, "a2": 64, "a3": 64, "b1": 1, "c1": 1}


def group() -> Any:
    return json.loads(run("quorate", "nodes", "status", "--json"))


def voters() -> dict[int, str]:
    """Returns the incarnation of each voter that responds."""
    return {node["id"]: node["incarnation"] for node in group()["nodes"] if node["voter"] and node["version"]}


def evict(kubelet: Kubelet, pod: str) -> object:
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
    return kubelet.request("POST", f"pods/{pod}/eviction?dryRun=All", eviction)


def check_installation(kubelet: Kubelet) -> None:
    follow("kubectl create namespace")
    wait_for("the namespace has a service account", lambda: kubelet.request("GET", "serviceaccounts/default"))
    refusal = failure_of(lambda: run("kubectl", "-n", "quorate", "run", "unrestricted", "--image=quorate"))
    expect("violates PodSecurity" in refusal, "the namespace enforces the restricted standard")
    follow("helm install")
    expect(kubelet.ready_pods() >= PODS, "`helm install --wait` returns with three ready nodes")
    zones = [pod.spec["nodeName"][0] for pod in kubelet.pods.values() if pod.name in PODS]
    expect(sorted(zones) == ["a", "b", "c"], "each node is in another zone")
    wait_for("the nodes have formed one group", lambda: voters().keys() == {1, 2, 3})
    wait_for("a write through the proxy reaches db1", lambda: write(PROXY) == "db1")
    wait_for("`semi-sync on` succeeds", lambda: follow("quorate semi-sync on"))
    wait_for("semi-sync protects the cluster", lambda: is_protected(run("quorate", "status", "--json")))
    expect(write(PROXY) == "db1", "the proxy verifies a write with its account")
    proxy = ["--tls-cert=pki/proxy/cert.pem", "--tls-key=pki/proxy/key.pem"]
    refusal = failure_of(lambda: run("quorate", "policy", "set", "lag_s=20", *proxy))
    expect("viewer" in refusal, "the proxy's certificate cannot change the policy")


def check_rolling_update(kubelet: Kubelet) -> None:
    before = voters()
    with Path("values.yaml").open("a") as values:
        values.write("holdUpgrade: true\n")
    follow("rollout status")
    expect(sorted(name for name, _ in kubelet.stops) == sorted(PODS), "an update restarts each node once")
    expect(all(ready >= PODS - {name} for name, ready in kubelet.stops), "two nodes were always ready")
    wait_for("the nodes have kept their data", lambda: voters() == before)
    expect(all(node["holds_upgrade"] for node in group()["nodes"]), "every node holds the feature level")


def check_lost_volume(kubelet: Kubelet) -> None:
    wait_for("the budget allows an eviction", lambda: evict(kubelet, "quorate-0"))
    kubelet.stops.clear()
    log = LOGS / "quorate-1.log"
    log.write_text("")
    follow("kubectl -n quorate delete pvc")
    wait_for("with an empty volume, the pod logs how to rejoin", lambda: "nodes replace" in log.read_text())
    expect("quorate-1" not in kubelet.ready_pods(), "that pod is not ready")
    refusal = failure_of(lambda: evict(kubelet, "quorate-0"))
    expect("disruption budget" in refusal, "the budget protects the other two")

    follow("quorate certificate node")
    with Path("values.yaml").open("a") as values:
        values.write("nodeIds: [1, 4, 3]\n")
    follow("kubectl -n quorate wait")
    wait_for("`nodes replace` succeeds", lambda: follow("quorate nodes replace"))
    wait_for("node 4 votes instead of node 2", lambda: voters().keys() == {1, 3, 4})
    wait_for("all nodes are ready", lambda: kubelet.ready_pods() >= PODS)
    expect({name for name, _ in kubelet.stops} == {"quorate-1"}, "no other pod was restarted")


def check_failover(kubelet: Kubelet, servers: Project) -> None:
    """Fails over while node 3 is down, so that the quorum needs the replacement node."""
    run("kubectl", "cordon", *MACHINES)
    run("kubectl", "-n", "quorate", "delete", "pod", "quorate-2")
    wait_for("a failover is possible with nodes 1 and 4", lambda: run("quorate", "plan", "orders"))
    servers.stop("db1", signal.SIGKILL)
    primary = wait_for("writes resume after db1 is killed", lambda: write(PROXY))
    wait_for(f"{primary} has a replica", lambda: has_replicated(primary, SERVERS[1:]))
    run("kubectl", "uncordon", *MACHINES)
    wait_for("all nodes are ready", lambda: kubelet.ready_pods() >= PODS)


def main() -> None:
    network = Network()
    enter_workstation()
    shutil.copy(HERE / "values.yaml", ".")
    follow("--node quorate-0.")
    servers = start_servers(network, Path("pki"))
    api = ControlPlane()
    for name, cpus in MACHINES.items():
        api.add_machine(name, zone=name[0], cpus=cpus)
    for number in range(4):
        api.add_volume(f"volume-{number}")
    kubelet = Kubelet(api, network, "quorate")
    # Like `kubectl port-forward`, this reaches one ready node and expects the name `localhost`.
    os.environ.update(
        QUORATE_ENDPOINTS="quorate.quorate.svc:7201",
        QUORATE_TLS_NAME="localhost",
        QUORATE_TLS_CA="pki/admin/ca.pem",
        QUORATE_TLS_CERT="pki/admin/cert.pem",
        QUORATE_TLS_KEY="pki/admin/key.pem",
    )
    check_installation(kubelet)
    check_rolling_update(kubelet)
    check_lost_volume(kubelet)
    check_failover(kubelet, servers)


if __name__ == "__main__":
    main()

"""Checks deploy/ansible: runs the example playbook against four hosts that are overlays of this machine."""

import json
import os
import re
import shlex
import shutil
from pathlib import Path

from compose import is_protected, start_servers
from manual import enter_workstation, follow
from sandbox import HERE, LOGS, MARIADB, PACKAGES, WORK, Network, Sandbox, expect, failure_of, run, wait_for

NAMES = ["quorate1.example", "quorate2.example", "quorate3.example"]
SHARED = WORK / "shared"
EVENTS = SHARED / "events"
DROP_IN = "/etc/quorate/conf.d/50-ansible.toml"


def create_host(network: Network, name: str) -> Sandbox:
    """Creates a host whose changes to /etc, /usr and /var stay in memory."""
    host = Sandbox(network, name)
    for directory in ("etc", "usr", "var"):
        upper, scratch = WORK / name / directory, WORK / name / f"{directory}-work"
        for path in (upper, scratch, host.path(directory)):
            path.mkdir(parents=True, exist_ok=True)
        options = f"lowerdir=/{directory},upperdir={upper},workdir={scratch}"
        run("mount", "-t", "overlay", "overlay", "-o", options, host.path(directory))
    host.mount_system("/bin", "/sbin", "/lib", "/lib64")
    host.mount(Path("/etc/hosts"), "/etc/hosts")
    host.mount(SHARED, str(SHARED), writable=True)
    host.mount(HERE / "stand-ins/systemctl", "/usr/bin/systemctl")
    (LOGS / f"{name}.log").touch()
    host.mount(LOGS / f"{name}.log", "/run/journal", writable=True)
    # The package needs no download, and apt takes seconds to read the machine's lists.
    run("mount", "-t", "tmpfs", "tmpfs", host.path("/var/lib/apt/lists"))
    host.path("/var/lib/apt/lists/partial").mkdir()
    host.path("/tmp").mkdir()
    host.path("/etc/hostname").write_text(name)
    network.publish(name, {name: host.ip})

    # Instead of SSH, Ansible runs its modules through an interpreter that enters the host.
    interpreter = WORK / name / "python3"
    interpreter.write_text(
        f'#!/bin/sh\nPATH=/usr/sbin:/usr/bin exec {shlex.join(host.enter())} python3 "$@"\n'
    )
    interpreter.chmod(0o755)
    variables = {"ansible_connection": "local", "ansible_python_interpreter": str(interpreter)}
    Path(f"host_vars/{name}.json").write_text(json.dumps(variables))
    return host


def play(*options: str, **variables: object) -> list[int]:
    """Runs the playbook, and returns the number of changes on each host, starting with the application's."""
    EVENTS.write_text("")
    output = run("ansible-playbook", "-i", "inventory.yml", "site.yml", "-e", json.dumps(variables), *options)
    with (LOGS / "ansible.log").open("a") as log:
        log.write(output)
    return [int(count) for count in re.findall(r" changed=(\d+)", output)]


def events() -> list[str]:
    return EVENTS.read_text().splitlines()


def check_installation(hosts: list[Sandbox]) -> None:
    expect(all(play()), "the first run changes every host")
    nodes = json.loads(run("quorate", "nodes", "status", "--json"))["nodes"]
    expect(
        [node["datacenter"] for node in nodes] == ["dc1", "dc2", "dc3"], "one group spans three datacenters"
    )
    expect("db2.example" in run("quorate", "policy", "get", "--changed"), "the policy is applied")
    wait_for("semi-sync protects the cluster", lambda: is_protected(run("quorate", "status", "--json")))
    private = [host.path("/etc/quorate/tls/node.key").stat().st_mode & 0o007 == 0 for host in hosts]
    expect(all(private), "other users cannot read the keys")
    expect(play() == [0, 0, 0, 0] and not events(), "the second run changes nothing")


def check_proxy(host: Sandbox) -> None:
    client = ["nsenter", f"--net=/run/netns/{host.link}", MARIADB / "bin/mariadb", "--no-defaults"]
    login = ["--user=app", "--password=app-trial", "--host=127.0.0.1", "app"]
    write = "CREATE TABLE IF NOT EXISTS t (id SERIAL); INSERT INTO t () VALUES (); SELECT @@report_host"
    wait_for("a write through the proxy reaches db1", lambda: "db1" in run(*client, *login, "-e", write))


def check_refusals(hosts: list[Sandbox]) -> None:
    before = hosts[0].path(DROP_IN).read_text()
    error = failure_of(lambda: play(quorate_extra_config='profile = "fast"'))
    expect("was not restarted" in error and not events(), "an invalid setting stops the play")
    expect(hosts[0].path(DROP_IN).read_text() == before, "the previous drop-in file is restored")

    run(*hosts[2].enter(), "systemctl", "stop", "quorate")
    error = failure_of(lambda: play(quorate_hold_upgrade=True, quorate_retries=1))
    expect("RETRYING" in error and not events(), "no node is restarted while another is down")
    run(*hosts[2].enter(), "systemctl", "start", "quorate")


def check_rolling_restart() -> None:
    expect(
        all(play("--check", quorate_hold_upgrade=True)[1:]) and not events(), "check mode restarts nothing"
    )
    play(quorate_hold_upgrade=True)
    in_turn = [f"{event} {name}" for name in NAMES for event in ("stop", "start")]
    expect(events() == in_turn, "the next run restarts each node after the previous one is ready")


def main() -> None:
    network = Network()
    enter_workstation()
    SHARED.mkdir()
    os.chdir("deploy/ansible")
    follow("--node quorate1.example")
    servers = start_servers(network, Path("pki"))
    network.publish("alias", {"db1.example": servers.containers["db1"].ip})
    for package in PACKAGES.glob("quorate_*.deb"):
        shutil.copy(package, ".")
    Path("host_vars").mkdir()
    hosts = [create_host(network, name) for name in NAMES]
    application = create_host(network, "app1.example")
    os.environ.update(
        ANSIBLE_PIPELINING="true",
        ANSIBLE_REMOTE_TMP=str(SHARED),
        QUORATE_ENDPOINTS=",".join(f"{name}:7201" for name in NAMES),
        QUORATE_TLS_CA="pki/admin/ca.pem",
        QUORATE_TLS_CERT="pki/admin/cert.pem",
        QUORATE_TLS_KEY="pki/admin/key.pem",
    )
    check_installation(hosts)
    check_proxy(application)
    check_refusals(hosts)
    check_rolling_restart()


if __name__ == "__main__":
    main()

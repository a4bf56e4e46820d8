"""Runs a real Kubernetes control plane on loopback: etcd, API server, controller manager and scheduler."""

import json
import os
import secrets
import ssl
import urllib.error
import urllib.request
from typing import Any

from sandbox import GATEWAY, WORK, CheckFailed, run, spawn, wait_for

SERVER = "https://127.0.0.1:6443"
# The node lifecycle controller is left out, because the simulated machines send no heartbeats.
CONTROLLERS = (
    "statefulset,deployment,replicaset,disruption,endpointslice,serviceaccount,"
    "persistentvolume-binder,pvc-protection"
)


class ControlPlane:
    def __init__(self) -> None:
        directory = WORK / "control-plane"
        directory.mkdir()
        self.token = secrets.token_hex()
        (directory / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        certificate, key = directory / "server.pem", directory / "server.key"
        names = ["-subj", "/CN=kubernetes", "-addext", "subjectAltName=IP:127.0.0.1"]
        run(
            "openssl",
            "req",
            "-x509",
            "-newkey",
            "rsa:2048",
            "-nodes",
            *names,
            "-out",
            certificate,
            "-keyout",
            key,
        )
        context = ssl.create_default_context(cafile=certificate)
        self.opener = urllib.request.build_opener(urllib.request.HTTPSHandler(context=context))

        kubeconfig = directory / "kubeconfig"
        cluster = {"server": SERVER, "certificate-authority": str(certificate)}
        settings = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        kubeconfig.touch(mode=0o600)
        kubeconfig.write_text(json.dumps({"apiVersion": "v1", "kind": "Config", **settings}))
        os.environ["KUBECONFIG"] = str(kubeconfig)

        spawn("etcd", "etcd", f"--data-dir={directory}/etcd")
        spawn(
            "kube-apiserver",
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            "--bind-address=127.0.0.1",
            f"--advertise-address={GATEWAY}",
            f"--tls-cert-file={certificate}",
            f"--tls-private-key-file={key}",
            f"--token-auth-file={directory}/tokens",
            f"--service-account-issuer={SERVER}",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            "--service-cluster-ip-range=10.96.0.0/24",
            "--disable-admission-plugins=TaintNodesByCondition",
        )
        wait_for("the API server is ready", lambda: run("kubectl", "get", "--raw", "/readyz"))
        common = [f"--kubeconfig={kubeconfig}", "--leader-elect=false", "--secure-port=0"]
        spawn("kube-controller-manager", "kube-controller-manager", *common, f"--controllers={CONTROLLERS}")
        spawn("kube-scheduler", "kube-scheduler", *common)

    def request(self, method: str, path: str, body: object = None) -> Any:
        content = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": content}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(SERVER + path, data, headers, method=method)
        try:
            with self.opener.open(request, timeout=20) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            raise CheckFailed(f"{method} {path}: {error.read().decode()}") from error

    def add_machine(self, name: str, zone: str, cpus: int) -> None:
        labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone}
        capacity = {"cpu": str(cpus), "memory": f"{cpus}Gi", "pods": "20"}
        status = {"capacity": capacity, "allocatable": capacity}
        self.request(
            "POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "status": status}
        )

    def add_volume(self, name: str) -> None:
        spec = {
            "capacity": {"storage": "2Gi"},
            "accessModes": ["ReadWriteOnce"],
            "hostPath": {"path": str(WORK / name)},
        }
        self.request("POST", "/api/v1/persistentvolumes", {"metadata": {"name": name}, "spec": spec})

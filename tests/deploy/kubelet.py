"""Stands in for the kubelet and the cluster's DNS: runs the pods of one namespace, and their probes."""

import base64
import http.client
import os
import ssl
import threading
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from control_plane import ControlPlane
from sandbox import WORK, CheckFailed, Container, Network

POLL_INTERVAL_S = 0.3
# Like the kubelet, a probe does not verify the pod's certificate and presents none.
PROBE_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
PROBE_TLS.check_hostname = False
PROBE_TLS.verify_mode = ssl.CERT_NONE


class Probe:
    """An HTTP probe with the period and thresholds of its specification."""

    def __init__(self, container: dict[str, Any], kind: str, ip: str) -> None:
        self.spec = container[kind]
        ports = {port.get("name"): port["containerPort"] for port in container["ports"]}
        self.address = (ip, ports[self.spec["httpGet"]["port"]])
        self.due = 0.0
        self.failures = 0
        self.has_passed = False

    @property
    def has_failed(self) -> bool:
        return bool(self.failures >= self.spec["failureThreshold"])

    def run_if_due(self) -> None:
        if time.monotonic() < self.due:
            return
        self.due = time.monotonic() + self.spec["periodSeconds"]
        target, timeout = self.spec["httpGet"], self.spec["timeoutSeconds"]
        connection = http.client.HTTPConnection(*self.address, timeout=timeout)
        if target["scheme"] == "HTTPS":
            connection = http.client.HTTPSConnection(*self.address, timeout=timeout, context=PROBE_TLS)
        try:
            connection.request("GET", target["path"])
            passed = connection.getresponse().status == http.HTTPStatus.OK
        except (OSError, http.client.HTTPException):
            passed = False
        finally:
            connection.close()
        self.has_passed |= passed
        self.failures = 0 if passed else self.failures + 1


class Pod:
    """One pod with one container. A crash or a failed liveness probe fails the check."""

    def __init__(self, kubelet: "Kubelet", pod: dict[str, Any]) -> None:
        self.kubelet = kubelet
        self.metadata, self.spec = pod["metadata"], pod["spec"]
        self.name: str = self.metadata["name"]
        self.is_ready = False
        self.deleted = threading.Event()

    def run(self) -> None:
        (spec,) = self.spec["containers"]
        environment = {variable["name"]: self.value_of(variable) for variable in spec["env"]}
        container = Container(self.kubelet.network, self.name, spec["image"], environment)
        volumes = {volume["name"]: volume for volume in self.spec["volumes"]}
        for mount in spec["volumeMounts"]:
            directory = self.provide(volumes[mount["name"]])
            container.mount(directory, mount["mountPath"], writable=not mount.get("readOnly"))
        container.start(spec.get("command"), spec.get("args"))
        self.report(container.ip)
        self.probe_until_deleted(spec, container)

        self.is_ready = False
        self.kubelet.record_stop(self)
        time.sleep(spec.get("lifecycle", {}).get("preStop", {}).get("sleep", {}).get("seconds", 0))
        if code := container.stop():
            raise CheckFailed(f"{self.name} exited with code {code} after SIGTERM")
        self.kubelet.request("DELETE", f"pods/{self.name}", {"gracePeriodSeconds": 0})

    def probe_until_deleted(self, spec: dict[str, Any], container: Container) -> None:
        kinds = ("startupProbe", "livenessProbe", "readinessProbe")
        startup, liveness, readiness = (Probe(spec, kind, container.ip) for kind in kinds)
        while not self.deleted.wait(POLL_INTERVAL_S):
            for probe in (liveness, readiness) if startup.has_passed else (startup,):
                probe.run_if_due()
            if container.process.poll() is not None or startup.has_failed or liveness.has_failed:
                raise CheckFailed(f"{self.name} exited or failed a probe")
            if self.is_ready != (readiness.has_passed and not readiness.has_failed):
                self.is_ready = not self.is_ready
                self.report(container.ip)

    def report(self, ip: str) -> None:
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        ready = {"type": "Ready", "status": str(self.is_ready), "lastTransitionTime": now}
        status = {"phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}], "conditions": [ready]}
        self.kubelet.request("PATCH", f"pods/{self.name}/status", {"status": status})

    def value_of(self, variable: dict[str, Any]) -> str:
        match variable:
            case {"value": value}:
                return str(value)
            case {"valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}:
                return self.name
            case {"valueFrom": {"configMapKeyRef": {"name": name, "key": key}}}:
                return str(self.kubelet.request("GET", f"configmaps/{name}")["data"][key])
        raise CheckFailed(f"unsupported variable: {variable}")

    def provide(self, volume: dict[str, Any]) -> Path:
        """Returns the directory of a volume, with the owner and modes that `fsGroup` gives it."""
        group = self.spec["securityContext"]["fsGroup"]
        match volume:
            case {"persistentVolumeClaim": {"claimName": name}}:
                claim = self.kubelet.request("GET", f"persistentvolumeclaims/{name}")
                directory = WORK / str(claim["spec"]["volumeName"])
                (directory / "lost+found").mkdir(parents=True, exist_ok=True)
                os.chown(directory, 0, group)
                directory.chmod(0o2775)
                return directory
            case {"configMap": {"name": name, "items": items, "defaultMode": mode}}:
                data = self.kubelet.request("GET", f"configmaps/{name}")["data"]
                files = {item["path"]: data[item["key"]].encode() for item in items}
            case {"secret": {"secretName": name, "defaultMode": mode}}:
                data = self.kubelet.request("GET", f"secrets/{name}")["data"]
                files = {key: base64.b64decode(value) for key, value in data.items()}
            case _:
                raise CheckFailed(f"unsupported volume: {volume}")
        directory = WORK / f"{self.metadata['uid']}-{volume['name']}"
        for path, content in files.items():
            file = directory / "..data" / path
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(content)
            os.chown(file, 0, group)
            file.chmod(mode)
        for entry in (directory / "..data").iterdir():
            (directory / entry.name).symlink_to(f"..data/{entry.name}")
        return directory


class Kubelet:
    def __init__(self, api: ControlPlane, network: Network, namespace: str) -> None:
        self.api, self.network, self.namespace = api, network, namespace
        self.pods: dict[str, Pod] = {}
        # For each pod that was stopped: its name, and the pods that were still ready.
        self.stops: list[tuple[str, set[str]]] = []
        threading.excepthook = exit_on_error
        threading.Thread(target=self.watch, daemon=True).start()

    def request(self, method: str, path: str, body: object = None) -> Any:
        return self.api.request(method, f"/api/v1/namespaces/{self.namespace}/{path}", body)

    def ready_pods(self) -> set[str]:
        return {pod.name for pod in list(self.pods.values()) if pod.is_ready}

    def record_stop(self, pod: Pod) -> None:
        self.stops.append((pod.name, self.ready_pods()))

    def watch(self) -> None:
        while True:
            for item in self.request("GET", "pods")["items"]:
                uid = item["metadata"]["uid"]
                if uid not in self.pods and "nodeName" in item["spec"]:
                    self.pods[uid] = Pod(self, item)
                    threading.Thread(target=self.pods[uid].run, daemon=True).start()
                if uid in self.pods and "deletionTimestamp" in item["metadata"]:
                    self.pods[uid].deleted.set()
            self.publish_endpoints()
            time.sleep(POLL_INTERVAL_S)

    def publish_endpoints(self) -> None:
        """Makes each service's name resolve to one of its ready endpoints, and publishes the pods' names."""
        names = {}
        path = f"/apis/discovery.k8s.io/v1/namespaces/{self.namespace}/endpointslices"
        for item in self.api.request("GET", path)["items"]:
            service = f"{item['metadata']['labels']['kubernetes.io/service-name']}.{self.namespace}.svc"
            for endpoint in item["endpoints"] or []:
                if endpoint["conditions"]["ready"]:
                    names[service] = endpoint["addresses"][0]
                    if "hostname" in endpoint:
                        names[f"{endpoint['hostname']}.{service}"] = endpoint["addresses"][0]
        self.network.publish("kubernetes", names)


def exit_on_error(error: threading.ExceptHookArgs) -> None:
    threading.__excepthook__(error)
    os._exit(1)

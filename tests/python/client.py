"""An end-to-end test client in Python, built only from the published .proto files.

    python client.py ENDPOINT SEED [--ca FILE --cert FILE --key FILE --name NAME]

ENDPOINT is the client port of any node. SEED is any server of a topology with at least one replica. The client
discovers the topology, watches events, triggers a failover, waits for it to finish, acknowledges it, and resumes its
watch, checking each response. Note that this replaces the cluster's primary.

The last line of output is a JSON object. The exit code is 0 if all checks passed, 1 if one failed (the object says
which), and 2 if the endpoint could not be reached.
"""

import argparse
import importlib
import json
import pathlib
import queue
import sys
import tempfile
import threading
import time
import uuid

import grpc
from google.rpc import error_details_pb2
from grpc_status import rpc_status
from grpc_tools import protoc

PROTOS = pathlib.Path(__file__).resolve().parents[2] / "proto"
NAMES = ["common", "topology", "recovery", "operations", "policy", "nodes", "events"]
TIMEOUT_S = 60


def stubs(folder):
    """Generates the stubs as any client would, and imports them."""
    files = [f"quorate/v1/{name}.proto" for name in NAMES]
    args = ["protoc", f"-I{PROTOS}", f"--python_out={folder}", f"--grpc_python_out={folder}"]
    if protoc.main(args + files) != 0:
        raise SystemExit("the protos do not compile")
    sys.path.insert(0, folder)
    modules = {}
    for name in NAMES:
        modules[name] = importlib.import_module(f"quorate.v1.{name}_pb2")
        modules[name + "_grpc"] = importlib.import_module(f"quorate.v1.{name}_pb2_grpc")
    return modules


class CheckFailed(Exception):
    """The API did not behave as the .proto files document."""


def check(condition, message):
    if not condition:
        raise CheckFailed(message)


def reason_of(error):
    """Returns the reason and metadata from the error's google.rpc.ErrorInfo."""
    status = rpc_status.from_call(error)
    for detail in status.details if status else []:
        info = error_details_pb2.ErrorInfo()
        if detail.Unpack(info):
            return info.reason, dict(info.metadata)
    return "", {}


class Watcher:
    """Reads event batches in a background thread, and keeps the events and the cursor."""

    def __init__(self, v1, channel, from_index=0):
        self.queue = queue.Queue()
        self.events = []
        self.next_index = from_index
        stub = v1["events_grpc"].EventsStub(channel)
        self.call = stub.WatchEvents(v1["events"].WatchEventsRequest(from_index=from_index))
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self):
        try:
            for batch in self.call:
                self.queue.put(batch)
        except grpc.RpcError as error:
            self.queue.put(error)

    def until(self, wanted, what):
        """Reads until an event satisfies `wanted`."""
        deadline = time.monotonic() + TIMEOUT_S
        seen = 0
        while True:
            for event in self.events[seen:]:
                if wanted(event):
                    return event
            seen = len(self.events)
            try:
                batch = self.queue.get(timeout=max(0.0, deadline - time.monotonic()))
            except queue.Empty:
                raise CheckFailed(f"no event in {TIMEOUT_S} s: {what}") from None
            if isinstance(batch, grpc.RpcError):
                raise CheckFailed(f"the watch ended while waiting for {what}: {batch.details()}")
            check(batch.next_index >= self.next_index, "the cursor moved backwards")
            self.next_index = batch.next_index
            self.events.extend(batch.events)


def open_channel(args):
    if not args.ca:
        return grpc.insecure_channel(args.endpoint)
    read = lambda path: pathlib.Path(path).read_bytes() if path else None
    credentials = grpc.ssl_channel_credentials(read(args.ca), read(args.key), read(args.cert))
    options = [("grpc.ssl_target_name_override", args.name)] if args.name else []
    return grpc.secure_channel(args.endpoint, credentials, options)


def discover(v1, channel, seed):
    """Discovers the topology, and checks that repeating the request id returns the same cluster."""
    topology = v1["topology_grpc"].TopologyStub(channel)
    request = v1["topology"].DiscoverRequest(address=seed, request_id=str(uuid.uuid4()), by="python")
    first = topology.Discover(request, timeout=TIMEOUT_S)
    again = topology.Discover(request, timeout=TIMEOUT_S)
    check(first.cluster == again.cluster, "a repeated request id found another cluster")
    check(len(first.members) >= 2, f"a failover needs a replica; found {len(first.members)} members")
    return first.cluster


def wait_until_healthy(v1, channel, cluster):
    """Waits until the cluster has a primary and every member is healthy, and returns it."""
    topology = v1["topology_grpc"].TopologyStub(channel)
    request = v1["topology"].GetClusterRequest(cluster=cluster)
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        found = topology.GetCluster(request, timeout=TIMEOUT_S)
        if found.primary and all(m.status == "ok" for m in found.members):
            return found
        check(time.monotonic() < deadline, f"not all members are healthy: {[(m.address, m.status) for m in found.members]}")
        time.sleep(0.2)


def check_unknown_cluster(v1, channel):
    """Checks that an unknown cluster gives the canonical gRPC code and a reason."""
    topology = v1["topology_grpc"].TopologyStub(channel)
    try:
        topology.GetCluster(v1["topology"].GetClusterRequest(cluster="no-such-cluster"), timeout=TIMEOUT_S)
    except grpc.RpcError as error:
        reason, metadata = reason_of(error)
        check(error.code() == grpc.StatusCode.NOT_FOUND, f"code {error.code()}")
        check(reason == "NOT_FOUND" and metadata["name"] == "no-such-cluster", f"{reason} {metadata}")
        return
    raise CheckFailed("a cluster that does not exist was found")


def fail_over(v1, channel, cluster):
    """Plans a failover, starts it twice with one request id, and waits for it to finish."""
    recovery = v1["recovery_grpc"].RecoveryStub(channel)
    pb = v1["recovery"]
    waive = [pb.WAIVER_VERDICT, pb.WAIVER_BLOCK, pb.WAIVER_LOSS]
    dry = pb.FailoverRequest(cluster=cluster, waive=waive, validate_only=True, by="python")
    plan = recovery.Failover(dry, timeout=TIMEOUT_S).plan
    check(plan.new_primary, f"no replica can be promoted: {[(c.address, c.why) for c in plan.considered]}")
    request = pb.FailoverRequest(cluster=cluster, waive=waive, request_id=str(uuid.uuid4()), by="python")
    started = recovery.Failover(request, timeout=TIMEOUT_S).recovery
    again = recovery.Failover(request, timeout=TIMEOUT_S).recovery
    check(started.id == again.id, f"one request id, two failovers: {started.id} and {again.id}")
    deadline = time.monotonic() + TIMEOUT_S
    record = started
    while record.state == pb.RECOVERY_STATE_RUNNING:
        check(time.monotonic() < deadline, f"recovery {started.id} did not finish in time")
        record = recovery.WaitRecovery(pb.WaitRecoveryRequest(recovery=started.id, timeout_ms=5000), timeout=TIMEOUT_S)
    check(record.state == pb.RECOVERY_STATE_SUCCEEDED, f"recovery {record.id} did not succeed: {record.reason}")
    check(record.new_primary not in ("", record.old_primary), "the primary did not change")
    check(record.requested_by.startswith("python") and record.kind == pb.KIND_FORCED, "wrong requester or kind")
    return record


def acknowledge(v1, channel, record):
    recovery = v1["recovery_grpc"].RecoveryStub(channel)
    pb = v1["recovery"]
    request = pb.AcknowledgeRequest(
        recovery=record.id, comment="acknowledged by the test client", request_id=str(uuid.uuid4()), by="python"
    )
    done = recovery.Acknowledge(request, timeout=TIMEOUT_S)
    check(list(done.acknowledged) == [record.id], f"acknowledged {list(done.acknowledged)}")
    again = recovery.Acknowledge(request, timeout=TIMEOUT_S)
    check(list(again.acknowledged) == [record.id], "a repeated request got a different response")
    after = recovery.GetRecovery(pb.GetRecoveryRequest(recovery=record.id), timeout=TIMEOUT_S)
    check(after.acknowledged.by == "python", "the record does not name the user that acknowledged it")


def resume(v1, channel, watcher, record):
    """Checks that a watch resumed in the middle delivers the remaining events without gaps or duplicates."""
    mine = [e for e in watcher.events if e.recovery == record.id]
    middle = mine[len(mine) // 2].index
    second = Watcher(v1, channel, from_index=middle)
    second.until(lambda e: e.kind == "acknowledged" and e.recovery == record.id, "the resumed watch's end")
    key = lambda e: (e.index, e.part)
    wanted = [key(e) for e in watcher.events if e.index >= middle]
    got = [key(e) for e in second.events]
    check(got[: len(wanted)] == wanted, f"resumed at {middle}: {got} is not {wanted}")


def run(args, v1):
    channel = open_channel(args)
    try:
        grpc.channel_ready_future(channel).result(timeout=TIMEOUT_S)
    except grpc.FutureTimeoutError:
        return 2, {"error": f"{args.endpoint} cannot be reached"}
    cluster = discover(v1, channel, args.seed)
    watcher = Watcher(v1, channel)
    check_unknown_cluster(v1, channel)
    before = wait_until_healthy(v1, channel, cluster)
    record = fail_over(v1, channel, cluster)
    for kind in ("recovery_started", "decided", "published", "recovery_ended"):
        watcher.until(lambda e: e.kind == kind and e.recovery == record.id, kind)
    acknowledge(v1, channel, record)
    watcher.until(lambda e: e.kind == "acknowledged" and e.recovery == record.id, "acknowledged")
    resume(v1, channel, watcher, record)
    topology = v1["topology_grpc"].TopologyStub(channel)
    after = topology.GetCluster(v1["topology"].GetClusterRequest(cluster=cluster), timeout=TIMEOUT_S)
    check(after.primary == record.new_primary, f"the cluster's recorded primary is {after.primary}")
    check(after.primary_epoch == before.primary_epoch + 1, "the primary epoch did not go up by one")
    return 0, {
        "cluster": cluster,
        "recovery": record.id,
        "old_primary": record.old_primary,
        "new_primary": record.new_primary,
        "took_ms": record.took_ms,
        "events": len(watcher.events),
    }


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("endpoint")
    parser.add_argument("seed")
    for option in ("--ca", "--cert", "--key", "--name"):
        parser.add_argument(option)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        v1 = stubs(folder)
        try:
            code, result = run(args, v1)
        except CheckFailed as failure:
            code, result = 1, {"error": str(failure)}
        except grpc.RpcError as error:
            code, result = 1, {"error": error.details(), "code": error.code().name, "reason": reason_of(error)[0]}
    print(json.dumps(result))
    return code


if __name__ == "__main__":
    sys.exit(main())

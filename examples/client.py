"""A small gRPC client for Quorate. See examples/README.md.

usage: client.py HOST:PORT (watch CLUSTER | switchover CLUSTER | ack CLUSTER COMMENT)
"""

import os
import sys
import uuid
from pathlib import Path

import grpc

# grpcio-tools compiles the .proto files when they are loaded, and looks for them on sys.path.
sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "proto"))
events_pb, events_grpc = grpc.protos_and_services("quorate/v1/events.proto")
recovery_pb, recovery_grpc = grpc.protos_and_services("quorate/v1/recovery.proto")
topology_pb, topology_grpc = grpc.protos_and_services("quorate/v1/topology.proto")

TIMEOUT_S = 30


def connect(node):
    """Connects to the client port of a node, with TLS if QUORATE_TLS_CA is set."""
    if "QUORATE_TLS_CA" not in os.environ:
        return grpc.insecure_channel(node)
    ca, key, cert = (Path(os.environ[f"QUORATE_TLS_{name}"]).read_bytes() for name in ("CA", "KEY", "CERT"))
    return grpc.secure_channel(node, grpc.ssl_channel_credentials(ca, key, cert))


def watch(channel, cluster):
    """Prints the primary now, and again whenever it changes."""
    topology = topology_grpc.TopologyStub(channel)
    read = topology_pb.GetClusterRequest(cluster=cluster)
    known = topology.GetCluster(read, timeout=TIMEOUT_S)
    print(f"primary: {known.primary}", flush=True)

    # The stream starts right after the state that was read, so no change is missed.
    request = events_pb.WatchEventsRequest(from_index=known.log_index + 1, filter={"cluster": cluster})
    for _batch in events_grpc.EventsStub(channel).WatchEvents(request):
        current = topology.GetCluster(read, timeout=TIMEOUT_S)
        if current.primary != known.primary:
            print(f"primary: {current.primary}", flush=True)
        known = current
    sys.exit("the node closed the stream")


def switchover(channel, cluster):
    """Replaces the primary with the best replica, and waits for the result."""
    client = recovery_grpc.RecoveryStub(channel)
    # A retry must send the same request id, so that it cannot start a second switchover.
    request = recovery_pb.SwitchoverRequest(cluster=cluster, request_id=str(uuid.uuid4()))
    record = client.Switchover(request, timeout=TIMEOUT_S).recovery
    while record.state == recovery_pb.RECOVERY_STATE_RUNNING:
        wait = recovery_pb.WaitRecoveryRequest(recovery=record.id, timeout_ms=10_000)
        record = client.WaitRecovery(wait, timeout=TIMEOUT_S)
    if record.state != recovery_pb.RECOVERY_STATE_SUCCEEDED:
        sys.exit(f"the switchover did not succeed: {record.reason}")
    print(f"switched over from {record.old_primary} to {record.new_primary}")


def acknowledge(channel, cluster, comment):
    """Acknowledges the cluster's recoveries, which ends the cooldown after a failover."""
    request = recovery_pb.AcknowledgeRequest(cluster=cluster, comment=comment, request_id=str(uuid.uuid4()))
    response = recovery_grpc.RecoveryStub(channel).Acknowledge(request, timeout=TIMEOUT_S)
    for recovery in response.acknowledged:
        print(f"acknowledged recovery {recovery}")


def main():
    match sys.argv[1:]:
        case [node, "watch", cluster]:
            watch(connect(node), cluster)
        case [node, "switchover", cluster]:
            switchover(connect(node), cluster)
        case [node, "ack", cluster, comment]:
            acknowledge(connect(node), cluster, comment)
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    try:
        main()
    except grpc.RpcError as error:
        sys.exit(f"{error.code().name}: {error.details()}")
    except KeyboardInterrupt:
        sys.exit(130)

"""Pushes a release at any agent, and ends with the rollout's exit code.

Usage: push.py FOLDER FLEET AGENT SERVICE SOURCE
FOLDER contains the files that `deployinator ca person` makes.
"""

import secrets
import sys
import time
from pathlib import Path

import grpc
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from deployinator.v1 import deployinator_pb2 as api
from deployinator.v1 import warrant_pb2

SERVICE = "/deployinator.v1.Deployinator/"


def warrant(key: bytes, fleet: str, name: str, request: bytes) -> bytes:
    """Signs a call, so that an agent can pass it on to the leader."""
    call = warrant_pb2.SignedCall(
        fleet=fleet,
        call=name,
        request=request,
        number=secrets.token_hex(16),
        ends_ms=int(time.time() + 300) * 1000,
    ).SerializeToString()
    private = serialization.load_pem_private_key(key, password=None)
    assert isinstance(private, ec.EllipticCurvePrivateKey)
    text = b"deployinator call 1\0" + call
    signature = private.sign(text, ec.ECDSA(hashes.SHA256()))
    signed = warrant_pb2.Warrant(call=call, signature=signature)
    return bytes(signed.SerializeToString())


def main(
    folder: str, fleet: str, agent: str, service: str, source: str
) -> int:
    ca, key, certificate = (
        Path(folder, name).read_bytes()
        for name in ("ca.crt", "tls.key", "tls.crt")
    )
    credentials = grpc.ssl_channel_credentials(ca, key, certificate)
    channel = grpc.secure_channel(agent, credentials)

    push = api.PushRequest(service=service, source=source).SerializeToString()
    signed = [("deployinator-warrant-bin", warrant(key, fleet, "Push", push))]
    answer = channel.unary_unary(SERVICE + "Push")(push, metadata=signed)
    pushed = api.PushResponse.FromString(answer)

    watch = api.WatchRequest(
        service=service, rollout=pushed.rollout, after=pushed.after
    ).SerializeToString()
    for message in channel.unary_stream(SERVICE + "Watch")(watch):
        item = api.WatchResponse.FromString(message)
        if item.HasField("ended"):
            return int(item.ended.exit_code)
    return 69


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))

"""Copy this file into your application, or use the package standardwebhooks instead."""
import base64
import hmac
import time
from collections.abc import Callable


def verify(secret: str, header: Callable[[str, str], str], body: bytes) -> str | None:
    """Returns the ID of the job in a request from the worker, or None unless it has a valid, recent signature."""
    job_id, sent = header("Webhook-Id", ""), header("Webhook-Timestamp", "")
    digest = hmac.digest(base64.b64decode(secret.removeprefix("whsec_")), f"{job_id}.{sent}.".encode() + body, "sha256")
    signatures = header("Webhook-Signature", "").encode().split()
    is_signed = any(hmac.compare_digest(s, b"v1," + base64.b64encode(digest)) for s in signatures)
    return job_id if is_signed and abs(time.time() - int(sent)) < 300 else None

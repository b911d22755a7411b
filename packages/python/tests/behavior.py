"""What the jobs of shop.py and djangoshop do, apart from their SQL."""

import os
import signal

from jetbox import Declined, Job, Permanent, RetryAfter, Snooze

RECORD = """INSERT INTO effect (step, key, n) VALUES (%s, %s, %s::text::int)
RETURNING current_setting('transaction_isolation')"""
EFFECTS = "SELECT string_agg(concat(step, key, n), ' ' ORDER BY id) FROM effect"


class OutOfStock(Exception):
    pass


def act(job: Job, action: str, n: int, isolation: str) -> object:
    match action:
        case "raise":
            raise OutOfStock("nothing is left")
        case "permanent":
            raise Permanent("no address")
        case "snooze":
            raise Snooze(3600)
        case "decline":
            return Declined({"n": n})
        case "huge":
            return "x" * 1_000_000
        case "odd":
            return {n}
        case "crash":
            os.kill(os.getpid(), signal.SIGKILL)
        case "wait":
            job.progress(40, "waiting")
            job.cancelled.wait()
            print(f"stopped: {job.id}", flush=True)
    return isolation


def resume(job: Job) -> object:
    if job.cursor:
        return [job.cursor, job.attempt, job.idempotency_key]
    job.save_cursor("page 2")
    raise RetryAfter(0.1, "interrupted")


def on_error(error: BaseException, job: Job) -> None:
    print(f"hook: {job.id} {error}", flush=True)

"""Claims that need a running worker."""

import re
import threading
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import adapters
import behavior
import psycopg
import sentry_sdk
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from sentry_sdk.envelope import Envelope
from support import DatabaseTest, eventually, working

from jetbox import Jetbox, Job, Permanent


def from_reference(file: str) -> dict[str, Any]:
    """Run a block of code in the reference, and return its variables."""
    [code] = re.findall(f"(?s)# {file}\n(.*?)```", (Path(__file__).parent.parent / "REFERENCE.md").read_text())
    variables: dict[str, Any] = {}
    exec(code, variables)
    return variables


class Recorder(sentry_sdk.Transport):
    def __init__(self) -> None:
        super().__init__()
        self.events: list[Any] = []

    def capture_envelope(self, envelope: Envelope) -> None:
        if event := envelope.get_event():
            self.events.append(event)


class WorkerTests(DatabaseTest):
    def test_a_trace_continues_into_the_job_and_its_step_but_a_user_does_not(self) -> None:
        otel, sentry, recorder = (
            from_reference("otel_middleware.py"),
            from_reference("sentry_middleware.py"),
            Recorder(),
        )
        trace.set_tracer_provider(TracerProvider())
        sentry_sdk.init(transport=recorder, traces_sample_rate=1, default_integrations=False)
        jobs: Jetbox[Any] = Jetbox(
            self.db,
            concurrency=1,
            around_enqueue=[otel["send_trace"], sentry["send_trace"]],
            around_run=[otel["continue_trace"], sentry["continue_trace"]],
            on_error=sentry["report"],
        )
        traces = []

        @jobs.job("traced.step")
        def step(job: Job) -> None:
            traces.append(trace.get_current_span().get_span_context().trace_id)
            raise Permanent("the step has run")

        @jobs.job("traced.first", next=step)
        @behavior.decorated
        async def first(job: Job, user: str) -> object:
            traces.append(trace.get_current_span().get_span_context().trace_id)
            sentry_sdk.set_user({"id": user})
            return {"unused": True}

        with (
            trace.get_tracer("web").start_as_current_span("request") as span,
            sentry_sdk.start_transaction() as request,
        ):
            first.enqueue(self.tx, "ada")
        self.tx.commit()
        with working(jobs):
            eventually(lambda: recorder.events)
        [event] = recorder.events
        self.assertEqual(traces, [span.get_span_context().trace_id] * 2)
        self.assertEqual((event["contexts"]["trace"]["trace_id"], event.get("user")), (request.trace_id, None))

    def test_a_job_yields_its_locks_to_a_transaction_that_is_cancelling_it(self) -> None:
        errors: list[BaseException] = []
        locked, cancelling = threading.Event(), threading.Event()
        jobs: Jetbox[Any] = Jetbox(self.db, on_error=lambda error, job: errors.append(error))

        @jobs.transactional("contended")
        def contended(job: Job, tx: Any) -> int:
            tx.execute("SELECT pg_advisory_xact_lock(8)")
            locked.set()
            cancelling.wait(60)
            return job.attempt

        job_id = contended.enqueue(self.tx)
        self.tx.commit()
        with self.db.pool, working(jobs):
            eventually(locked.is_set)
            with self.db.transaction() as tx:
                self.assertTrue(jobs.cancel(tx, job_id))
                cancelling.set()
                tx.execute("SELECT pg_advisory_xact_lock(8)")
                raise psycopg.Rollback
            self.assertEqual((jobs.wait_for(job_id, timeout=60).result, errors), (1, []))

    def test_a_transactional_job_cannot_cancel_itself(self) -> None:
        jobs: Jetbox[Any] = Jetbox(self.db)

        @jobs.transactional("itself")
        def itself(job: Job, tx: Any) -> bool:
            return jobs.cancel(tx, job.id)

        job_id = itself.enqueue(self.tx)
        self.tx.commit()
        with self.db.pool, working(jobs):
            self.assertIs(jobs.wait_for(job_id, timeout=60).result, False)

    def test_a_hung_job_returns_the_last_connection_of_psycopg(self) -> None:
        self.assert_returns_connection("psycopg")

    def test_a_hung_job_returns_the_last_connection_of_sqlalchemy(self) -> None:
        self.assert_returns_connection("sqlalchemy")

    def assert_returns_connection(self, adapter: str) -> None:
        db, started, released = adapters.create(adapter, size=1), threading.Event(), threading.Event()
        jobs: Jetbox[Any] = Jetbox(db)

        @jobs.transactional(f"hung.{adapter}", timeout="1s", max_attempts=1)
        def hung(job: Job, tx: Any) -> None:
            db.query(tx, "SELECT pg_advisory_xact_lock(7)::text", [])
            started.set()
            released.wait(120)

        with getattr(db, "pool", nullcontext()), working(jobs):
            with db.transaction() as tx:
                job_id = hung.enqueue(tx)
            eventually(started.is_set)
            with db.transaction() as tx:
                self.assertEqual(db.query(tx, "SELECT pg_try_advisory_xact_lock(7)::text", []), ["true"])
            released.set()
            self.assertEqual(jobs.wait_for(job_id, timeout=60).state, "dead")

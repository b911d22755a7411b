"""What applications built on FastAPI, Flask and Pydantic expect."""

import asyncio
import threading
import unittest
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from decimal import Decimal
from pathlib import Path
from typing import Any
from unittest.mock import patch
from uuid import uuid4

import adapters
from flask import Flask, current_app
from flask_sqlalchemy import SQLAlchemy as Extension
from psycopg import AsyncConnection, Connection
from psycopg.conninfo import conninfo_to_dict
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from pydantic import BaseModel
from sqlalchemy import event, text
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.util import await_only
from support import DatabaseTest, eventually, working
from test_ownership import effects
from test_sessions import Effect

from jetbox import Jetbox, JetboxError, Job, NewJob, Permanent
from jetbox._source import Source, choose_source, first_source, variables
from jetbox.psycopg import AsyncPsycopg, Psycopg
from jetbox.sqlalchemy import AsyncSQLAlchemy, SQLAlchemy


class Receipt(BaseModel):
    message: str
    total: Decimal


RECEIPT = Receipt(message="thank you", total=Decimal("19.90"))


@asynccontextmanager
async def send_tenant(jobs: Sequence[NewJob]) -> AsyncIterator[None]:
    await asyncio.sleep(0)
    jobs[0].headers["Tenant"] = "acme"
    yield


class EnqueueTests(DatabaseTest):
    def test_a_step_takes_a_model_or_its_fields(self) -> None:
        seen: list[object] = []

        def whole(job: Job, receipt: Receipt) -> None:
            seen.append(receipt)

        def named_like_a_field(job: Job, message: Receipt) -> None:
            seen.append(message)

        def optional(job: Job, *, receipt: Receipt | None = None) -> None:
            seen.append(receipt)

        def field(job: Job, total: Decimal) -> None:
            seen.append(total)

        cases: list[tuple[Any, object, object]] = [
            (whole, RECEIPT, RECEIPT),
            (whole, {"receipt": RECEIPT}, RECEIPT),
            (named_like_a_field, RECEIPT, RECEIPT),
            (named_like_a_field, {"message": RECEIPT}, RECEIPT),
            (optional, RECEIPT, RECEIPT),
            (optional, {"other": 1}, None),
            (field, RECEIPT, RECEIPT.total),
        ]
        for i, (step, result, _) in enumerate(cases):
            first = self.jobs.job(f"first{i}", next=self.jobs.job(f"step{i}")(step))(lambda job, result=result: result)
            first.enqueue(self.tx)
            self.jobs.run_enqueued(self.tx)
        self.assertEqual(seen, [expected for _, _, expected in cases])

    def test_a_header_that_is_none_leaves_the_transaction_usable(self) -> None:
        task, headers = self.jobs.job("headers")(lambda job: None), dict[str, Any](Tenant=None)
        self.assertRaisesRegex(TypeError, "header Tenant .* is None", task.using(headers=headers).enqueue, self.tx)
        batch = [task.using(headers=headers).prepare()]
        self.assertRaisesRegex(JetboxError, "index 0.* is None", self.jobs.enqueue_many, self.tx, batch)
        self.assertEqual(self.jobs.enqueued(self.tx), [])

    def test_asynchronous_middleware_is_named_where_it_cannot_work(self) -> None:
        middleware: Any = [send_tenant]
        jobs: Jetbox[Any] = Jetbox(self.db, around_enqueue=middleware, around_run=middleware, dashboard="invalid")
        task = jobs.job("threaded")(lambda job: None)
        self.assertRaisesRegex(JetboxError, "around_enqueue has asynchronous", task.enqueue, self.tx)
        with self.assertLogs("jetbox", "WARNING") as logs, self.assertRaisesRegex(JetboxError, "dashboard"):
            jobs.run()
        self.assertIn("the job threaded runs in a thread", logs.output[0])


class ServerTests(unittest.IsolatedAsyncioTestCase):
    def engine(self, **connect_args: Any) -> Any:
        engine = create_async_engine(adapters.engine_url("asyncpg"), connect_args=connect_args)
        self.addAsyncCleanup(engine.dispose)
        return engine

    async def test_a_worker_logs_its_failure_even_if_nobody_awaits_it(self) -> None:
        jobs: Jetbox[Any] = Jetbox(AsyncSQLAlchemy(self.engine()), dashboard="invalid")
        jobs.job("server.idle")(lambda job: None)
        with self.assertLogs("jetbox", "ERROR") as logs:
            worker = asyncio.create_task(jobs.arun(handle_signals=False))
            await asyncio.wait([worker])
        self.assertRegex(logs.output[0], "the worker has stopped.*dashboard")
        self.assertIsInstance(worker.exception(), JetboxError)

    async def test_every_callback_runs_on_the_applications_loop(self) -> None:
        loops, reported = set(), asyncio.Queue[tuple[str, str]]()

        async def password() -> str:
            loops.add(asyncio.get_running_loop())
            return conninfo_to_dict(adapters.URL).get("password") or "unused"  # type: ignore[return-value]

        async def on_error(error: BaseException, job: Job) -> None:
            await password()
            await reported.put((job.name, job.headers["Tenant"]))

        def fail(job: Job) -> None:
            raise Permanent("the card is invalid")

        async def afail(job: Job) -> None:
            fail(job)

        engine = self.engine(password=password)
        event.listen(engine.sync_engine, "do_connect", lambda *args: args[-1].update(password=await_only(password())))
        for db in (AsyncSQLAlchemy(self.engine(password=password)), AsyncSQLAlchemy(engine)):
            jobs: Jetbox[Any] = Jetbox(db, on_error=on_error, around_enqueue=[send_tenant])
            await jobs.amigrate()
            async with db.atransaction() as session:
                await jobs.job("server.thread")(fail).aenqueue(session)
                await jobs.job("server.loop")(afail).aenqueue(session)
            worker = asyncio.create_task(jobs.arun(handle_signals=False))
            try:
                async with asyncio.timeout(60):
                    seen = {await reported.get(), await reported.get()}
            finally:
                jobs.stop()
                await worker
            self.assertEqual(seen, {("server.thread", "acme"), ("server.loop", "acme")})
        self.assertEqual(loops, {asyncio.get_running_loop()})


@patch("jetbox._source._REFRESH", 0.01)
class TokenTests(unittest.TestCase):
    @patch("jetbox._callbacks.TIMEOUT", 0.2)
    def test_a_call_that_hangs_is_repeated(self) -> None:
        released, calls = threading.Event(), list[int]()
        self.addCleanup(released.set)

        def url() -> str:
            calls.append(n := len(calls))
            if n in (0, 2):
                released.wait()
            return "password=first" if n == 1 else "password=second"

        with self.assertLogs("jetbox", "WARNING") as logs:
            source = first_source(lambda: Source(url(), url), threading.Event())
            assert source
            with variables(source) as env:
                eventually(lambda: Path(env["DATABASE_URL_FILE"]).read_text() == "password=second")
        self.assertRegex(
            str(logs.output), r"the database password \(TimeoutError.*a new database password \(TimeoutError"
        )

    def test_the_daemon_gets_the_token_of_a_connection_class(self) -> None:
        tokens = ["first"]

        class Token(Connection[Any]):
            @classmethod
            def connect(cls, *args: Any, **kwargs: Any) -> Any:
                return super().connect(*args, **kwargs, password=tokens[-1])

        class AsyncToken(AsyncConnection[Any]):
            @classmethod
            async def connect(cls, *args: Any, **kwargs: Any) -> Any:
                return await super().connect(*args, **kwargs, password=tokens[-1])

        for db in (
            Psycopg(ConnectionPool(adapters.URL, connection_class=Token, open=False)),
            AsyncPsycopg(AsyncConnectionPool(adapters.URL, connection_class=AsyncToken, open=False)),
        ):
            source = choose_source(db, None)
            tokens.append(str(uuid4()))
            assert source.refresh
            self.assertEqual([conninfo_to_dict(url)["password"] for url in (source.url, source.refresh())], tokens[-2:])


class FlaskTests(unittest.TestCase):
    def setUp(self) -> None:
        self.db, self.step = Extension(), str(uuid4())
        self.errors: list[str] = []
        self.jobs: Jetbox[Any] = Jetbox(
            SQLAlchemy(self.db.session), on_error=lambda error, job: self.errors.append(current_app.name)
        )

    def create_app(self, name: str) -> Flask:
        app = Flask(name)
        app.config["SQLALCHEMY_DATABASE_URI"] = adapters.engine_url()
        self.db.init_app(app)
        with app.app_context():
            self.addCleanup(self.db.engine.dispose)
        return app

    def test_db_session_is_the_session_of_the_job_even_in_a_nested_context(self) -> None:
        app = self.create_app("shop")

        @self.jobs.transactional("flask.book", retry_delay="10ms")
        def book(job: Job, session: Any) -> str:
            self.db.session.add(Effect(step=self.step, n=job.attempt))
            self.db.session.commit()
            with app.app_context():
                self.db.session.add(Effect(step=self.step, n=10 * job.attempt))
            if job.attempt == 1:
                raise ValueError("a later step fails")
            return current_app.name

        with app.app_context():
            job_id = book.enqueue(self.db.session)
            self.db.session.commit()
        with working(self.jobs):
            self.assertEqual(self.jobs.wait_for(job_id, timeout=60).result, "shop")
        self.assertEqual((effects(self.step), self.errors), ([2, 20], ["shop"]))

    def test_a_job_in_a_test_has_its_application_and_sees_its_changes(self) -> None:
        apps = [self.create_app("other"), self.create_app("tested")]
        self.assertRaisesRegex(JetboxError, "2 applications.*app_context", self.jobs.run)

        @self.jobs.job("flask.read")
        def read(job: Job) -> object:
            count = text("SELECT count(*) FROM effect WHERE step = :step")
            return [current_app.name, self.db.session.scalar(count, {"step": self.step})]

        with apps[1].app_context():
            self.db.session.add(Effect(step=self.step, n=1))
            job_id = read.enqueue(self.db.session)
            self.jobs.run_enqueued(self.db.session)
            self.assertEqual(self.jobs.status(self.db.session, job_id).result, ["tested", 1])

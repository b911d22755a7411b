"""Passwords that change, the fallback to DATABASE_URL, and the warnings about pools."""

import asyncio
import os
import ssl
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext
from pathlib import Path
from typing import Any
from unittest.mock import patch

import adapters
import psycopg
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from sqlalchemy import create_engine, event
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session
from support import DatabaseTest, eventually, working
from test_setup import asyncpg

from jetbox import Jetbox, JetboxError, _database
from jetbox._monitor import Monitor
from jetbox._source import Source, choose_source, variables
from jetbox.psycopg import AsyncPsycopg, Psycopg
from jetbox.sqlalchemy import AsyncSQLAlchemy, SQLAlchemy


@patch("jetbox._source._REFRESH", 0.01)
class PasswordTests(DatabaseTest):
    def test_the_daemons_file_follows_each_kind_of_password_function(self) -> None:
        tokens: list[str] = []

        async def token() -> str:
            return tokens[-1]

        async def kwargs() -> dict[str, Any]:
            return {"password": tokens[-1]}

        def url() -> str:
            return make_conninfo(adapters.URL, password=tokens[-1])

        engine = create_engine(adapters.engine_url())
        event.listen(engine, "do_connect", lambda dialect, record, args, params: params.update(password=tokens[-1]))
        sources: dict[str, Any] = {
            "url": (self.db, url),
            "conninfo": (Psycopg(ConnectionPool(url, open=False)), None),
            "kwargs": (AsyncPsycopg(AsyncConnectionPool(adapters.URL, kwargs=kwargs, open=False)), None),
            "do_connect": (SQLAlchemy(engine), None),
            "asyncpg": (asyncpg(password=token), None),
        }
        for name, source in sources.items():
            tokens.append("first")
            with self.subTest(name):
                with variables(choose_source(*source)) as env:
                    file = Path(env["DATABASE_URL_FILE"])
                    self.assertEqual((env["DATABASE_URL"], file.stat().st_mode & 0o777), ("", 0o600))
                    self.assert_gets(file, "first")
                    tokens.append("it's/?a=%2F")
                    self.assert_gets(file, tokens[-1])
                self.assertFalse(file.parent.exists())

    def assert_gets(self, file: Path, password: str) -> None:
        eventually(lambda: conninfo_to_dict(file.read_text())["password"] == password)

    def test_a_fixed_password_is_not_written_to_a_file(self) -> None:
        for adapter in ("psycopg", "sqlalchemy", "asyncpg"):
            with variables(choose_source(adapters.create(adapter), None)) as env:
                self.assertEqual(list(env), ["DATABASE_URL"])

    def test_a_failing_function_leaves_the_last_password(self) -> None:
        def fail() -> str:
            raise ValueError("secret")

        with self.assertLogs("jetbox", "WARNING") as logs, variables(Source("password=last", fail)) as env:
            eventually(lambda: logs.output)
            self.assert_gets(Path(env["DATABASE_URL_FILE"]), "last")
        self.assertNotIn("secret", logs.output[0])

    def test_a_worker_runs_with_a_function_as_its_url(self) -> None:
        jobs: Jetbox[Any] = Jetbox(self.db, url=lambda: adapters.URL)
        job_id = jobs.job("token")(lambda job: None).enqueue(self.tx)
        self.tx.commit()
        with self.db.pool, working(jobs):
            self.assertEqual(jobs.wait_for(job_id, timeout=60).state, "done")


class FallbackTests(unittest.TestCase):
    def test_database_url_is_used_only_if_it_is_as_strict_as_the_pool(self) -> None:
        creator = SQLAlchemy(create_engine(adapters.engine_url(), creator=lambda: psycopg.connect(adapters.URL)))
        verified = asyncpg(ssl=ssl.create_default_context())
        encrypted = AsyncSQLAlchemy(
            create_async_engine("postgresql+asyncpg://", connect_args={"dsn": "postgresql://db/shop?sslmode=require"})
        )
        revoking = Psycopg(ConnectionPool(adapters.URL, kwargs={"sslcrl": "revoked.pem"}, open=False))
        cases: list[tuple[Any, str, str | None]] = [
            (creator, "postgresql://db/shop", None),
            (verified, "postgresql://db/shop?sslmode=verify-full", None),
            (verified, "host=db sslmode='verify-full'", None),
            (verified, "postgresql://db/shop?sslmode=require", "only if it has sslmode=verify-full"),
            (verified, "password='sslmode=verify-full'", "only if it has sslmode=verify-full"),
            (encrypted, "postgresql://db/shop", "sslmode=require"),
            (revoking, "postgresql://db/shop?sslmode=verify-full", "setting sslcrl"),
            (creator, "", "setting creator"),
        ]
        for db, url, refusal in cases:
            with self.subTest(url), patch.dict(os.environ, DATABASE_URL=url):
                if refusal:
                    self.assertRaisesRegex(JetboxError, refusal, choose_source, db, None)
                    continue
                with self.assertLogs("jetbox", "WARNING"):
                    self.assertEqual(choose_source(db, None).url, url)


class PoolTests(unittest.TestCase):
    def test_the_busy_sessions_of_a_child_can_be_ended_by_their_label(self) -> None:
        for adapter in ("psycopg", "sqlalchemy"):
            db = adapters.create(adapter)
            with self.subTest(adapter), getattr(db, "pool", nullcontext()), closing(asyncio.new_event_loop()) as loop:
                with db.transaction():  # the application may have connected while it was being imported
                    pass
                db._label_sessions(f"jetbox:{adapter}")
                with self.assertRaisesRegex(Exception, "terminating connection"), db.transaction() as tx:
                    db.query(tx, "SELECT 'begun'", [])
                    Monitor(db, loop).terminate_sessions(f"jetbox:{adapter}")
                    db.query(tx, "SELECT 'still running'", [])

    def test_a_pool_that_is_too_small_is_a_warning(self) -> None:
        for adapter in ("psycopg", "sqlalchemy"):
            jobs: Jetbox[Any] = Jetbox(adapters.create(adapter, size=4), concurrency=4, dashboard="invalid")
            jobs.transactional("crowded")(lambda job, tx: None)
            with self.assertLogs("jetbox", "WARNING") as logs, self.assertRaisesRegex(JetboxError, "dashboard"):
                jobs.run()
            self.assertRegex(logs.output[0], "at most 4 connections, but the worker's concurrency needs 5")

    def test_overflow_connections_count(self) -> None:
        with self.assertNoLogs("jetbox"):
            Jetbox(SQLAlchemy(create_engine(adapters.engine_url(), pool_size=5, max_overflow=10)))._check_pool(8, 8)

    @patch("jetbox._database._LONG_WAIT", 0.01)
    def test_an_enqueue_that_waits_for_a_connection_is_a_warning(self) -> None:
        _database._warn_about_wait.cache_clear()
        engine = create_engine(adapters.engine_url(), pool_size=1, max_overflow=0, pool_timeout=90)
        task = Jetbox(SQLAlchemy(engine)).job("starved")(lambda job: None)
        with Session(engine) as session, ThreadPoolExecutor() as executor:
            with engine.connect(), self.assertLogs("jetbox", "WARNING") as logs:
                enqueuing = executor.submit(task.enqueue, session)
                eventually(lambda: logs.output)
            enqueuing.result()
        self.assertRegex(logs.output[0], "pool has no free connection")

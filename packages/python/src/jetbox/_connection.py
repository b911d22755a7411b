"""Translates the application's connection settings for the daemon, which must never connect less securely."""

import os
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

from ._outcomes import JetboxError

_PASSED = (
    *("dbname", "user", "password", "passfile", "host", "port", "service", "options", "target_session_attrs"),
    *("sslmode", "sslrootcert", "sslcert", "sslkey", "sslpassword", "sslcertmode", "sslnegotiation", "sslsni"),
    *("channel_binding", "require_auth", "krbsrvname", "connect_timeout"),
)

# Security and address settings that the daemon does not support, each with its variable and its harmless values.
_UNSUPPORTED: dict[str, tuple[str, tuple[str, ...]]] = {
    "sslcrl": ("PGSSLCRL", ()),
    "sslcrldir": ("PGSSLCRLDIR", ()),
    "requirepeer": ("PGREQUIREPEER", ()),
    "requiressl": ("PGREQUIRESSL", ("0",)),
    "gssencmode": ("PGGSSENCMODE", ("disable", "prefer")),
    "ssl_min_protocol_version": ("PGSSLMINPROTOCOLVERSION", ("TLSv1", "TLSv1.1", "TLSv1.2")),
    **dict.fromkeys(("ssl", "ssl_context", "unix_sock", "dsn", "async_creator_fn"), ("", ())),
}


def cannot_pass(setting: str) -> JetboxError:
    return JetboxError(
        f"the connection setting {setting} cannot be passed on to the jetbox daemon: set the option url to the "
        "daemon's connection, such as postgresql://user@host/name?sslmode=verify-full&sslrootcert=ca.pem"
    )


def connection_string(given: Mapping[str, Any]) -> str:
    """Return libpq's parameters as a connection string. Those that only concern the Python driver are omitted."""
    params = {name: value for name, value in given.items() if value not in (None, "")}
    for name, (variable, harmless) in _UNSUPPORTED.items():
        if (value := params.get(name, os.environ.get(variable))) and str(value) not in harmless:
            raise cannot_pass(name)
    if "database" in params:
        params["dbname"] = params["database"]
    if address := params.get("hostaddr", os.environ.get("PGHOSTADDR")):
        if params.get("sslmode", os.environ.get("PGSSLMODE")) == "verify-full":  # which checks host, not hostaddr
            raise cannot_pass("hostaddr")
        params["host"] = address
    return " ".join(_pair(name, params[name]) for name in _PASSED if name in params) or "postgresql://"


def _pair(name: str, value: Any) -> str:
    if callable(value):
        raise cannot_pass(name)
    text = ",".join(map(str, value)) if isinstance(value, list | tuple) else str(value)
    return name + "='" + text.replace("\\", "\\\\").replace("'", "\\'") + "'"


def from_asyncpg(given: Mapping[str, Any]) -> dict[str, Any]:
    """Return asyncpg's arguments under libpq's names."""
    params = dict(given)
    if params.get("ssl") is True:
        params |= {"ssl": "verify-full", "sslrootcert": "system"}
    if isinstance(params.get("ssl"), str | bool):
        params["sslmode"] = (params.pop("ssl") or "disable").replace("_", "-")
    if params.get("direct_tls"):
        params["sslnegotiation"] = "direct"
    settings = (f"{name}={value}" for name, value in (params.get("server_settings") or {}).items())
    return params | {"options": " ".join("-c " + s.replace("\\", "\\\\").replace(" ", "\\ ") for s in settings)}


def with_database(url: str, name: str) -> str:
    """Return a URL or connection string that refers to the database name on the same server."""
    if not url.startswith(("postgres://", "postgresql://")):
        return f"{url} {_pair('dbname', name)}"
    address, _, query = url.partition("?")
    kept = [pair for pair in query.split("&") if pair and not pair.startswith(("dbname=", "database="))]
    return f"{address}?{'&'.join([*kept, 'dbname=' + quote(name)])}"

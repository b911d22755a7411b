"""Translates the application's connection settings for the daemon, which must never connect less securely."""

import os
import re
import ssl
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote, unquote

from ._callbacks import resolved
from ._outcomes import JetboxError

_PASSED = (
    *("dbname", "user", "password", "passfile", "host", "port", "service", "options", "target_session_attrs"),
    *("sslmode", "sslrootcert", "sslcert", "sslkey", "sslpassword", "sslcertmode", "sslnegotiation", "sslsni"),
    *("channel_binding", "require_auth", "krbsrvname", "connect_timeout"),
)

# Security settings that the daemon does not support, each with its environment variable and its harmless values.
_UNSUPPORTED: dict[str, tuple[str, tuple[str, ...]]] = {
    "sslcrl": ("PGSSLCRL", ()),
    "sslcrldir": ("PGSSLCRLDIR", ()),
    "requirepeer": ("PGREQUIREPEER", ()),
    "requiressl": ("PGREQUIRESSL", ("0",)),
    "gssencmode": ("PGGSSENCMODE", ("disable", "prefer")),
    "ssl_min_protocol_version": ("PGSSLMINPROTOCOLVERSION", ("TLSv1", "TLSv1.1", "TLSv1.2")),
}
# Settings of Python's drivers that a connection string can replace.
_PYTHON_ONLY = ("ssl", "ssl_context", "unix_sock", "dsn", "async_creator_fn")
_SCHEMES = ("postgres://", "postgresql://")

TLS_LEVELS = ("disable", "require", "verify-ca", "verify-full")


class CannotPass(JetboxError):
    """A setting cannot be passed to the daemon.

    tls is the weakest sslmode that a connection string needs to replace the settings, or None if no string can.
    """

    def __init__(self, setting: str, tls: str | None) -> None:
        super().__init__(
            f"the connection setting {setting} cannot be passed on to the jetbox daemon: set the option url to the "
            "daemon's connection, such as postgresql://user@host/name?sslmode=verify-full&sslrootcert=ca.pem"
        )
        self.setting, self.tls = setting, tls


def _unsupported(params: Mapping[str, Any]) -> str | None:
    for name, (variable, harmless) in _UNSUPPORTED.items():
        if (value := params.get(name, os.environ.get(variable))) and str(value) not in harmless:
            return name
    return None


def tls_of(params: Mapping[str, Any]) -> str | None:
    """Return the TLS level that a connection with params is sure to have, or None if the daemon cannot match it."""
    if params.get("dsn"):
        params = _parse(params["dsn"]) | {name: value for name, value in params.items() if name != "dsn"}
    if _unsupported(params):
        return None
    if isinstance(context := params.get("ssl") or params.get("ssl_context"), ssl.SSLContext):
        if context.verify_mode == ssl.CERT_NONE:
            return "require"
        return "verify-full" if context.check_hostname else "verify-ca"
    return "verify-full" if context or params.get("async_creator_fn") else _sslmode(params)


def tls_of_url(url: str) -> str:
    return _sslmode(_parse(url))


def _sslmode(params: Mapping[str, Any]) -> str:
    mode, root = (params.get(name) or os.environ.get(f"PG{name.upper()}") for name in ("sslmode", "sslrootcert"))
    if root == "system":
        return "verify-full"
    if mode == "require" and root:
        return "verify-ca"
    return mode if mode in TLS_LEVELS else "disable"  # allow and prefer guarantee nothing


def _parse(url: str) -> dict[str, str]:
    """Return the query parameters of a URL, or the pairs of a connection string."""
    if url.startswith(_SCHEMES):
        pairs = (pair.partition("=") for pair in url.partition("?")[2].split("&"))
        return {unquote(name): unquote(value) for name, _, value in pairs}
    found = re.findall(r"(\w+)\s*=\s*(?:'((?:\\.|[^'\\])*)'|((?:\\.|[^\s\\])*))", url)
    return {name: quoted or plain for name, quoted, plain in found}


def connection_string(given: Mapping[str, Any]) -> str:
    """Return libpq's parameters as a connection string. Those that only concern the Python driver are omitted."""
    params = {name: value for name, value in given.items() if value not in (None, "")}
    if setting := _unsupported(params) or next((name for name in _PYTHON_ONLY if params.get(name)), None):
        raise CannotPass(setting, tls_of(params))
    if "database" in params:
        params["dbname"] = params["database"]
    if address := params.get("hostaddr", os.environ.get("PGHOSTADDR")):
        if params.get("sslmode", os.environ.get("PGSSLMODE")) == "verify-full":  # which checks host, not hostaddr
            raise CannotPass("hostaddr", "verify-full")
        params["host"] = address
    return " ".join(_pair(name, resolved(params[name])) for name in _PASSED if name in params) or "postgresql://"


def _pair(name: str, value: Any) -> str:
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
    if not url.startswith(_SCHEMES):
        return f"{url} {_pair('dbname', name)}"
    address, _, query = url.partition("?")
    kept = [pair for pair in query.split("&") if pair and not pair.startswith(("dbname=", "database="))]
    return f"{address}?{'&'.join([*kept, 'dbname=' + quote(name)])}"

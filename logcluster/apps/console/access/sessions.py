"""Login sessions and signed values. Performs no I/O."""

from __future__ import annotations

import base64
import hashlib
import hmac
from dataclasses import dataclass
from typing import Final

SESSION_IDLE_MS: Final = 2 * 3_600_000
SESSION_AGE_MS_MAX: Final = 12 * 3_600_000
SESSIONS_PER_LOGIN_MAX: Final = 50


class Signer:
    """Signs text with a key that exists only in this process. A signature is valid for one purpose."""

    def __init__(self, key: bytes) -> None:
        self._key = key

    def sign(self, purpose: str, text: str) -> str:
        return hmac.new(self._key, f"{purpose}\0{text}".encode(errors="surrogatepass"), hashlib.sha256).hexdigest()

    def is_valid(self, purpose: str, text: str, signature: str) -> bool:
        return signature.isascii() and hmac.compare_digest(self.sign(purpose, text), signature)

    def seal(self, purpose: str, text: str) -> str:
        """The text and its signature, as a cookie value."""
        encoded = base64.urlsafe_b64encode(text.encode(errors="backslashreplace")).decode().rstrip("=")
        return f"{encoded}.{self.sign(purpose, encoded)}"

    def unseal(self, purpose: str, sealed: str) -> str:
        """The text that `seal` was given, or an empty string if the value is not authentic."""
        encoded, _, signature = sealed.partition(".")
        return base64.urlsafe_b64decode(f"{encoded}==").decode() if self.is_valid(purpose, encoded, signature) else ""


@dataclass(slots=True)
class _Session:
    login: str
    started_ms: int
    used_ms: int
    idle_ms_max: int

    def has_expired(self, now_ms: int) -> bool:
        return now_ms - self.used_ms > self.idle_ms_max or now_ms - self.started_ms > SESSION_AGE_MS_MAX


class Sessions:
    """Maps each browser's session ID to its login: the key of the credentials with which it logged in."""

    def __init__(self) -> None:
        self._sessions: dict[str, _Session] = {}

    def start(self, session_id: str, login: str, now_ms: int, idle_ms_max: int = SESSION_IDLE_MS) -> None:
        """Start a session. If the login has too many, the one that was idle the longest ends."""
        others = [one for one, session in self._sessions.items() if session.login == login]
        if len(others) >= SESSIONS_PER_LOGIN_MAX:
            self.end(min(others, key=lambda one: self._sessions[one].used_ms))
        self._sessions[session_id] = _Session(login, now_ms, now_ms, idle_ms_max)

    def use(self, session_id: str, now_ms: int) -> str | None:
        """The login of a session, or None if it has ended."""
        session = self._sessions.get(session_id)
        if session is None or session.has_expired(now_ms):
            return None
        session.used_ms = now_ms
        return session.login

    def end(self, session_id: str) -> None:
        self._sessions.pop(session_id, None)

    def end_login(self, login: str) -> None:
        """End all sessions of a login."""
        self._sessions = {one: session for one, session in self._sessions.items() if session.login != login}

    def expire(self, now_ms: int) -> set[str]:
        """Remove the expired sessions, and return the logins that still have one."""
        self._sessions = {one: session for one, session in self._sessions.items() if not session.has_expired(now_ms)}
        return {session.login for session in self._sessions.values()}

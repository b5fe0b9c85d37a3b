"""An issuer of tokens on this machine, with keys of its own."""

from __future__ import annotations

import json
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from jwt.algorithms import ECAlgorithm, RSAAlgorithm

AUDIENCE = "logcluster"


class Issuer:
    """Serves its discovery document and keys; `with` starts and stops it."""

    def __init__(self) -> None:
        self.keys: dict[str, Any] = {}
        self.asked: list[str] = []
        self.body: bytes | None = None
        """What is answered in place of the keys."""
        self.moved_to = ""
        self.is_over = threading.Event()
        issuer = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                issuer.asked.append(self.path)
                if self.path in ("/silent", "/endless"):
                    self.never_end()
                    return
                if self.path == "/moved":
                    self.send_response(302)
                    self.send_header("Location", issuer.moved_to)
                    self.end_headers()
                    return
                body = issuer.answer(self.path)
                self.send_response(404 if body is None else 200)
                self.send_header("Content-Length", str(len(body or b"")))
                self.end_headers()
                self.wfile.write(body or b"")

            def never_end(self) -> None:
                if self.path == "/endless":
                    self.send_response(200)
                    self.end_headers()
                try:
                    while not issuer.is_over.wait(0.05):
                        if self.path == "/endless":
                            self.wfile.write(b" ")
                except OSError:
                    pass  # the client has left

            def log_message(self, *_args: Any) -> None:
                """Nothing on the screen."""

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self._server.server_port}"
        self.jwks = f"{self.url}/keys"
        self.add_key("first")

    def answer(self, path: str) -> bytes | None:
        if path == "/.well-known/openid-configuration":
            return json.dumps({"issuer": self.url, "jwks_uri": self.jwks}).encode()
        if path != "/keys":
            return None
        return self.key_set() if self.body is None else self.body

    def key_set(self) -> bytes:
        return json.dumps({"keys": [public(key) | {"kid": name} for name, key in self.keys.items()]}).encode()

    def add_key(self, name: str, *, kind: str = "EC") -> None:
        is_rsa = kind == "RSA"
        self.keys[name] = rsa.generate_private_key(65537, 2048) if is_rsa else ec.generate_private_key(ec.SECP256R1())

    def token(self, key: str = "first", algorithm: str = "ES256", now_s: float | None = None, **claims: Any) -> str:
        """A token that is good for an hour; claims that are None are left out."""
        now_s = time.time() if now_s is None else now_s
        said = {"iss": self.url, "aud": AUDIENCE, "sub": "alice", "exp": int(now_s) + 3600} | claims
        said = {name: value for name, value in said.items() if value is not None}
        return jwt.encode(said, jwt.Key.load(self.keys[key], algorithm), algorithm=algorithm, headers={"kid": key})

    def __enter__(self) -> Issuer:
        self._thread = threading.Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.02})
        self._thread.start()
        return self

    def __exit__(self, *_details: object) -> None:
        self.is_over.set()
        self._server.shutdown()
        self._thread.join()
        self._server.server_close()


def public(key: Any) -> dict[str, Any]:
    algorithm = RSAAlgorithm if isinstance(key, rsa.RSAPrivateKey) else ECAlgorithm
    return dict(algorithm.to_jwk(key.public_key(), as_dict=True))

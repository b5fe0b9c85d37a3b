"""Access to the bucket of a cloud service through obstore, shared by tiered storage and backups.

The text of obstore's errors is never shown: it contains the response, in which a service may repeat the signed request
with its session token, and the URL, which may contain a signature.
"""

from __future__ import annotations

import atexit
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from logcluster.model.errors import InvalidConfig, LogClusterError
from logcluster.model.tiering.location import BucketLocation, is_valid_endpoint
from logcluster.objects.credentials import find_credentials
from logcluster.runtime.exits import wait_for_native_callbacks

atexit.register(wait_for_native_callbacks)


class _Provider(NamedTuple):
    name: str
    service: str
    store_class: str
    variable_prefix: str
    endpoint_variables: tuple[str, ...]
    endpoint_keys: tuple[str, ...]


_PROVIDERS: Final = {
    "s3": _Provider(
        "S3",
        "Amazon S3",
        "S3Store",
        "AWS",
        ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"),
        ("endpoint", "aws_endpoint_url_s3"),
    ),
    "gs": _Provider("GCS", "Google Cloud Storage", "GCSStore", "GOOGLE", ("GOOGLE_BASE_URL",), ("base_url",)),
    "az": _Provider("Azure", "Azure Blob Storage", "AzureStore", "AZURE", ("AZURE_STORAGE_ENDPOINT",), ("endpoint",)),
}
_NO_BUCKET_CODES: Final = ("NoSuchBucket", "ContainerNotFound")
_DENIAL_CODES: Final = frozenset(
    {"AccessDenied", "AccessDeniedException", "AllAccessDisabled", "InvalidAccessKeyId", "SignatureDoesNotMatch"}
    | {"InvalidToken", "InvalidIdentityToken", "InvalidSecurity", "AuthorizationPermissionMismatch"}
)
"""S3 also sends these with status 400, or with 200 for one key of a deletion."""
_EXPIRY_CODES: Final = frozenset({"ExpiredToken", "ExpiredTokenException", "TokenRefreshRequired"})
_CODE: Final = re.compile(r"(?:<Code>|\(code: |\bcode: \")([A-Za-z][\w.]{0,59})[<)\"]")
UNLIMITED: Final = "24h"
"""For obstore's `timeout`, which covers the whole request, and would end one that is slow but makes progress."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Purpose:
    """How the errors of a bucket are reported to the user of one feature.

    Attributes:
        error: raised when a request fails.
        endpoint_option: the option or setting that gives the endpoint.
        instance_hint: how to use the credentials of the machine.
        no_bucket_hint: what to do if the bucket does not exist.
        without_obstore, install_hint: the error if obstore is not installed.
    """

    error: type[LogClusterError]
    endpoint_option: str
    instance_hint: str
    no_bucket_hint: str
    without_obstore: str
    install_hint: str


class Bucket:
    """Creates obstore clients for a location, and translates their errors. The constructor sends no request.

    Raises:
        InvalidConfig: the endpoint is invalid, there are no credentials, or obstore is not installed.
    """

    def __init__(
        self,
        location: BucketLocation,
        purpose: Purpose,
        *,
        endpoint: str | None,
        environment: Mapping[str, str],
        instance_credentials: bool = False,
    ) -> None:
        self._location, self._purpose = location, purpose
        self._provider = provider = _PROVIDERS[location.scheme]
        self._endpoint = _endpoint(provider, endpoint, environment)
        self._config = find_credentials(
            location.scheme, environment, instance_credentials=instance_credentials, instance_hint=purpose.instance_hint
        )
        if self._endpoint:
            self._config |= dict.fromkeys(provider.endpoint_keys, self._endpoint)
        try:
            from obstore import exceptions, store
        except ImportError:
            raise InvalidConfig(purpose.without_obstore, hint=purpose.install_hint) from None
        self._errors = (exceptions.BaseError, OSError, ValueError)
        self._client_class = getattr(store, provider.store_class)

    def connect(self, retries: Mapping[str, object], **timeouts: str) -> Any:
        """Return a client with obstore's `retry_config`, and time limits from its `client_options`."""
        options = {"allow_http": self._endpoint.startswith("http://"), "connect_timeout": "3s", **timeouts}
        try:
            return self._client_class(
                self._location.bucket,
                prefix=self._location.prefix or None,
                config=self._config,
                client_options=options,
                retry_config=retries,
            )
        except self._errors:
            variables = f"{self._provider.variable_prefix}_*"
            raise InvalidConfig(
                f"cannot open {self._location}: one of the {variables} variables is invalid",
                hint="check their values, and that the files which they name can be read",
            ) from None

    @contextmanager
    def translating(self, action: str, name: str) -> Iterator[None]:
        """Replace an error of obstore with that of the purpose."""
        try:
            yield
        except self._errors as error:
            raise self.error(action, name, *self._diagnose(str(error))) from None

    def error(self, action: str, name: str, problem: str, hint: str) -> LogClusterError:
        return self._purpose.error(f"cannot {action} {self._location}/{name}: {problem}", hint=hint)

    def _diagnose(self, text: str) -> tuple[str, str]:
        provider, bucket = self._provider, self._location.bucket
        service, variables = self._endpoint or provider.service, f"{provider.variable_prefix}_*"
        code = found[1] if (found := _CODE.search(text)) else ""
        status = found[1] if (found := re.search(r"status(?: code)?: (\d{3})", text)) else ""
        answer = " ".join(part for part in (status, code) if part)
        if code in _NO_BUCKET_CODES or (status == "404" and code != "NoSuchUpload"):
            return f"bucket {bucket!r} does not exist at {service} ({answer})", self._purpose.no_bucket_hint
        if code in _EXPIRY_CODES:
            return f"the credentials have expired ({answer})", f"renew the {variables} credentials, and restart"
        if code == "RequestTimeTooSkewed":
            return f"{service} rejected the time of the request ({answer})", "correct the clock of this machine"
        if status in {"401", "403"} or code in _DENIAL_CODES:
            return (
                f"{service} denied access ({answer})",
                f"check the {variables} credentials, and that they may list the bucket and get, put and delete its "
                "objects; new credentials take effect after a restart",
            )
        if self._location.scheme == "s3" and ("redirect" in text.lower() or code == "AuthorizationHeaderMalformed"):
            problem = f"bucket {bucket!r} is in another region ({answer or 'a redirect'})"
            return problem, "set AWS_REGION to the region of the bucket"
        if status.startswith("4") and status not in {"408", "429"} and code not in {"RequestTimeout", "NoSuchUpload"}:
            return f"{service} responded with {answer}", "look up this code, and check the settings of the bucket"
        if answer:
            return f"{service} responded with {answer}", "check the status of the service, and try again"
        if "certificate" in text.lower():
            return f"the TLS certificate of {service} is not trusted", "set SSL_CERT_FILE to the file of its CA"
        return (
            f"no valid response from {service}, or from the service that issues its credentials",
            f"check the endpoint ({self._purpose.endpoint_option}), the other {variables} variables and the network",
        )


def is_timeout(error: Exception) -> bool:
    """Whether a request has exceeded a time limit of obstore or asyncio, or the service has given up on it."""
    return isinstance(error, TimeoutError) or any(word in str(error) for word in ("kind: Timeout", ">RequestTimeout<"))


def is_object_missing(error: FileNotFoundError) -> bool:
    """Whether the service says that the object does not exist, as opposed to its bucket."""
    return not any(f"<Code>{code}</Code>" in str(error) for code in _NO_BUCKET_CODES)


def is_beyond_end(error: Exception) -> bool:
    """Whether the object ends before the start of the requested range."""
    return "416 Range Not Satisfiable" in str(error)


def _endpoint(provider: _Provider, given: str | None, environment: Mapping[str, str]) -> str:
    """The URL of the service; empty for the provider's own."""
    endpoint = given or next((environment[name] for name in provider.endpoint_variables if environment.get(name)), "")
    if endpoint and not is_valid_endpoint(endpoint):
        raise InvalidConfig(
            f"the {provider.name} endpoint must be an http:// or https:// URL without credentials",
            hint="for example, https://s3.example.com:9000",
        )
    return endpoint.rstrip("/")

"""Finds the credentials of a cloud service in the environment.

Without any, obstore asks the machine's metadata service, which takes long to fail outside of a cloud and may grant
more than was intended. So a store without credentials is refused, unless the user asks for that service.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from logcluster.model.errors import InvalidConfig

_AWS_KEYS: Final = {"access_key_id": "AWS_ACCESS_KEY_ID", "secret_access_key": "AWS_SECRET_ACCESS_KEY"}
_AZURE_APPLICATION: Final = {"client_id": "AZURE_CLIENT_ID", "tenant_id": "AZURE_TENANT_ID"}
_METHODS: Final[Mapping[str, tuple[Mapping[str, str], ...]]] = {
    "s3": (
        _AWS_KEYS,
        {"web_identity_token_file": "AWS_WEB_IDENTITY_TOKEN_FILE", "role_arn": "AWS_ROLE_ARN"},
        {"container_credentials_relative_uri": "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"},
        {
            "container_credentials_full_uri": "AWS_CONTAINER_CREDENTIALS_FULL_URI",
            "container_authorization_token_file": "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
        },
    ),
    "gs": (
        {"service_account_key": "GOOGLE_SERVICE_ACCOUNT_KEY"},
        {"service_account": "GOOGLE_SERVICE_ACCOUNT"},
        {"application_credentials": "GOOGLE_APPLICATION_CREDENTIALS"},
    ),
    "az": (
        {"account_key": "AZURE_STORAGE_ACCOUNT_KEY"},
        {"sas_key": "AZURE_STORAGE_SAS_TOKEN"},
        {**_AZURE_APPLICATION, "federated_token_file": "AZURE_FEDERATED_TOKEN_FILE"},
        {**_AZURE_APPLICATION, "client_secret": "AZURE_CLIENT_SECRET"},
    ),
}
"""The ways to authenticate, by URL scheme. Each maps obstore's keys to the variables that must all be set."""


def find_credentials(
    scheme: str, environment: Mapping[str, str], *, instance_credentials: bool, instance_hint: str
) -> dict[str, str]:
    """Return the credentials as obstore's configuration.

    Args:
        instance_credentials: whether the metadata service may be asked if the environment has no credentials.
        instance_hint: tells the user how to allow that.

    Raises:
        InvalidConfig: there are none.
    """
    account = _azure_account(environment) if scheme == "az" else {}
    unset = [name for name in _AWS_KEYS.values() if not environment.get(name)]
    if scheme != "s3" or len(unset) != 1:  # half a key pair is a mistake, not a request for a role
        for method in _METHODS[scheme]:
            if all(environment.get(name) for name in method.values()):
                return account | {key: environment[name] for key, name in method.items()}
        is_ec2_allowed = scheme == "s3" and environment.get("AWS_EC2_METADATA_DISABLED", "").lower() == "false"
        if instance_credentials or is_ec2_allowed:
            return account
    messages = {
        "s3": f"no S3 credentials: {' and '.join(unset)} must be set",
        "gs": "no Google Cloud credentials: GOOGLE_SERVICE_ACCOUNT_KEY or GOOGLE_APPLICATION_CREDENTIALS must be set",
        "az": "no Azure credentials: AZURE_STORAGE_ACCOUNT_KEY or AZURE_STORAGE_SAS_TOKEN must be set",
    }
    raise InvalidConfig(messages[scheme], hint=instance_hint)


def _azure_account(environment: Mapping[str, str]) -> dict[str, str]:
    if not environment.get("AZURE_STORAGE_ACCOUNT_NAME"):
        raise InvalidConfig(
            "an az:// URL requires AZURE_STORAGE_ACCOUNT_NAME", hint="set it to the storage account of the container"
        )
    return {"account_name": environment["AZURE_STORAGE_ACCOUNT_NAME"]}

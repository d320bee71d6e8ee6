"""Checks the environment variables of an object store, and derives the options that obstore does not read itself."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from vaultdb.errors import ConfigInvalid

_ENDPOINT = re.compile(r"https?://([A-Za-z0-9._-]+|\[[0-9A-Fa-f:.]+\])(:\d{1,5})?(/[!-~]*)?")


class _Provider(NamedTuple):
    """The names of a provider's environment variables."""

    prefix: str
    endpoints: tuple[str, ...]
    credentials: tuple[str, ...]
    """Each of these selects credentials that obstore supports."""
    other_credentials: tuple[str, ...]
    """The provider's own tools take credentials from these, but obstore does not."""
    unsupported: tuple[str, ...]
    advice: str


_PROVIDERS = {
    "s3": _Provider(
        "AWS",
        ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"),
        ("AWS_ACCESS_KEY_ID", "AWS_WEB_IDENTITY_TOKEN_FILE"),
        ("AWS_PROFILE", "AWS_DEFAULT_PROFILE", "AWS_SHARED_CREDENTIALS_FILE"),
        ("AWS_CONFIG_FILE", "AWS_USE_FIPS_ENDPOINT", "AWS_USE_DUALSTACK_ENDPOINT", "AWS_EC2_METADATA_DISABLED",
         "AWS_MAX_ATTEMPTS", "AWS_RETRY_MODE", "AWS_REQUEST_CHECKSUM_CALCULATION"),
        "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY (see `aws configure export-credentials --format env`)",
    ),
    "gs": _Provider(
        "GOOGLE",
        ("GOOGLE_BASE_URL",),
        ("GOOGLE_APPLICATION_CREDENTIALS", "GOOGLE_SERVICE_ACCOUNT", "GOOGLE_SERVICE_ACCOUNT_KEY"),
        ("CLOUDSDK_AUTH_CREDENTIAL_FILE_OVERRIDE", "CLOUDSDK_AUTH_IMPERSONATE_SERVICE_ACCOUNT"),
        ("CLOUDSDK_CONFIG", "STORAGE_EMULATOR_HOST"),
        "set GOOGLE_APPLICATION_CREDENTIALS",
    ),
    "az": _Provider(
        "AZURE",
        ("AZURE_STORAGE_ENDPOINT", "AZURE_ENDPOINT"),
        ("AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_ACCESS_KEY", "AZURE_STORAGE_SAS_TOKEN", "AZURE_CLIENT_ID"),
        ("AZURE_STORAGE_CONNECTION_STRING", "AZURE_STORAGE_KEY"),
        ("AZURE_STORAGE_ACCOUNT",),
        "set AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY",
    ),
}  # fmt: skip


class StoreSettings(NamedTuple):
    config: dict[str, Any]
    client_options: dict[str, Any]
    ignored: list[str]
    """The variables that are set but have no effect. The user must be warned about them."""


def from_environment(url: str, environment: Mapping[str, str]) -> StoreSettings:
    """Return the settings for the store at `url`. Raises ConfigInvalid, without any value that may be secret."""
    scheme = url.partition(":")[0]
    provider = _PROVIDERS[scheme]
    if faults := _faults(provider, environment):
        raise ConfigInvalid(url, faults)
    config: dict[str, Any] = {}
    options: dict[str, Any] = {"timeout": environment.get(f"{provider.prefix}_TIMEOUT", "60s")}
    is_plain = any(environment.get(name, "").startswith("http://") for name in provider.endpoints)
    options["allow_http"] = environment.get(f"{provider.prefix}_ALLOW_HTTP", is_plain)
    if scheme == "s3" and "AWS_CHECKSUM_ALGORITHM" not in environment:
        config["checksum_algorithm"] = "SHA256"  # Object Lock requires a checksum.
    if scheme == "s3" and (bundle := environment.get("AWS_CA_BUNDLE")):
        try:
            options["root_certificate"] = Path(bundle).read_bytes()
        except OSError as error:
            raise ConfigInvalid(url, [f"cannot read the AWS_CA_BUNDLE file {bundle} ({error.strerror})"]) from error
    ignored = [name for name in (*provider.other_credentials, *provider.unsupported) if environment.get(name)]
    return StoreSettings(config, options, ignored)


def _faults(provider: _Provider, environment: Mapping[str, str]) -> list[str]:
    """Return a message for each variable with which obstore would panic, or use other credentials than intended."""
    faults = [
        f"{name} must be a URL such as https://host:9000"
        for name in provider.endpoints
        if name in environment and not _is_endpoint(environment[name])
    ]
    faults += [
        f"{name} contains a space, a line break or another invalid character"
        for name in ("AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION",
                     "AZURE_STORAGE_ACCOUNT_NAME")
        if name.startswith(provider.prefix) and re.search(r'[^!-~]|["<>]', environment.get(name, ""))
    ]  # fmt: skip
    if not any(map(environment.get, provider.credentials)):
        faults += [
            f"{name} is not supported; {provider.advice}, or unset it to use the instance role"
            for name in provider.other_credentials
            if environment.get(name)
        ]
    return faults


def _is_endpoint(text: str) -> bool:
    found = _ENDPOINT.fullmatch(text)
    return found is not None and int((found[2] or ":0")[1:]) <= 65_535

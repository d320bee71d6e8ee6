"""Provides the token with which the monitor polls the nodes. A changed token file takes effect without a restart."""

from __future__ import annotations

from vaultdb.errors import ConfigInvalid
from vaultdb.net import tokens
from vaultdb.runtime.logs import logger


class MonitorTokenSource:
    """Holds the token with which the monitor polls the nodes, and reloads it on each use."""

    def __init__(self, configured_file: str) -> None:
        """Read the token for the first time. Raises ConfigInvalid."""
        self._configured_file = configured_file
        self._token = tokens.find(configured_file)
        self._fault = ""

    def current(self) -> str:
        """Reload and return the token, or "" if there is none. If the file is missing or invalid, the previous token is
        kept.
        """
        try:
            found = tokens.find(self._configured_file)
        except ConfigInvalid as error:  # perhaps it is still being written
            if self._fault != str(error):
                self._fault = str(error)
                logger("monitor").warning("the new token cannot be used; keeping the old one", why=self._fault)
            return self._token
        self._fault = ""
        if found and found != self._token:
            self._token = found
            logger("monitor").info("token reloaded")
        return self._token

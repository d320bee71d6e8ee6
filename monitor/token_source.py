"""The token with which the monitor asks the nodes. A file with another one is taken without a restart."""

from __future__ import annotations

from vaultdb.errors import ConfigInvalid
from vaultdb.net import tokens
from vaultdb.runtime.logs import logger


class TokenSource:
    """Holds the token that `tokens.find` finds, and takes a newer one."""

    def __init__(self, configured_file: str) -> None:
        """Raises ConfigInvalid."""
        self._configured_file = configured_file
        self._token = tokens.find(configured_file)
        self._fault = ""

    def current(self) -> str:
        """Empty: there is none. The last one stays while its file is not there or cannot be used."""
        try:
            found = tokens.find(self._configured_file)
        except ConfigInvalid as error:  # perhaps it is still being written
            if self._fault != str(error):
                self._fault = str(error)
                logger("monitor").warning("the new token cannot be used; the old one stays", why=self._fault)
            return self._token
        self._fault = ""
        if found and found != self._token:
            self._token = found
            logger("monitor").info("another token is used from now on")
        return self._token

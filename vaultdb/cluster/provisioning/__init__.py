"""Creates the files that a new cluster needs, for `vaultdb config init` and `vaultdb config keys`.

template      configuration files
credentials   the certificates and peer keys that a configuration names
authority     the certificate authority that signs those certificates
"""

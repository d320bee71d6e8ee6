"""Loads the configuration from TOML, the environment and flags into one tree of frozen dataclasses.

    sections.py        the sections, with their defaults and the rules between their fields
    alerts.py          the settings for the receivers of alerts
    fields.py          the types of the fields, with their validators and error messages
    configuration.py   the configuration of a whole cluster, and the view of it that one node has
    loading.py         reads the sources, and reports all errors

Later sources override earlier ones: defaults, the file, `VAULTDB_SECTION__FIELD` variables, `section.field=value`
flags. All errors are reported together in one `ConfigInvalid`, each with its field and value. Types are strict: neither
"20" nor true is a number. A relative `…_dir` or `…_file` is resolved against the file's directory if it is set in the
file, and otherwise against the working directory.

Other modules do not read settings from files or the environment. The exceptions are cluster/defaults.py and
cluster/discovery.py, which locate a user's data and cache directories, and client/environment.py, which finds the
nodes.
"""

from vaultdb.config.alerts import PAGERDUTY_URL, HeartbeatSettings, MailSettings, WebhookSettings
from vaultdb.config.configuration import Config, NodeConfig, runtime_root
from vaultdb.config.fields import NAME_PATTERN, STRICT, Host, LogLevel, MemberId, Name, Port
from vaultdb.config.loading import ENVIRONMENT_PREFIX, load, node_address, with_nodes
from vaultdb.config.sections import (
    ApiSettings,
    BackupSettings,
    ClusterSettings,
    DiskSettings,
    LoggingSettings,
    LogSettings,
    MonitorSettings,
    NodeAddress,
    NodePlacement,
    RaftSettings,
    SecuritySettings,
    SnapshotSettings,
    StorageSettings,
    SupervisorSettings,
)

__all__ = [
    "ENVIRONMENT_PREFIX",
    "NAME_PATTERN",
    "PAGERDUTY_URL",
    "STRICT",
    "ApiSettings",
    "BackupSettings",
    "ClusterSettings",
    "Config",
    "DiskSettings",
    "HeartbeatSettings",
    "Host",
    "LogLevel",
    "LogSettings",
    "LoggingSettings",
    "MailSettings",
    "MemberId",
    "MonitorSettings",
    "Name",
    "NodeAddress",
    "NodeConfig",
    "NodePlacement",
    "Port",
    "RaftSettings",
    "SecuritySettings",
    "SnapshotSettings",
    "StorageSettings",
    "SupervisorSettings",
    "WebhookSettings",
    "load",
    "node_address",
    "runtime_root",
    "with_nodes",
]

# Alerts for VaultDB: docs/operating/metrics.md explains how to use them. `code` is that of the finding in docs/operating/health.md, and
# `vaultdb status` shows its details, with the command to type. Each cluster is a job whose name begins with "vaultdb".
groups:
  - name: vaultdb-cluster
    rules:
      - alert: VaultDBNoAnswer
        expr: max by (job) (up{job=~"vaultdb.*"}) == 0
        for: 30s
        labels: {severity: critical, code: no_quorum}
        annotations:
          summary: "No node of {{ $labels.job }} responds; the cluster is down, or Prometheus cannot reach it"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/health.md#findings

      - alert: VaultDBNoLeader
        expr: max by (job) (vaultdb_has_leader) == 0
        for: 15s
        labels: {severity: critical, code: no_leader}
        annotations:
          summary: "{{ $labels.job }} has no leader; writes and linearizable reads are refused"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/health.md#findings

      # Only the leader knows: a follower may have lost its own connections to the others.
      - alert: VaultDBQuorumAtRisk
        expr: vaultdb_finding{code="quorum_at_risk"} and on (job, instance) vaultdb_role{role="leader"} == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Just enough voters of {{ $labels.job }} are up; if one more is lost, writes are refused"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/failures.md#processes

      - alert: VaultDBNeverJoined
        expr: vaultdb_finding{code="never_joined"}
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The voter {{ $labels.member }} has never joined the cluster; start it"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/members.md#who-founds-a-cluster

      - alert: VaultDBNoSpare
        expr: vaultdb_finding{code="no_spare"}
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The voter {{ $labels.member }} is unreachable; a learner can replace it if you promote it"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/members.md#spares

      - alert: VaultDBSpareDown
        expr: vaultdb_finding{code="spare_down"}
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The spare {{ $labels.member }} is unreachable, so it cannot replace a voter"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/members.md#spares

      - alert: VaultDBWeakVoters
        expr: vaultdb_finding{code="weak_voters"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} would tolerate one more failure if you promoted a learner or spare"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/members.md#spares

      - alert: VaultDBBrokenLink
        expr: vaultdb_finding{code="broken_link"}
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} has no working link to another running member; `vaultdb status` shows the cause"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/members.md#broken-links

      - alert: VaultDBLinksAtRisk
        expr: vaultdb_finding{code="links_at_risk"}
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Too few voters of {{ $labels.job }} can reach each other; writes may be refused if one is lost"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/members.md#broken-links

      - alert: VaultDBLeaderChanges
        expr: max by (job) (increase(vaultdb_leader_changes_total[10m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} keeps changing its leader; writes wait each time. A node is overloaded, or the network loses packets"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/failures.md#logs

      - alert: VaultDBTokenEnds
        expr: max by (job, part) (vaultdb_finding{code="token_ends"})
        for: 1m
        labels: {severity: warning, code: token_ends}
        annotations:
          summary: "The token {{ $labels.part }} expires within 30 days; replace it in the programs that use it"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/security.md#replacing-and-revoking-tokens

      - alert: VaultDBTableFills
        expr: max by (job, part) (vaultdb_finding{code="table_fills", severity="warning"})
        for: 1m
        labels: {severity: warning, code: table_fills}
        annotations:
          summary: "The cluster's table of {{ $labels.part }} is filling up; `vaultdb status` describes the effect"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/health.md#findings

      - alert: VaultDBTableFull
        expr: max by (job, part) (vaultdb_finding{code="table_fills", severity="critical"})
        for: 1m
        labels: {severity: critical, code: table_fills}
        annotations:
          summary: "The cluster's table of {{ $labels.part }} is nearly full; `vaultdb status` describes the effect"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/health.md#findings

      - alert: VaultDBNoBackup
        expr: max by (job) (vaultdb_finding{code="no_backup"})
        for: 5m
        labels: {severity: warning, code: no_backup}
        annotations:
          summary: "{{ $labels.job }} has no recent verified backup; if a majority of the disks fails, all writes since the last backup are lost"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/backup.md#reporting-old-backups

      - alert: VaultDBArchiveLag
        expr: max by (job) (vaultdb_finding{code="archive_lag"})
        for: 1m
        labels: {severity: warning, code: archive_lag}
        annotations:
          summary: "The archive of {{ $labels.job }} is behind; if the cluster is lost, so are the newest writes"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/archive.md#monitoring

      - alert: VaultDBArchiveBase
        expr: max by (job) (vaultdb_finding{code="archive_base"})
        for: 5m
        labels: {severity: warning, code: archive_base}
        annotations:
          summary: "The archive of {{ $labels.job }} has no recent base backup, so a restore will take longer"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/archive.md#monitoring

      - alert: VaultDBArchiveCheck
        expr: max by (job) (vaultdb_finding{code="archive_check"})
        for: 5m
        labels: {severity: warning, code: archive_check}
        annotations:
          summary: "The archive of {{ $labels.job }} has not passed its restore check; it may be impossible to restore"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/archive.md#monitoring

      - alert: VaultDBArchiveGap
        expr: max by (job) (vaultdb_finding{code="archive_gap"})
        for: 1m
        labels: {severity: warning, code: archive_gap}
        annotations:
          summary: "The archive of {{ $labels.job }} has a gap; you cannot restore to a time within the gap"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/archive.md#monitoring

      - alert: VaultDBReleasesDiffer
        expr: count by (job) (count by (job, version) (vaultdb_node_info)) > 1
        for: 1d
        labels: {severity: warning, code: releases_differ}
        annotations:
          summary: "The nodes of {{ $labels.job }} run different releases; new features are unavailable until the upgrade is complete"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/upgrading.md

  - name: vaultdb-nodes
    rules:
      - alert: VaultDBNodeDown
        expr: up{job=~"vaultdb.*"} == 0
        for: 1m
        labels: {severity: warning, code: node_down}
        annotations:
          summary: "{{ $labels.instance }} is not responding; its clients have to use another node"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/failures.md#processes

      # Without a leader, no node serves, and a node without data waits for its turn.
      - alert: VaultDBNotServing
        expr: |
          vaultdb_ready == 0
            and on (job) max by (job) (vaultdb_has_leader) == 1
            unless on (job, instance) vaultdb_finding{code=~"not_a_member|not_admitted|receiving_snapshot"}
        for: 1m
        labels: {severity: warning, code: not_serving}
        annotations:
          summary: "{{ $labels.instance }} is not serving requests; its clients have to use another node"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/health.md#when-a-member-is-healthy

      - alert: VaultDBNotAdmitted
        expr: vaultdb_finding{code="not_admitted"}
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} is not admitted: the other nodes ignore it; its clients have to use another node"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/health.md#findings

      - alert: VaultDBBehind
        expr: vaultdb_member_lag_entries >= 5000 and vaultdb_member_connected == 1
        for: 5m
        labels: {severity: warning, code: behind}
        annotations:
          summary: "{{ $labels.member }} is {{ $value }} entries behind; its reads wait until it has caught up"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/health.md#findings

      - alert: VaultDBFlapping
        expr: vaultdb_finding{code="flapping"}
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} was started more than twice in the last hour; each time, its clients lose their connections"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/failures.md#exit-codes

      - alert: VaultDBRebuild
        expr: vaultdb_finding{code="rebuild"}
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} has lost data, and is being rebuilt or needs `vaultdb rebuild`"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/failures.md#rebuilding-without-an-operator

      - alert: VaultDBProcess
        expr: vaultdb_finding{code="process", severity="warning"}
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.part }} process of {{ $labels.member }} is unresponsive or has exited"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/failures.md#exit-codes

      - alert: VaultDBProcessRestarted
        expr: increase(vaultdb_process_restarts_total[10m]) > 0
        labels: {severity: info, code: process}
        annotations:
          summary: "The {{ $labels.process }} process of {{ $labels.instance }} was restarted; see the node's log for the reason"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/failures.md#exit-codes

      - alert: VaultDBInternalError
        expr: increase(vaultdb_requests_total{outcome="failed"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Requests to {{ $labels.instance }} failed with an internal error; its log has the traceback"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/failures.md#logs

      - alert: VaultDBWrongAddress
        expr: vaultdb_finding{code="wrong_address"}
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} has detected incorrect member addresses; nodes that start with them may not find the others"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/operations.md#addresses

  - name: vaultdb-machines
    rules:
      - alert: VaultDBDiskFull
        expr: vaultdb_finding{code="disk_full"}
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.member }} is full; it refuses writes until there is room"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/disks.md#a-full-disk

      - alert: VaultDBDiskFills
        expr: vaultdb_finding{code="disk_fills"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.member }} will be full soon; it will refuse writes then"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/disks.md#a-full-disk

      - alert: VaultDBSlowDisk
        expr: vaultdb_finding{code="slow_disk"}
        for: 10s
        labels: {severity: warning}
        annotations:
          summary: "Disk syncs on {{ $labels.member }} are slow; this delays every write while it is the leader"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/health.md#findings

      - alert: VaultDBUnsupportedCommands
        expr: increase(vaultdb_redis_unsupported_total[10m]) > 0
        labels: {severity: warning, code: unsupported_commands}
        annotations:
          summary: "Clients of {{ $labels.instance }} send unsupported Redis commands; `vaultdb status` names them"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/health.md#findings

      - alert: VaultDBLargeHash
        expr: vaultdb_finding{code="large_hash"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} often rewrites a large JSON hash; `vaultdb status` gives the remedy"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/health.md#findings

      - alert: VaultDBSlowWrites
        expr: vaultdb_finding{code="slow_writes"}
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The p99 write latency on {{ $labels.member }} is one second or more"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/metrics.md#where-a-write-spends-its-time

      - alert: VaultDBBadLink
        expr: vaultdb_finding{code="bad_link"}
        for: 10s
        labels: {severity: warning}
        annotations:
          summary: "The link from {{ $labels.member }} to {{ $labels.part }} is slow or loses packets; this can delay writes if either node is the leader"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/health.md#findings

      # A node reads its clock at some point during the scrape, so allow for the scrape's duration.
      - alert: VaultDBClockOff
        expr: |
          vaultdb_time_seconds - timestamp(vaultdb_time_seconds) - scrape_duration_seconds > 5
            or timestamp(vaultdb_time_seconds) - vaultdb_time_seconds > 5
        for: 1m
        labels: {severity: warning, code: clock_off}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs by {{ $value | humanizeDuration }} from that of Prometheus; the times in its log are wrong, and it may refuse valid certificates"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/health.md#findings

      - alert: VaultDBCertificateEnds
        expr: vaultdb_finding{code="certificate", severity="warning"}
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.member }} expires within 30 days; renew it, or clients will refuse to connect"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/security.md#replacing-certificates-and-keys

      - alert: VaultDBCertificateRefused
        expr: vaultdb_finding{code="certificate", severity="critical"}
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The certificate of {{ $labels.member }} is not accepted; clients and browsers refuse to connect to it"
          runbook_url: file:///usr/share/doc/vaultdb/docs/operating/security.md#replacing-certificates-and-keys

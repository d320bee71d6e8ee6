# Run with: promtool test rules FILE
rule_files: [../../../packaging/monitoring/alerts.yml]
evaluation_interval: 5s

tests:
  - name: An election and a restart of each node, one after the other, alert nobody
    interval: 5s
    input_series:
      - {series: 'up{job="vaultdb", instance="a"}', values: "1x20 0x8 1x100"}
      - {series: 'up{job="vaultdb", instance="b"}', values: "1x40 0x8 1x80"}
      - {series: 'vaultdb_ready{job="vaultdb", instance="a"}', values: "1x20 _x8 0x5 1x95"}
      - {series: 'vaultdb_ready{job="vaultdb", instance="b"}', values: "1x40 _x8 0x5 1x75"}
      - {series: 'vaultdb_has_leader{job="vaultdb", instance="a"}', values: "1x20 _x8 1x20 0x1 1x78"}
      - {series: 'vaultdb_has_leader{job="vaultdb", instance="b"}', values: "1x40 _x8 0x1 1x78"}
      - {series: 'vaultdb_time_seconds{job="vaultdb", instance="a"}', values: "0+5x128"}
      - {series: 'vaultdb_node_info{job="vaultdb", instance="a", version="1"}', values: "1x128"}
      - {series: 'vaultdb_node_info{job="vaultdb", instance="b", version="2"}', values: "1x128"}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[10m])', eval_time: 10m}

  - name: Each finding has its alert
    interval: 5s
    input_series:
      - {series: 'vaultdb_finding{job="vaultdb", instance="a", code="quorum_at_risk", severity="warning"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="b", code="quorum_at_risk", severity="warning"}', values: "1x120"}
      - {series: 'vaultdb_role{job="vaultdb", instance="a", role="leader"}', values: "1x120"}
      - {series: 'vaultdb_role{job="vaultdb", instance="b", role="leader"}', values: "0x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="a", code="token_ends", severity="warning", part="desk7"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="b", code="token_ends", severity="warning", part="desk7"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="b", code="no_backup", severity="warning"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="b", code="archive_lag", severity="warning"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="b", code="archive_base", severity="warning"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="b", code="archive_check", severity="warning"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="b", code="archive_gap", severity="warning"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="a", code="never_joined", severity="warning", member="b"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="a", code="no_spare", severity="warning", member="b"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="a", code="spare_down", severity="warning", member="b"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="a", code="broken_link", severity="warning", member="b"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="a", code="weak_voters", severity="warning"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="a", code="links_at_risk", severity="warning"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="b", code="not_admitted", severity="warning", member="b"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="b", code="flapping", severity="warning", member="b"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="b", code="rebuild", severity="warning", member="b"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="b", code="process", severity="warning", member="b", part="storage"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="b", code="wrong_address", severity="warning", member="b"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="b", code="disk_full", severity="critical", member="b"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="b", code="disk_fills", severity="warning", member="b"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="b", code="slow_disk", severity="warning", member="b"}', values: "1x120"}
      - {series: 'vaultdb_redis_unsupported_total{job="vaultdb", instance="b"}', values: "0+1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="b", code="table_fills", severity="critical", part="sessions"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="b", code="table_fills", severity="warning", part="tokens"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="b", code="large_hash", severity="warning", member="b"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="b", code="slow_writes", severity="warning", member="b"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="b", code="bad_link", severity="warning", member="b", part="a"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="b", code="certificate", severity="warning", member="b"}', values: "1x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="c", code="certificate", severity="critical", member="c"}', values: "1x120"}
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {value: 1, labels: '{alertname="VaultDBQuorumAtRisk", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBTokenEnds", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBNoBackup", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBArchiveLag", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBArchiveBase", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBArchiveCheck", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBArchiveGap", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBNeverJoined", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBNoSpare", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBSpareDown", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBWeakVoters", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBBrokenLink", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBLinksAtRisk", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBNotAdmitted", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBFlapping", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBRebuild", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBProcess", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBWrongAddress", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBDiskFull", severity="critical"}'}
          - {value: 1, labels: '{alertname="VaultDBDiskFills", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBSlowDisk", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBUnsupportedCommands", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBTableFills", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBTableFull", severity="critical"}'}
          - {value: 1, labels: '{alertname="VaultDBLargeHash", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBSlowWrites", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBBadLink", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBCertificateEnds", severity="warning"}'}
          - {value: 1, labels: '{alertname="VaultDBCertificateRefused", severity="critical"}'}
    alert_rule_test:
      - alertname: VaultDBBadLink
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: vaultdb, instance: b, code: bad_link, severity: warning, member: b, part: a}
            exp_annotations:
              summary: The link from b to a is slow or loses packets; this can delay writes if either node is the leader
              runbook_url: file:///usr/share/doc/vaultdb/docs/operating/health.md#findings

  - name: A cluster without a leader is one alert, not one for each node
    interval: 5s
    input_series:
      - {series: 'up{job="vaultdb", instance="a"}', values: "1x120"}
      - {series: 'up{job="vaultdb", instance="b"}', values: "1x120"}
      - {series: 'vaultdb_ready{job="vaultdb", instance="a"}', values: "0x120"}
      - {series: 'vaultdb_ready{job="vaultdb", instance="b"}', values: "0x120"}
      - {series: 'vaultdb_has_leader{job="vaultdb", instance="a"}', values: "0x120"}
      - {series: 'vaultdb_has_leader{job="vaultdb", instance="b"}', values: "0x120"}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{value: 1, labels: '{alertname="VaultDBNoLeader"}'}]

  - name: Nodes that are down, do not serve, lag, restart, or fail requests
    interval: 5s
    input_series:
      - {series: 'up{job="vaultdb", instance="a"}', values: "1x120"}
      - {series: 'up{job="vaultdb", instance="b"}', values: "0x120"}
      - {series: 'up{job="vaultdb-old", instance="z"}', values: "0x120"}
      - {series: 'up{job="other", instance="z"}', values: "0x120"}
      - {series: 'vaultdb_has_leader{job="vaultdb", instance="a"}', values: "1x120"}
      - {series: 'vaultdb_has_leader{job="vaultdb", instance="c"}', values: "0x120"}
      - {series: 'vaultdb_ready{job="vaultdb", instance="c"}', values: "0x120"}
      - {series: 'vaultdb_ready{job="vaultdb", instance="new"}', values: "0x120"}
      - {series: 'vaultdb_finding{job="vaultdb", instance="new", code="not_a_member", severity="info"}', values: "1x120"}
      - {series: 'vaultdb_member_lag_entries{job="vaultdb", instance="a", member="b"}', values: "9000x120"}
      - {series: 'vaultdb_member_connected{job="vaultdb", instance="a", member="b"}', values: "0x120"}
      - {series: 'vaultdb_member_lag_entries{job="vaultdb", instance="a", member="c"}', values: "9000x120"}
      - {series: 'vaultdb_member_connected{job="vaultdb", instance="a", member="c"}', values: "1x120"}
      - {series: 'vaultdb_process_restarts_total{job="vaultdb", instance="a", process="api"}', values: "0x60 1x60"}
      - {series: 'vaultdb_requests_total{job="vaultdb", instance="a", outcome="failed"}', values: "0x60 1x60"}
      - {series: 'vaultdb_requests_total{job="vaultdb", instance="c", outcome="done"}', values: "0+9x120"}
      - {series: 'vaultdb_leader_changes_total{job="vaultdb", instance="a"}', values: "0x60 9x60"}
    promql_expr_test:
      - expr: count by (alertname, instance, job, member) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {value: 1, labels: '{alertname="VaultDBNoAnswer", job="vaultdb-old"}'}
          - {value: 1, labels: '{alertname="VaultDBNodeDown", job="vaultdb-old", instance="z"}'}
          - {value: 1, labels: '{alertname="VaultDBNodeDown", job="vaultdb", instance="b"}'}
          - {value: 1, labels: '{alertname="VaultDBNotServing", job="vaultdb", instance="c"}'}
          - {value: 1, labels: '{alertname="VaultDBBehind", job="vaultdb", instance="a", member="c"}'}
          - {value: 1, labels: '{alertname="VaultDBProcessRestarted", job="vaultdb", instance="a"}'}
          - {value: 1, labels: '{alertname="VaultDBInternalError", job="vaultdb", instance="a"}'}
          - {value: 1, labels: '{alertname="VaultDBLeaderChanges", job="vaultdb"}'}

  - name: A clock is wrong, and not only told late by a slow scrape
    interval: 5s
    input_series:
      - {series: 'vaultdb_time_seconds{job="vaultdb", instance="slow"}', values: "8+5x120"}
      - {series: 'scrape_duration_seconds{job="vaultdb", instance="slow"}', values: "9x120"}
      - {series: 'vaultdb_time_seconds{job="vaultdb", instance="ahead"}', values: "30+5x120"}
      - {series: 'scrape_duration_seconds{job="vaultdb", instance="ahead"}', values: "0x120"}
      - {series: 'vaultdb_time_seconds{job="vaultdb", instance="behind"}', values: "-30+5x120"}
      - {series: 'scrape_duration_seconds{job="vaultdb", instance="behind"}', values: "0x120"}
    alert_rule_test:
      - alertname: VaultDBClockOff
        eval_time: 5m
        exp_alerts:
          - exp_labels: {job: vaultdb, instance: ahead, severity: warning, code: clock_off}
            exp_annotations:
              summary: The clock of ahead differs by 30s from that of Prometheus; the times in its log are wrong, and it may refuse valid certificates
              runbook_url: file:///usr/share/doc/vaultdb/docs/operating/health.md#findings
          - exp_labels: {job: vaultdb, instance: behind, severity: warning, code: clock_off}
            exp_annotations:
              summary: The clock of behind differs by 30s from that of Prometheus; the times in its log are wrong, and it may refuse valid certificates
              runbook_url: file:///usr/share/doc/vaultdb/docs/operating/health.md#findings

# Alerts for Prometheus. They expect that the members are scraped under the job name "folkmoot".
# Each alert is explained in docs/reference/alerts.md, under its name.
# `last_over_time` keeps an alert's `for` running while its member restarts.
groups:
  - name: folkmoot
    rules:
      - alert: FolkmootNoMemberScraped
        expr: >-
          max by (job) (up{job="folkmoot"}) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Prometheus can scrape no member: its own certificate or network has failed, or all members are down'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootnomemberscraped
      - alert: FolkmootMemberDown
        expr: >-
          up{job="folkmoot"} == 0 and on (job) max by (job) (up{job="folkmoot"}) == 1
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} cannot be scraped'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootmemberdown
      - alert: FolkmootMemberRestarts
        expr: >-
          changes(process_start_time_seconds{job="folkmoot"}[15m]) >= 4
        for: 0m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} has restarted {{ $value }} times within 15 minutes'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootmemberrestarts
      - alert: FolkmootNoQuorum
        expr: >-
          2 * sum by (job) (up{job="folkmoot"}) <= count by (job) (up{job="folkmoot"}) and max by (job) (etcd_server_has_leader{job="folkmoot"}) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Half of the members or more are down: no writes, no linearizable reads'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootnoquorum
      - alert: FolkmootNoLeader
        expr: >-
          etcd_server_has_leader{job="folkmoot"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} has no Raft leader'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootnoleader
      - alert: FolkmootStateCorrupt
        expr: >-
          folkmoot_state_corrupt{job="folkmoot"} > 0 or etcd_debugging_server_alarms{job="folkmoot",alarm_type="CORRUPT"} > 0
        for: 0m
        labels:
          severity: critical
        annotations:
          summary: 'The state of a member differs from the others (seen by {{ $labels.instance }})'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootstatecorrupt
      - alert: FolkmootSpaceAlarm
        expr: >-
          last_over_time(etcd_debugging_server_alarms{job="folkmoot",alarm_type="NOSPACE"}[2m]) > 0 or last_over_time(folkmoot_space_exhausted{job="folkmoot"}[2m]) > 0
        for: 0m
        labels:
          severity: critical
        annotations:
          summary: 'All members reject writes for lack of space (seen by {{ $labels.instance }})'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootspacealarm
      - alert: FolkmootDiskFull
        expr: >-
          folkmoot_out_of_service{job="folkmoot"} > 0 unless folkmoot_state_corrupt{job="folkmoot"} > 0 unless folkmoot_stalled{job="folkmoot"} > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} serves no clients because of a full disk'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootdiskfull
      - alert: FolkmootDiskStalled
        expr: >-
          folkmoot_disk_stalled{job="folkmoot"} > 0 or folkmoot_stalled{job="folkmoot"} > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} is waiting for its disk, or has fallen behind the other members'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootdiskstalled
      - alert: FolkmootDiskNearlyFull
        expr: >-
          last_over_time(folkmoot_disk_free_bytes{job="folkmoot"}[2m]) < 2 * last_over_time(folkmoot_disk_reserved_bytes{job="folkmoot"}[2m])
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B left'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootdisknearlyfull
      - alert: FolkmootQuotaNearlyUsed
        expr: >-
          last_over_time(etcd_mvcc_db_total_size_in_bytes{job="folkmoot"}[2m]) / (last_over_time(etcd_server_quota_backend_bytes{job="folkmoot"}[2m]) > 0) > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The database of {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootquotanearlyused
      - alert: FolkmootDatabaseGrows
        expr: >-
          predict_linear(etcd_mvcc_db_total_size_in_bytes{job="folkmoot"}[4h], 4 * 3600) > (etcd_server_quota_backend_bytes{job="folkmoot"} > 0)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The database of {{ $labels.instance }} reaches its quota within four hours'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootdatabasegrows
      - alert: FolkmootFragmentation
        expr: >-
          last_over_time(etcd_mvcc_db_total_size_in_use_in_bytes{job="folkmoot"}[2m]) / last_over_time(etcd_mvcc_db_total_size_in_bytes{job="folkmoot"}[2m]) < 0.5 and last_over_time(etcd_mvcc_db_total_size_in_bytes{job="folkmoot"}[2m]) > 500e6
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: 'More than half of the database of {{ $labels.instance }} are removed rows'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootfragmentation
      - alert: FolkmootLogSyncSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="folkmoot"}[5m]))) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '1 % of the log syncs of {{ $labels.instance }} take longer than {{ $value | humanizeDuration }}'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootlogsyncslow
      - alert: FolkmootCommitSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le) (rate(etcd_disk_backend_commit_duration_seconds_bucket{job="folkmoot"}[5m]))) > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '1 % of the database writes of {{ $labels.instance }} take longer than {{ $value | humanizeDuration }}'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootcommitslow
      - alert: FolkmootLeaderChanges
        expr: >-
          increase(etcd_server_leader_changes_seen_total{job="folkmoot"}[15m]) >= 4
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value | humanize }} Raft leader changes within 15 minutes'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootleaderchanges
      - alert: FolkmootProposalsFail
        expr: >-
          increase(etcd_server_proposals_failed_total{job="folkmoot"}[15m]) > 100
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value | humanize }} writes through {{ $labels.instance }} got no result within 15 minutes'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootproposalsfail
      - alert: FolkmootCallsFail
        expr: >-
          sum by (job, instance, grpc_service, grpc_method) (rate(grpc_server_handled_total{job="folkmoot",grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m])) / sum by (job, instance, grpc_service, grpc_method) (rate(grpc_server_handled_total{job="folkmoot"}[5m])) > 0.01
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value | humanizePercentage }} of the calls of {{ $labels.grpc_method }} on {{ $labels.instance }} fail'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootcallsfail
      - alert: FolkmootRequestsSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, type, le) (rate(etcd_server_request_duration_seconds_bucket{job="folkmoot",type!="Compaction"}[5m]))) > 0.15
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '1 % of the requests of type {{ $labels.type }} on {{ $labels.instance }} take longer than {{ $value | humanizeDuration }}'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootrequestsslow
      - alert: FolkmootNetworkSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, To, le) (rate(etcd_network_peer_round_trip_time_seconds_bucket{job="folkmoot"}[5m]))) > 0.15
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'Round trips from {{ $labels.instance }} to member {{ $labels.To }} take {{ $value | humanizeDuration }}'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootnetworkslow
      - alert: FolkmootClientsLimited
        expr: >-
          sum by (job, instance, limit) (increase(folkmoot_limited_total{job="folkmoot"}[10m])) > 100
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} refuses or delays work of clients: {{ $labels.limit }}'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootclientslimited
      - alert: FolkmootFilesNearlyUsed
        expr: >-
          process_open_fds{job="folkmoot"} / process_max_fds{job="folkmoot"} > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootfilesnearlyused
      - alert: FolkmootCertificateExpires
        expr: >-
          last_over_time(folkmoot_certificate_expiry_timestamp_seconds{job="folkmoot"}[2m]) - time() < 14 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: 'The {{ $labels.purpose }} certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootcertificateexpires
      - alert: FolkmootClientCertificateExpires
        expr: >-
          last_over_time(folkmoot_client_certificates_expiring{job="folkmoot"}[2m]) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: 'Certificates of {{ $value }} connected clients expire soon, and the log of {{ $labels.instance }} names them'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootclientcertificateexpires
      - alert: FolkmootClientCertificateUntrusted
        expr: >-
          folkmoot_client_certificates_untrusted{job="folkmoot"} > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} no longer trusts the certificates of {{ $value }} connected clients, and its log names them'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootclientcertificateuntrusted
      - alert: FolkmootClientCertificateRefused
        expr: >-
          increase(folkmoot_client_certificates_refused_total{job="folkmoot"}[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} keeps refusing the certificate of a client, and its log says why'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootclientcertificaterefused
      - alert: FolkmootPrefixQuotaNearlyUsed
        expr: >-
          max by (job, prefix, unit) (folkmoot_prefix_quota_used{job="folkmoot"} / folkmoot_prefix_quota_limit{job="folkmoot"}) >= 0.9
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.prefix }} uses {{ $value | humanizePercentage }} of its quota of {{ $labels.unit }}'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootprefixquotanearlyused
      - alert: FolkmootApiTokenExpires
        expr: >-
          max by (job) (folkmoot_api_token_warning_timestamp_seconds{job="folkmoot"}) < time()
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: 'An API token expires soon or has expired, and folkmoot inspect names it'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootapitokenexpires
      - alert: FolkmootBackupOld
        expr: >-
          time() - max by (job, kind) (folkmoot_backup_last_success_timestamp_seconds{job="folkmoot"}) > 2 * max by (job, kind) (folkmoot_backup_interval_seconds{job="folkmoot"}) + 120
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: 'The newest backup of the kind {{ $labels.kind }} is {{ $value | humanizeDuration }} old'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootbackupold
      - alert: FolkmootBackupFails
        expr: >-
          increase(folkmoot_backup_failures_total{job="folkmoot"}[90m]) > 0
        for: 2h
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} repeatedly fails to save or delete backups'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootbackupfails
      - alert: FolkmootBackupSettingsDiffer
        expr: >-
          count by (job) (count by (job, fingerprint) (folkmoot_backup_destination_info{job="folkmoot"})) > 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: 'Members differ in the destination or the key for backups, or some have none'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootbackupsettingsdiffer
      - alert: FolkmootBackupNotFound
        expr: >-
          last_over_time(folkmoot_backup_found{job="folkmoot"}[2m]) == 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} finds no recent backup at its destination'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootbackupnotfound
      - alert: FolkmootCertificateUnusable
        expr: >-
          folkmoot_certificate_unusable{job="folkmoot"} > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The {{ $labels.purpose }} TLS files of {{ $labels.instance }} would fail after a restart'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootcertificateunusable
      - alert: FolkmootDataMissing
        expr: >-
          folkmoot_data_missing{job="folkmoot"} > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Files in the data directory of {{ $labels.instance }} are missing'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootdatamissing
      - alert: FolkmootDataDamaged
        expr: >-
          folkmoot_data_damaged{job="folkmoot"} > 0
        for: 0m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} has found damage in its data'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootdatadamaged
      - alert: FolkmootMemberRepaired
        expr: >-
          last_over_time(folkmoot_repairs_total{job="folkmoot"}[2m]) > 0 and time() - last_over_time(folkmoot_last_repair_timestamp_seconds{job="folkmoot"}[2m]) < 86400
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} has repaired damaged data, and its disk may be failing'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootmemberrepaired
      - alert: FolkmootScrubOverdue
        expr: >-
          folkmoot_scrub_overdue{job="folkmoot"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The scrub of {{ $labels.instance }} has run for more than two days'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootscruboverdue
      - alert: FolkmootUpgradeNotFinalized
        expr: >-
          min(folkmoot_upgrade_unfinalized{job="folkmoot"}) > 0
        for: 14d
        labels:
          severity: warning
        annotations:
          summary: 'All members were upgraded two weeks ago, and the upgrade is not finalized'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootupgradenotfinalized
      - alert: FolkmootLimitNearlyUsed
        expr: >-
          folkmoot_limit_used_ratio{job="folkmoot"} >= 0.9
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its limit for {{ $labels.limit }}'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootlimitnearlyused
      - alert: FolkmootMemberLags
        expr: >-
          max by (job) (etcd_server_proposals_committed_total{job="folkmoot"} offset 2m) - on (job) group_right () etcd_server_proposals_applied_total{job="folkmoot"} > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} is more than two minutes behind'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootmemberlags
      - alert: FolkmootPeerDisconnected
        expr: >-
          folkmoot_peers_unreachable{job="folkmoot"} > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} cannot connect to {{ $value }} of the other members'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootpeerdisconnected
      - alert: FolkmootIssuerFailing
        expr: >-
          folkmoot_issuers_failing{job="folkmoot"} > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} cannot refresh the keys of {{ $value }} trusted issuers'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootissuerfailing
      - alert: FolkmootSettingUnusable
        expr: >-
          folkmoot_settings_unusable{job="folkmoot"} > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} lacks a file or an address for its next start'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootsettingunusable
      # An incident is identified by its subject, so these alerts have neither `kind` nor `instance`. The range bridges a
      # short recovery and a change of the Raft leader. A problem fires if it spans `for` minus the range. Keep `for`
      # below twice the range, or a problem that alternates between the severities may fire neither alert.
      - alert: FolkmootApplicationDown
        expr: >-
          max by (job, environment, subject_kind, subject) (max_over_time(folkmoot_problems{job="folkmoot",severity="critical",subject_kind!~"host|store"}[2m])) > 0
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.subject_kind }}{{ with $labels.subject }} {{ . }}{{ end }}{{ with $labels.environment }} in environment {{ . }}{{ end }}:
            {{ range printf `max by (kind) (max_over_time(folkmoot_problems{job=%q,environment=%q,subject_kind=%q,subject=%q,severity="critical"}[2m])) > 0` $labels.job $labels.environment $labels.subject_kind $labels.subject | query | sortByLabel "kind" }}{{ .Labels.kind }}, {{ end }}run folkmoot problems{{ with $labels.environment }} --environment {{ . }}{{ end }}
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootapplicationdown
      - alert: FolkmootApplicationProblem
        expr: >-
          max by (job, environment, subject_kind, subject) (max_over_time(folkmoot_problems{job="folkmoot",severity="warning",subject_kind!="store"}[2m])) > 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.subject_kind }}{{ with $labels.subject }} {{ . }}{{ end }}{{ with $labels.environment }} in environment {{ . }}{{ end }}:
            {{ range printf `max by (kind) (max_over_time(folkmoot_problems{job=%q,environment=%q,subject_kind=%q,subject=%q,severity="warning"}[2m])) > 0` $labels.job $labels.environment $labels.subject_kind $labels.subject | query | sortByLabel "kind" }}{{ .Labels.kind }}, {{ end }}run folkmoot problems{{ with $labels.environment }} --environment {{ . }}{{ end }}
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootapplicationproblem
      - alert: FolkmootAgentDown
        expr: >-
          max by (job, environment, subject_kind, subject) (max_over_time(folkmoot_problems{job="folkmoot",severity="critical",subject_kind="host"}[2m])) > 0
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.subject_kind }}{{ with $labels.subject }} {{ . }}{{ end }}{{ with $labels.environment }} in environment {{ . }}{{ end }}:
            {{ range printf `max by (kind) (max_over_time(folkmoot_problems{job=%q,environment=%q,subject_kind=%q,subject=%q,severity="critical"}[2m])) > 0` $labels.job $labels.environment $labels.subject_kind $labels.subject | query | sortByLabel "kind" }}{{ .Labels.kind }}, {{ end }}run folkmoot problems{{ with $labels.environment }} --environment {{ . }}{{ end }}
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootagentdown
      # The cluster's other problems have their own alerts above, which also work without a Raft leader.
      - alert: FolkmootClusterProblem
        expr: >-
          max by (job, environment, subject_kind, subject) (max_over_time(folkmoot_problems{job="folkmoot",kind=~"clocks|damaged-record|learner|settings|two-voters|unchecked|versions",subject_kind="store"}[2m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.subject_kind }}{{ with $labels.subject }} {{ . }}{{ end }}{{ with $labels.environment }} in environment {{ . }}{{ end }}:
            {{ range printf `max by (kind) (max_over_time(folkmoot_problems{job=%q,environment=%q,subject_kind=%q,subject=%q,kind=~"clocks|damaged-record|learner|settings|two-voters|unchecked|versions"}[2m])) > 0` $labels.job $labels.environment $labels.subject_kind $labels.subject | query | sortByLabel "kind" }}{{ .Labels.kind }}, {{ end }}run folkmoot problems{{ with $labels.environment }} --environment {{ . }}{{ end }}
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootclusterproblem
      - alert: FolkmootProblemsStale
        expr: >-
          folkmoot_problems_age_seconds{job="folkmoot"} > 120
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} cannot check the applications'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootproblemsstale
  # These metrics exist only on agents, so any job name will do.
  - name: folkmoot-agents
    rules:
      - alert: FolkmootAgentStale
        expr: >-
          folkmoot_agent_view_age_seconds > 60
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: 'The agent {{ $labels.instance }} has not followed the store for {{ $value | humanizeDuration }}, and may serve failed instances'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootagentstale
      - alert: FolkmootAgentNotReady
        expr: >-
          folkmoot_agent_view_ready == 0
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: 'The agent {{ $labels.instance }} has no view of {{ $labels.namespace }}, and answers no query for it'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootagentnotready
      - alert: FolkmootAgentViewPartial
        expr: >-
          folkmoot_agent_view_partial > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The agent {{ $labels.instance }} skips instances of {{ $labels.namespace }} for lack of memory'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootagentviewpartial
      - alert: FolkmootAgentCannotRegister
        expr: >-
          folkmoot_agent_unpublished_services > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The store lacks the current state of {{ $value }} instances of the agent {{ $labels.instance }}'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootagentcannotregister
      - alert: FolkmootAgentFileRefused
        expr: >-
          folkmoot_agent_token_file_failing_since_seconds > 0 or increase(folkmoot_agent_reload_failures_total[1h]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The agent {{ $labels.instance }} has refused its token file or a service file'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootagentfilerefused
      - alert: FolkmootAgentQueriesFail
        expr: >-
          increase(folkmoot_agent_unanswered_queries_total[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The agent {{ $labels.instance }} cannot read requested services in time'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootagentqueriesfail
      - alert: FolkmootAgentDnsTruncated
        expr: >-
          increase(folkmoot_agent_dns_truncated_total[5m]) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: 'DNS answers of the agent {{ $labels.instance }} lack instances'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootagentdnstruncated
      - alert: FolkmootAgentXdsRejected
        expr: >-
          increase(folkmoot_agent_xds_rejections_total[15m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'An xDS client has rejected a response of the agent {{ $labels.instance }}'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootagentxdsrejected
      - alert: FolkmootAgentChecksDelayed
        expr: >-
          increase(folkmoot_agent_postponed_probes_total[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The agent {{ $labels.instance }} cannot run all health checks, so a status may be old'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootagentchecksdelayed
      - alert: FolkmootAgentKeysFail
        expr: >-
          folkmoot_agent_failing_kv_tasks > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The agent {{ $labels.instance }} cannot maintain keys or sessions'
          runbook_url: https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md#folkmootagentkeysfail

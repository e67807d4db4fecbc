# Prometheus alerting rules; see docs/operate/monitoring.md. `critical` needs somebody now, and
# `warning` within hours.
#
# Every proxy exports the whole wallet, so each rule first collapses the proxies' copies with
# `max by (job, namespace, ...)`. These two labels identify a wallet; `namespace` may be absent.
groups:
  - name: ewallet
    interval: 10s # Prometheus's default of a minute would double the time until a slow host is named
    rules:
      # --- availability ---

      - alert: EwalletDown
        # The second half needs no particular job name, and covers a job without targets.
        expr: |
          max by (job, namespace) (up{job=~".*ewallet.*"}) == 0
          or on () absent(ewallet_nats_connected)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No proxy of the wallet can be scraped.
          runbook_url: docs/operate/runbook.md#ewalletdown

      - alert: EwalletNatsUnreachable
        expr: max by (job, namespace) (ewallet_nats_connected) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: No proxy is connected to NATS.
          runbook_url: docs/operate/runbook.md#ewalletnatsunreachable

      - alert: EwalletNoWriter
        expr: |
          max by (job, namespace, partition) (ewallet_partition_writers{state="leader"}) == 0
          unless on (job, namespace, partition) ewallet_partition_quarantined > 0
          and on (job, namespace) ewallet_nats_connected == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Partition {{ $labels.partition }} has no writer.
          runbook_url: docs/operate/runbook.md#ewalletnowriter

      - alert: EwalletNoReader
        expr: |
          max by (job, namespace, partition) (ewallet_partition_readers) == 0
          unless on (job, namespace, partition) ewallet_partition_quarantined > 0
          and on (job, namespace) ewallet_nats_connected == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Partition {{ $labels.partition }} has no reader.
          runbook_url: docs/operate/runbook.md#ewalletnoreader

      - alert: EwalletProcessRestarting
        # A restart changes `process`, so this counts how often a role's newest start on a host has moved.
        # The running maximum doesn't fall back to an older process that shares the host. A rollout and
        # its rollback count twice. Kubernetes restarts a container every five minutes at the slowest.
        expr: |
          changes(max by (job, namespace, service, role, host) (
            max_over_time(ewallet_process_start_time_seconds[30m])
          )[30m:30s]) > 4
        labels: {severity: critical}
        annotations:
          summary: A {{ $labels.role }} process on {{ $labels.host }} has restarted at least {{ $value }} times in 30 minutes.
          runbook_url: docs/operate/runbook.md#ewalletprocessrestarting

      - alert: EwalletTransfersFailing
        expr: |
          sum by (job, namespace) (
            max by (job, namespace, process, outcome) (rate(ewallet_transfers_total{outcome=~"pending|failed"}[1m]))
          )
          /
          sum by (job, namespace) (
            max by (job, namespace, process, outcome) (rate(ewallet_transfers_total[1m]))
          ) > 0.01
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of transfers get 202 or 5xx."
          runbook_url: docs/operate/runbook.md#ewallettransfersfailing

      - alert: EwalletTransfersStuck
        expr: max by (job, namespace, partition) (ewallet_oldest_unfinished_age_seconds) > 60
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: A transfer in partition {{ $labels.partition }} has been unfinished for {{ $value | humanizeDuration }}.
          runbook_url: docs/operate/runbook.md#ewallettransfersstuck

      - alert: EwalletTransfersSlow
        expr: |
          histogram_quantile(0.99, sum by (job, namespace, le) (
            max by (job, namespace, process, le) (rate(ewallet_transfer_duration_seconds_bucket[1m]))
          )) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The 99th percentile of transfer latency is {{ $value | humanizeDuration }}.
          runbook_url: docs/operate/runbook.md#ewallettransfersslow

      - alert: EwalletReaderLagging
        # More than 5 s of the journal's growth, because a normal lag in events depends on the load.
        expr: |
          max by (job, namespace, partition, process) (ewallet_reader_lag_events)
          > on (job, namespace, partition) group_left ()
          5 * max by (job, namespace, partition) (rate(ewallet_journal_sequence[1m]))
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.process }} is {{ $value | humanize }} events behind in partition {{ $labels.partition }}."
          runbook_url: docs/operate/runbook.md#ewalletreaderlagging

      # --- integrity ---

      - alert: EwalletPartitionQuarantined
        expr: max by (job, namespace, partition) (ewallet_partition_quarantined) > 0
        labels: {severity: critical}
        annotations:
          summary: Partition {{ $labels.partition }} is quarantined because of a damaged journal or a bug.
          runbook_url: docs/operate/runbook.md#ewalletpartitionquarantined

      # A fault is reported for an hour. `increase` would miss one that a process finds at startup,
      # before its first scrape.
      - alert: EwalletJournalDamaged
        expr: |
          max by (job, namespace, kind) (
            ewallet_integrity_faults_total{kind=~"process_exit|damaged_journal|lost_messages"} > 0
            unless on (job, namespace, process, kind) ewallet_integrity_faults_total == ewallet_integrity_faults_total offset 1h
            or label_replace(max_over_time(ewallet_partition_diverged[1h]) > 0, "kind", "diverged", "", "")
          )
        labels: {severity: critical}
        annotations:
          summary: A journal is damaged ({{ $labels.kind }}).
          runbook_url: docs/operate/runbook.md#ewalletjournaldamaged

      - alert: EwalletFileDamaged
        expr: |
          max by (job, namespace, process, kind) (
            ewallet_integrity_faults_total{kind=~"corrupt_archive_copy|corrupt_store|repaired_block"} > 0
            unless on (job, namespace, process, kind) ewallet_integrity_faults_total == ewallet_integrity_faults_total offset 1h
          )
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.process }} found a damaged file ({{ $labels.kind }})."
          runbook_url: docs/operate/runbook.md#ewalletfiledamaged

      # --- redundancy ---

      - alert: EwalletNatsServerUnhealthy
        # `last_over_time`, because a writer whose appends fail keeps reloading, and misses scrapes.
        expr: min by (job, namespace, server) (last_over_time(ewallet_nats_server_healthy[1m])) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The NATS server at {{ $labels.server }} is down or unhealthy.
          runbook_url: docs/operate/runbook.md#ewalletnatsserverunhealthy

      - alert: EwalletNatsServerSlow
        # A slow server finds all its peers slow, so only one that all others find slow is named.
        # It must also be ten times as slow as the median server, because overload slows them all.
        # A server that its watchdog has taken out has no round trips. It returns after 30 s, unless
        # its host is slow even without it, and so slows the services on that host too.
        expr: |
          min by (job, namespace, peer) (
            max by (job, namespace, server, peer) (quantile_over_time(0.75, ewallet_nats_round_trip_seconds[30s]))
          ) > 0.1
          > on (job, namespace) group_left ()
          10 * quantile by (job, namespace) (0.5, min by (job, namespace, peer) (
            max by (job, namespace, server, peer) (quantile_over_time(0.75, ewallet_nats_round_trip_seconds[30s]))
          ))
          or max by (job, namespace, peer) (
            label_replace(max_over_time(ewallet_nats_slow_out_seconds[30s]), "peer", "$1", "server", "(.+):[0-9]+")
          ) > 35
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: The NATS server {{ $labels.peer }} is slow, or its host loses packets.
          runbook_url: docs/operate/runbook.md#ewalletnatsserverslow

      - alert: EwalletNatsDiskSlow
        # The disk must be five times as slow as the median, because overload slows them all. `peer` is
        # the server's host name, so that one receiver can handle this alert and the previous one.
        expr: |
          label_replace(
            max by (job, namespace, server) (quantile_over_time(0.5, ewallet_nats_fsync_seconds[30s])) > 0.05
            > on (job, namespace) group_left ()
            5 * quantile by (job, namespace) (0.5,
              max by (job, namespace, server) (quantile_over_time(0.5, ewallet_nats_fsync_seconds[30s]))
            ),
            "peer", "$1", "server", "(.+):[0-9]+"
          )
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: The disk of the NATS server {{ $labels.peer }} takes {{ $value | humanizeDuration }} for each write.
          runbook_url: docs/operate/runbook.md#ewalletnatsdiskslow

      - alert: EwalletWatchdogUnheard
        expr: |
          min by (job, namespace, server) (
            max by (job, namespace, server, peer) (max_over_time(ewallet_nats_watchdog_hears_peer[1m]))
          ) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The watchdog of the NATS server at {{ $labels.server }} can't hear all its peers, or can't be reached.
          runbook_url: docs/operate/runbook.md#ewalletwatchdogunheard

      - alert: EwalletStandbyLost
        # Only if the partition had a leader and a standby at once. A sole writer also stands by, briefly.
        expr: |
          max by (job, namespace, partition) (ewallet_partition_writers{state="standby"}) == 0
          and on (job, namespace, partition) ewallet_partition_writers{state="leader"} > 0
          and on (job, namespace, partition) max_over_time(min without (state) (ewallet_partition_writers)[1d:30s]) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Partition {{ $labels.partition }} has lost a writer, and has no standby left.
          runbook_url: docs/operate/runbook.md#ewalletstandbylost

      - alert: EwalletReaderLost
        # The median, because a reader that lacks CPU still responds now and then.
        # It needs three samples, and in Prometheus 3 a minute has only two if they are 30 s apart.
        expr: |
          max by (job, namespace, partition) (quantile_over_time(0.5, ewallet_partition_readers[90s])) == 1
          and on (job, namespace, partition) max_over_time(ewallet_partition_readers[1d]) > 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Partition {{ $labels.partition }} has lost a reader, and has only one left.
          runbook_url: docs/operate/runbook.md#ewalletreaderlost

      - alert: EwalletProxyLost
        expr: |
          (up{job=~".*ewallet.*"} == 0 or ewallet_nats_connected == 0)
          and on (job, namespace) ewallet_nats_connected == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The proxy at {{ $labels.instance }} can't be scraped or is not connected to NATS.
          runbook_url: docs/operate/runbook.md#ewalletproxylost

      - alert: EwalletLeaderFlapping
        # A rolling restart moves a partition up to four times. Without a leader, the epoch is 0.
        expr: |
          max by (job, namespace, partition) (ewallet_partition_epoch)
          - min_over_time((max by (job, namespace, partition) (ewallet_partition_epoch) > 0)[15m:15s]) > 5
        labels: {severity: warning}
        annotations:
          summary: Partition {{ $labels.partition }} changed its leader {{ $value }} times in 15 minutes.
          runbook_url: docs/operate/runbook.md#ewalletleaderflapping

      - alert: EwalletDegraded
        # The problems that don't stop payments.
        expr: |
          max by (job, namespace, code) (
            ewallet_problems{code="server_unhealthy"} > 0
            unless on (job, namespace) ewallet_nats_server_healthy == 0
            or ewallet_problems{code=~"backup_.*|low_disk|jwks_.*|history_downloading|restore_.*|key_expiring"} > 0
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The wallet's status reports {{ $labels.code }}.
          runbook_url: docs/operate/runbook.md#ewalletdegraded

      # --- machines ---

      - alert: EwalletDiskFull
        # No `for`: a process that keeps restarting has a new `process` label each time.
        expr: min by (job, namespace, process, disk) (ewallet_disk_free_bytes / ewallet_disk_size_bytes) < 0.02
        labels: {severity: critical}
        annotations:
          summary: The {{ $labels.disk }} disk of {{ $labels.process }} is full.
          runbook_url: docs/operate/runbook.md#ewalletdiskfull

      - alert: EwalletDiskLow
        expr: min by (job, namespace, process, disk) (ewallet_disk_free_bytes / ewallet_disk_size_bytes) < 0.1 >= 0.02
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The {{ $labels.disk }} disk of {{ $labels.process }} has {{ $value | humanizePercentage }} free.
          runbook_url: docs/operate/runbook.md#ewalletdisklow

      - alert: EwalletProcessStalling
        # The mean delay of a timer with a period of 0.25 s: the process is stalled over half of the time.
        # It responds to only some scrapes, which keeps resetting the `for` of the other alerts, so the
        # last known mean is kept across gaps.
        expr: |
          last_over_time(max by (job, namespace, process) (
            rate(ewallet_event_loop_delay_seconds_sum[2m]) / rate(ewallet_event_loop_delay_seconds_count[2m])
          )[3m:15s]) > 0.25
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.process }} keeps stalling, for {{ $value | humanizeDuration }} on average."
          runbook_url: docs/operate/runbook.md#ewalletprocessstalling

      - alert: EwalletMemoryHigh
        expr: max by (job, namespace, process) (ewallet_memory_used_ratio) > 0.85
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.process }} uses {{ $value | humanizePercentage }} of its memory."
          runbook_url: docs/operate/runbook.md#ewalletmemoryhigh

      - alert: EwalletClockSkew
        # A clock that the wallet shares with NATS shows only when it jumps, or against Prometheus's.
        expr: |
          max by (job, namespace, process) (abs(ewallet_clock_offset_seconds)) > 2
          or on (job, namespace) max by (job, namespace) (
            ewallet_problems{code="clock_skew"} > 0
            or abs(ewallet_time_seconds - timestamp(ewallet_time_seconds)) > 10
          )
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ if $labels.process }}The clocks of {{ $labels.process }} and NATS differ by
            {{ $value | humanizeDuration }}.{{ else }}A clock of the wallet has jumped or differs from Prometheus's.{{ end }}
          runbook_url: docs/operate/runbook.md#ewalletclockskew

      - alert: EwalletCertificateExpiring
        expr: min by (job, namespace) (ewallet_certificate_expiry_timestamp_seconds) - time() < 7 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A proxy's TLS certificate expires in {{ $value | humanizeDuration }}.
          runbook_url: docs/operate/runbook.md#ewalletcertificateexpiring

      # --- jobs beside the wallet, which the proxies know nothing about ---

      - alert: EwalletBackupLagging
        # The best of a wallet's backup services is behind or absent over half of the time, because one that
        # keeps crashing begins each life without a lag. `service` tells the chart's releases apart.
        expr: |
          avg_over_time((
            min by (job, namespace, service) (ewallet_backup_lag_seconds) > bool 10
            or group by (job, namespace, service) (last_over_time(up{job=~"wallet-backup.*"}[1d]))
          )[4m:15s]) > 0.5
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The continuous backup is more than 10 s behind, or its backup service is down.
          runbook_url: docs/operate/runbook.md#ewalletbackuplagging

      - alert: EwalletBackupSnapshotsFailing
        expr: |
          min by (job, namespace, service) (increase(ewallet_backup_failures_total{operation="snapshot"}[1h])) > 4
          and min by (job, namespace, service) (ewallet_backup_lag_seconds) <= 10
        labels: {severity: warning}
        annotations:
          summary: The backup service keeps failing to store snapshots, so a restore takes ever longer.
          runbook_url: docs/operate/runbook.md#ewalletbackupsnapshotsfailing

      - alert: EwalletBackupOverdue
        # The chart's CronJob `<name>-export`, as kube-state-metrics reports it, belongs to the job
        # `ewallet-<name>`. The last series is for any other scheduler. The chart replaces the limit.
        expr: |
          time() - max by (job, namespace) (
            label_replace(
              kube_cronjob_status_last_successful_time or kube_cronjob_created,
              "job", "ewallet-$1", "cronjob", "(.+)-export"
            )
            and on (job, namespace) ewallet_nats_connected
            or ewallet_last_backup_timestamp_seconds
          ) > 36 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: No backup has succeeded for {{ $value | humanizeDuration }}.
          runbook_url: docs/operate/runbook.md#ewalletbackupoverdue

      - alert: EwalletWebhooksStalled
        # A relay that has exited reports no lag, so the second half finds it by its earlier samples.
        expr: |
          max by (job, namespace, instance) (
            ewallet_webhook_lag_seconds > 300
            or up == 0 and on (job, namespace, instance) last_over_time(ewallet_webhook_lag_seconds[1d])
          )
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: >-
            The webhook relay at {{ $labels.instance }} is
            {{ if $value }}{{ $value | humanizeDuration }} behind{{ else }}down{{ end }}.
          runbook_url: docs/operate/runbook.md#ewalletwebhooksstalled

  - name: ewallet-trends
    interval: 2m # these rules read days of samples
    rules:
      - alert: EwalletDiskFilling
        # The days that are left: free space, divided by the loss per day. The loss is that of each day's
        # peak, which hides the sawtooth of compactions. Its median over five days, of which three must
        # have samples, ignores an import and a quiet weekend.
        # A restart changes `process`, so the trend is that of the fullest disk of each role.
        # 90m bridges an hour's downtime, because Prometheus 3 omits the sample at a range's start.
        expr: |
          min by (job, namespace, service, role, disk) (label_replace(
            max_over_time(ewallet_disk_free_bytes[90m]), "role", "$1", "process", "(writer|reader|backup-service).*"
          ))
          / (
            quantile_over_time(0.5, (-delta(max_over_time(
              min by (job, namespace, service, role, disk) (label_replace(
                ewallet_disk_free_bytes, "role", "$1", "process", "(writer|reader|backup-service).*"
              ))[1d:1h]
            )[1d:1h]))[5d:1h]) > 0
          ) < 15
          and on (job, namespace, service) last_over_time(ewallet_disk_free_bytes[2d:1h] offset 3d)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: >-
            The {{ $labels.disk }} disk of a {{ or $labels.role "NATS server" }} will be full in about
            {{ $value | printf "%.0f" }} days.
          runbook_url: docs/operate/runbook.md#ewalletdiskfilling

      - alert: EwalletMemoryFilling
        # The days until 90 %, at which no account can be opened: what is left, divided by the growth per day.
        # Both come from each day's peak, which hides flushes, snapshots and restarts. The ratio has whole
        # percents, so the growth is taken over three days. Its median over a week ignores an import.
        expr: |
          clamp_min(0.9 - max by (job, namespace, service, role) (label_replace(
            max_over_time(ewallet_memory_used_ratio{process=~"(writer|reader|backup-service).*"}[1d]),
            "role", "$1", "process", "(writer|reader|backup-service).*"
          )), 0)
          / (
            quantile_over_time(0.5, (
              max_over_time(max by (job, namespace, service, role) (label_replace(
                max_over_time(ewallet_memory_used_ratio[1h]), "role", "$1", "process", "(writer|reader|backup-service).*"
              ))[1d:1h])
              - max_over_time(max by (job, namespace, service, role) (label_replace(
                max_over_time(ewallet_memory_used_ratio[1h]), "role", "$1", "process", "(writer|reader|backup-service).*"
              ))[1d:1h] offset 3d)
            )[7d:1h]) / 3 > 0
          ) < 21
          and on (job, namespace, service) last_over_time(ewallet_memory_used_ratio[2d:1h] offset 10d)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: A {{ $labels.role }} will use 90 % of its memory in about {{ $value | printf "%.0f" }} days.
          runbook_url: docs/operate/runbook.md#ewalletmemoryfilling

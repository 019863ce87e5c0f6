# Alerts for Kiva, for the jobs of scrape.yml.
#
# critical: requests fail now, or data is in danger. warning: the cluster serves, with less reserve.
groups:
  - name: kiva.availability
    rules:
      - alert: KivaServerUnreachable
        expr: up{job=~"pd|tikv"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus."
          action: "Start the server, or remove it from the targets if it is gone for good."

      - alert: KivaSchedulerWithoutLeader
        # Other labels of the targets tell clusters apart.
        expr: >-
          count without (instance) (up{job="pd"})
          unless count without (instance, service) (service_member_role{job="pd"} == 1)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No scheduler member leads, so no transaction can begin."
          action: "Start a majority of the members. Their /readyz says what they wait for."

      - alert: KivaStoreDisconnected
        expr: max by (store, address) (kiva_store_connected) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Store {{ $labels.store }} at {{ $labels.address }} sends no heartbeats."
          action: "Start it. If its disk is lost, add a store and remove this one."

      - alert: KivaRegionsWithoutMajority
        expr: max(kiva_regions_without_majority) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} regions have too few voters to serve their keys."
          action: "Start the disconnected stores: kiva ctl store list."

      - alert: KivaDiskHung
        expr: kiva_disk_hung == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "A write to the disk of {{ $labels.instance }} does not finish."
          action: "Check the disk and the kernel log. The server's /readyz names the directory."

      - alert: KivaClockSkewed
        expr: abs(kiva_clock_offset_seconds) > 5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} is {{ $value }} seconds off the cluster's."
          action: "Check NTP on that machine."

      - alert: KivaRegionsUnderReplicated
        expr: max(pd_regions_status{type="miss-peer-region-count"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} regions have fewer peers than their rules demand."
          action: "kiva ctl region why ID says what the scheduler waits for; usually a store."

      - alert: KivaNodeBehind
        expr: max by (node) (kiva_node_behind) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The replicas of {{ $labels.node }} lag, or do not reach their leaders."
          action: "Check its disk and its network to the others. Stop no other node meanwhile."

      - alert: KivaServerRestarting
        expr: changes(process_start_time_seconds{job=~"pd|tikv"}[15m]) >= 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has started {{ $value }} times in 15 minutes."
          action: "The end of its log names the cause; if not, look for the OOM killer."

      - alert: KivaReplicasDiffer
        expr: kiva_replicas_compared_total{result="different"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found replicas with different data."
          action: "Its log names region and peers. Compare them: kiva ctl region check ID."

      - alert: KivaReplicaDamaged
        expr: kiva_replicas_damaged > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot read some keys, and has not been repaired yet."
          action: "Start all other replicas; kiva ctl status names the regions."

      - alert: KivaFilesDamaged
        expr: increase(kiva_engine_damaged_files_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found a damaged file."
          action: "Check its disk. Its log names the file."

  - name: kiva.resources
    rules:
      - alert: KivaDiskFull
        expr: kiva_disk_full == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes because its disk is full."
          action: "Free or add disk space, or delete data. Writes resume by themselves."

      - alert: KivaDiskLow
        expr: >-
          tikv_store_size_bytes{type="available"}
          / ignoring (type) tikv_store_size_bytes{type="capacity"} < 0.2
          unless ignoring (type) kiva_disk_full == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanizePercentage }} free."
          action: "Add a store or disk space before it is full."

      - alert: KivaSchedulerDiskLow
        expr: >-
          kiva_disk_bytes{job="pd", type="available"}
          / ignoring (type) kiva_disk_bytes{type="capacity"} < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanizePercentage }} free."
          action: "Free or add disk space. A member that is nearly full does not lead."

      - alert: KivaDiskSlow
        # The second half also holds while one sync hangs, and is in no histogram yet.
        expr: >-
          histogram_quantile(0.5, sum by (instance, le) (rate(kiva_log_sync_seconds_bucket[1m])))
          > 0.1 or max by (instance) (kiva_store_slow{cause="disk"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Syncs of the Raft log on {{ $labels.instance }} are slow."
          action: "Look for other writers to that disk, for throttling, or for a failing device."

      - alert: KivaSchedulerDiskSlow
        expr: >-
          histogram_quantile(0.5, sum by (instance, le)
          (rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="pd"}[5m]))) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Syncs of the scheduler member {{ $labels.instance }} are slow."
          action: "Give it a disk that no store writes to."

      - alert: KivaWritesStalled
        expr: rate(kiva_write_stall_seconds_sum[5m]) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Compactions on {{ $labels.instance }} do not keep up with the writes."
          action: "Write less, add stores, or use a faster disk."

      - alert: KivaStoreOverloaded
        expr: rate(kiva_refused_total{reason="server_is_busy"}[5m]) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $value | humanize }} commands per second."
          action: "kiva_command_stage_seconds shows what the admitted commands wait for."

      - alert: KivaFileDescriptorsLow
        expr: process_open_fds{job=~"pd|tikv"} / process_max_fds > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has nearly as many files open as it may."
          action: "Raise its limit of open files."

      - alert: KivaGcStalled
        expr: kiva_gc_stalled == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Old versions are not deleted any more."
          action: "`kiva ctl status` tells what holds the GC safe point, and what to do."

  - name: kiva.backups
    rules:
      - alert: KivaBackupOld
        expr: max without (instance) (kiva_backup_location_age_seconds) > 36 * 3600
        labels: {severity: warning}
        annotations:
          summary: "The last backup in one location is {{ $value | humanizeDuration }} old."
          action: "`kiva ctl status` names it. Find out why `kiva ctl backup create` does not run."

      - alert: KivaBackupMissing
        expr: >-
          count without (instance, service) (service_member_role{job="pd"})
          unless count without (instance) (kiva_backup_age_seconds)
        for: 36h
        labels: {severity: warning}
        annotations:
          summary: "No backup of this cluster has ever succeeded."
          action: "Run `kiva ctl backup create`, or remove this rule if the cluster needs none."

      - alert: KivaBackupLogStalled
        expr: kiva_backup_logs_stalled > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A log backup makes no progress."
          action: "`kiva ctl status` names it. Start it again, or end it with `backup release`."

  - name: kiva.certificates
    rules:
      - alert: KivaCertificateExpiring
        expr: kiva_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} ends in less than 14 days."
          action: "Replace the file. The server takes it without a restart."

      - alert: KivaCertificateNotReloaded
        expr: kiva_certificate_reload_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use its new certificate, and would not restart."
          action: "Its log names the file and the reason."

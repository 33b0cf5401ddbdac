# Prometheus alerting rules for kvd. Each alert links to its entry in docs/runbook.md.
groups:
  - name: kvd
    rules:
      - alert: KvdMemberDown
        # A member counts as removed if a running member used to list it, and no member lists it now.
        expr: |
          up == 0 and on (instance) last_over_time(kvd_server_version[1d]) and on (instance) (
            last_over_time(etcd_server_id[1d]) unless on (job, server_id) label_replace(
              last_over_time(etcd_network_known_peers[1d]) and on (instance) etcd_network_known_peers
                unless on (job, Remote) etcd_network_known_peers,
              "server_id", "$1", "Remote", "(.+)"))
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "kvd member {{ $labels.instance }} is down"
          description: "Prometheus cannot scrape this member. The cluster stays available while it has quorum. Run kvctl status."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdmemberdown
      - alert: KvdMemberGone
        expr: sum by (job, Remote) (etcd_network_active_peers and on (instance) kvd_server_version) == 0
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.Remote }} of {{ $labels.job }} has been unreachable for a day"
          description: "Restart the member. If it is permanently lost, run kvctl member remove {{ $labels.Remote }}; its replicas are then rebuilt on other members."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdmembergone
      - alert: KvdNoLeader
        expr: etcd_server_has_leader == 0 and on (instance) kvd_server_version
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no leader: quorum is lost"
          description: "This member cannot serve writes or linearizable reads. Check that the other members are up and that it can reach their peer ports."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdnoleader
      - alert: KvdNoSpace
        expr: max by (job, alarm_type) (etcd_debugging_server_alarms{alarm_type="NOSPACE"} and on (instance) kvd_server_version) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} rejects writes: the NOSPACE alarm is active"
          description: "Run kvctl status to see the cause. Free up disk space, compact the history or raise --quota-backend-bytes, then run kvctl alarm disarm."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdnospace
      - alert: KvdCapacityLow
        expr: max by (job) (kvd_capacity_stored_bytes / (kvd_capacity_stored_bytes + kvd_capacity_free_bytes > 0)) >= 0.7 or max by (job) (kvd_capacity_stored_bytes / (kvd_capacity_stored_bytes + kvd_capacity_free_bytes > 0) and kvd_capacity_repair_shortfall_bytes > 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} uses {{ $value | humanizePercentage }} of its capacity"
          description: "Add a member or enlarge the disks while there is still space to move replicas. Run kvctl status for advice."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdcapacitylow
      - alert: KvdDiskFull
        expr: kvd_paused_replicas > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has a full disk and has paused its replicas"
          description: "The member does not count toward quorum, so another failure can stop writes. Free up disk space or add a member."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvddiskfull
      - alert: KvdQuotaNearlyUsed
        expr: etcd_mvcc_db_total_size_in_use_in_bytes / (etcd_server_quota_backend_bytes > 0) > 0.85 and on (instance) kvd_server_version
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota"
          description: "Writes are rejected at 100%. Compact the history, delete keys or raise --quota-backend-bytes."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdquotanearlyused
      - alert: KvdReplicasDamaged
        expr: kvd_damaged_replicas > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} corrupt replicas"
          description: "They are rebuilt automatically once a majority of the other replicas is available. Check the member's disk."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdreplicasdamaged
      - alert: KvdReplicaCopyStalled
        expr: kvd_replica_copy_idle_seconds > 180
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A replica copy to {{ $labels.instance }} has made no progress for {{ $value | humanizeDuration }}"
          description: "Run kvctl status to see why. Common causes are a lack of disk space and a broken network link."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdreplicacopystalled
      - alert: KvdBackupBehind
        expr: kvd_backup_behind_seconds > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The continuous backup on {{ $labels.instance }} is {{ $value | humanizeDuration }} behind"
          description: "Run kvctl backup status to see why. Another member takes over if it can. No change is lost as long as the cluster retains its history."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdbackupbehind
      - alert: KvdBackupProblem
        expr: kvd_backup_problem > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The continuous backup on {{ $labels.instance }} has lost files, or cannot store snapshots or remove expired files"
          description: "Run kvctl backup status to see the cause and what can still be restored."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdbackupproblem
      - alert: KvdStandbyBehind
        expr: max by (job) (kvd_standby_lag_seconds) > 60 or max by (job) (kvd_standby_diverged) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The standby {{ $labels.job }} is behind its source or has diverged"
          description: "Run kvctl status to see the cause and the next step."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdstandbybehind
      - alert: KvdStandbyLostRevisions
        expr: max by (job) (kvd_standby_lost_revisions - min_over_time(kvd_standby_lost_revisions[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "The history of the standby {{ $labels.job }} has a gap of {{ $value }} revisions"
          description: "The source compacted them before they arrived. Run kvctl standby status to see the gap."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdstandbylostrevisions
      - alert: KvdNothingToSpare
        expr: max by (job) (kvd_fragile_groups) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} raft groups of {{ $labels.job }} would lose quorum if one more member failed"
          description: "Do not stop any member. Run kvctl status to see which replicas are missing and what to do."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdnothingtospare
      - alert: KvdReplicasDiffer
        expr: increase(kvd_integrity_differences_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} found a replica that has diverged from the others"
          description: "The replica no longer serves requests. Check this member's log and run kvctl status."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdreplicasdiffer
      - alert: KvdRevisionRejected
        expr: increase(kvd_shard_revision_alarms_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} rejected a write because of its revision"
          description: "This indicates a bug in kvd. Save the logs of all members and report it."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdrevisionrejected
      - alert: KvdDiskSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m]))) > 0.5 and on (instance) kvd_server_version
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 fsync latency of {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: "Every write waits for an fsync. Check whether another workload uses the same disk."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvddiskslow
      - alert: KvdErrors
        expr: >-
          sum by (job) (rate(grpc_server_handled_total{grpc_code=~"Unavailable|Internal|DataLoss|Unknown"}[5m]) and on (instance) kvd_server_version)
          / sum by (job) (rate(grpc_server_handled_total[5m]) and on (instance) kvd_server_version) > 0.01
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests to {{ $labels.job }} are failing"
          description: "Run kvctl status to find unhealthy members, shards and disks."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvderrors
      - alert: KvdConnectionsNearLimit
        expr: kvd_client_connections / (kvd_client_connections_limit > 0) > 0.85
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its client connection limit"
          description: "Connections over the limit are rejected. Raise the file descriptor limit (LimitNOFILE)."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdconnectionsnearlimit
      - alert: KvdCertificateEnds
        expr: kvd_certificate_days_left < 14
        labels: {severity: warning}
        annotations:
          summary: "The certificate in {{ $labels.setting }} of {{ $labels.instance }} expires in {{ $value | humanize }} days"
          description: "Replace the file with a renewed certificate. Members reload it without a restart."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdcertificateends
      - alert: KvdVersionsDiffer
        expr: count by (job) (count by (job, server_version) (kvd_server_version)) > 1
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has been running {{ $value }} different versions for a day"
          description: "Finish the rolling upgrade. The new release's features stay disabled until all members run it."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdversionsdiffer
  # The host cluster exports these metrics, with one series per tenant member.
  - name: kvd-tenants
    rules:
      - alert: KvdTenantNotWritable
        expr: max by (job, tenant) (kvd_tenant_writable) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Tenant {{ $labels.tenant }} of {{ $labels.job }} cannot accept writes"
          description: "The tenant has no leader or has an active alarm. Run kvctl tenant show {{ $labels.tenant }}."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdtenantnotwritable
      - alert: KvdTenantBackupFailing
        expr: max by (job, tenant) (kvd_tenant_backup_failing) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The continuous backup of tenant {{ $labels.tenant }} of {{ $labels.job }} is behind or has a problem"
          description: "Run kvctl --tenant {{ $labels.tenant }} backup status to see why."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdtenantbackupfailing
      - alert: KvdTenantCertificateEnds
        expr: min by (job, tenant, certificate) (kvd_tenant_certificate_expiry_timestamp_seconds) - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of tenant {{ $labels.tenant }} expires within 14 days, has expired or cannot be loaded"
          description: "Run kvctl tenant show {{ $labels.tenant }}, and renew the certificate."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdtenantcertificateends
      - alert: KvdTenantQuotaNearlyUsed
        expr: max by (job, tenant) (kvd_tenant_bytes / (kvd_tenant_quota_bytes > 0)) > 0.85
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Tenant {{ $labels.tenant }} of {{ $labels.job }} uses {{ $value | humanizePercentage }} of its quota"
          description: "Writes are rejected at 100%. Compact the tenant's history, or raise its quota: kvctl tenant set {{ $labels.tenant }} --bytes SIZE."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdtenantquotanearlyused
      - alert: KvdTenantMemoryNearlyUsed
        expr: max by (job, instance) (kvd_tenant_memory_share_used_ratio) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is short of memory for the clients of its tenants"
          description: "A tenant uses {{ $value | humanizePercentage }} of its share. At 100%, new leases are rejected. Run kvctl status."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdtenantmemorynearlyused
  # These rules use kube-state-metrics to monitor the Helm chart's objects.
  - name: kvd-kubernetes
    rules:
      - alert: KvdPodPending
        expr: kube_pod_status_phase{phase="Pending"} > 0 and on (namespace, pod) kube_pod_container_resource_requests{container="kvd"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Pod {{ $labels.namespace }}/{{ $labels.pod }} is stuck in Pending"
          description: "Run kubectl describe pod to see why. Usually no node has enough capacity, or the volume or image is missing."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdpodpending
      - alert: KvdBackupFailed
        expr: >-
          kube_cronjob_status_last_schedule_time{cronjob=~".*kvd.*-backup"}
          unless on (namespace, cronjob) (kube_cronjob_status_last_successful_time >= on (namespace, cronjob) kube_cronjob_status_last_schedule_time)
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "The last backup of CronJob {{ $labels.namespace }}/{{ $labels.cronjob }} failed"
          description: "Check the logs of its jobs. Common causes are a full volume and a rejected certificate or user."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdbackupfailed
      - alert: KvdBackupMissed
        expr: time() - kube_cronjob_next_schedule_time{cronjob=~".*kvd.*-backup"} > 3600
        labels: {severity: warning}
        annotations:
          summary: "The backup of CronJob {{ $labels.namespace }}/{{ $labels.cronjob }} is more than an hour overdue"
          description: "Run kubectl describe cronjob to see why. An earlier job may still be running."
          runbook_url: https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#kvdbackupmissed

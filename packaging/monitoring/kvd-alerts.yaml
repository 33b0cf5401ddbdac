# Alerts for Prometheus. Each says what is wrong and what to do; `kvctl status` tells more.
groups:
  - name: kvd
    rules:
      - alert: KvdMemberDown
        expr: up == 0 and on (instance) last_over_time(kvd_server_version[1d])
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "The cluster works as long as a majority of its members does. See kvctl status."
      - alert: KvdMemberGone
        expr: sum by (job, Remote) (etcd_network_active_peers and on (instance) kvd_server_version) == 0
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "No member of {{ $labels.job }} has reached the member {{ $labels.Remote }} for a day"
          description: "Start it again, or remove it: kvctl member remove {{ $labels.Remote }}. Its replicas are made on others then."
      - alert: KvdNoLeader
        expr: etcd_server_has_leader == 0 and on (instance) kvd_server_version
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reaches no majority"
          description: "It answers no client. Are the other members up, and does it reach their peer ports?"
      - alert: KvdNoSpace
        expr: max by (job, alarm_type) (etcd_debugging_server_alarms{alarm_type="NOSPACE"} and on (instance) kvd_server_version) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} refuses writes: no room"
          description: "Compact, make room or raise --quota-backend-bytes, then kvctl alarm disarm."
      - alert: KvdQuotaNearlyUsed
        expr: etcd_mvcc_db_total_size_in_use_in_bytes / (etcd_server_quota_backend_bytes > 0) > 0.85 and on (instance) kvd_server_version
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota"
          description: "Writes are refused at 100 %. Compact, or raise --quota-backend-bytes."
      - alert: KvdReplicasDamaged
        expr: kvd_damaged_replicas > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} damaged replicas"
          description: "They are rebuilt from the others as soon as a majority answers. Look at the disk."
      - alert: KvdBackupBehind
        expr: kvd_backup_behind_seconds > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has stored nothing of the continuous backup for {{ $value | humanizeDuration }}"
          description: "kvctl backup status says why. Another member takes over where it can, and nothing is lost while history lasts."
      - alert: KvdNothingToSpare
        expr: max by (job) (kvd_fragile_groups) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} groups of {{ $labels.job }} could take no writes if one more member went"
          description: "Stop nobody. kvctl status says which replicas are missing, and what to do."
      - alert: KvdReplicasDiffer
        expr: increase(kvd_integrity_differences_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} found a replica that differs from the others"
          description: "It serves nobody any more. See the log of that member, and docs/recovery.md."
      - alert: KvdRevisionRejected
        expr: increase(kvd_shard_revision_alarms_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} rejected a write because of its revision"
          description: "This is a defect of kvd. Keep the logs of all members, and report it."
      - alert: KvdDiskSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m]))) > 0.5 and on (instance) kvd_server_version
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} for a sync (p99)"
          description: "Every write waits for syncs. Does anything else use that disk?"
      - alert: KvdErrors
        expr: >-
          sum by (job) (rate(grpc_server_handled_total{grpc_code=~"Unavailable|Internal|DataLoss|Unknown"}[5m]) and on (instance) kvd_server_version)
          / sum by (job) (rate(grpc_server_handled_total[5m]) and on (instance) kvd_server_version) > 0.01
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests of {{ $labels.job }} fail"
          description: "kvctl status names members, shards and disks that are not well."
      - alert: KvdConnectionsNearLimit
        expr: kvd_client_connections / (kvd_client_connections_limit > 0) > 0.85
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of the connections that it may have"
          description: "More are turned away. Raise the limit of file descriptors (LimitNOFILE)."
      - alert: KvdCertificateEnds
        expr: kvd_certificate_days_left < 14
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.setting }} of {{ $labels.instance }} ends in {{ $value | humanize }} days"
          description: "Put a new one in its place; members read it without a restart."
      - alert: KvdVersionsDiffer
        expr: count by (job) (count by (job, server_version) (kvd_server_version)) > 1
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has run {{ $value }} versions for a day"
          description: "End the upgrade: until then the cluster does not use what is new. See docs/upgrades.md."
  # What the first cluster tells of its tenants, with a series for each seat.
  - name: kvd-tenants
    rules:
      - alert: KvdTenantNotWritable
        expr: max by (job, tenant) (kvd_tenant_writable) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The tenant {{ $labels.tenant }} of {{ $labels.job }} takes no writes"
          description: "It has no leader, or an alarm. kvctl tenant show {{ $labels.tenant }} says which."
      - alert: KvdTenantQuotaNearlyUsed
        expr: max by (job, tenant) (kvd_tenant_bytes / (kvd_tenant_quota_bytes > 0)) > 0.85
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The tenant {{ $labels.tenant }} of {{ $labels.job }} uses {{ $value | humanizePercentage }} of its quota"
          description: "Writes are refused at 100 %. Have it compact, or raise the quota: kvctl tenant set {{ $labels.tenant }} --bytes SIZE."
  # What kube-state-metrics tells of the Helm chart's objects.
  - name: kvd-kubernetes
    rules:
      - alert: KvdPodPending
        expr: kube_pod_status_phase{phase="Pending"} > 0 and on (namespace, pod) kube_pod_container_resource_requests{container="kvd"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The pod {{ $labels.namespace }}/{{ $labels.pod }} does not start"
          description: "kubectl describe pod says why: no node has room for it, or its volume or image is missing."
      - alert: KvdBackupFailed
        expr: >-
          kube_cronjob_status_last_schedule_time{cronjob=~".*kvd.*-backup"}
          unless on (namespace, cronjob) (kube_cronjob_status_last_successful_time >= on (namespace, cronjob) kube_cronjob_status_last_schedule_time)
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "The last backup by {{ $labels.namespace }}/{{ $labels.cronjob }} did not succeed"
          description: "The logs of its jobs say why. Is the volume full, or the certificate or the user refused?"
      - alert: KvdBackupMissed
        expr: time() - kube_cronjob_next_schedule_time{cronjob=~".*kvd.*-backup"} > 3600
        labels: {severity: warning}
        annotations:
          summary: "The backup by {{ $labels.namespace }}/{{ $labels.cronjob }} was due an hour ago and did not begin"
          description: "kubectl describe cronjob says why. An earlier job may still run."

# promtool test rules grafana/prometheus/alerts_test.yml

rule_files:
  - alerts.yml

evaluation_interval: 15s

tests:
  - name: a group is without a leader only when no replica leads
    interval: 5s
    input_series:
      - series: 'enfilade_cluster_group_leader{job="enfilade", group="0", instance="a"}'
        values: "1x5 0x30"
      - series: 'enfilade_cluster_group_leader{job="enfilade", group="0", instance="b"}'
        values: "0x35"
      - series: 'enfilade_cluster_group_leader{job="enfilade", group="1", instance="a"}'
        values: "1x5 0x30"
      - series: 'enfilade_cluster_group_leader{job="enfilade", group="1", instance="b"}'
        values: "0x5 1x30"
    alert_rule_test:
      - eval_time: 20s
        alertname: EnfiladeGroupWithoutLeader
        exp_alerts: []
      - eval_time: 90s
        alertname: EnfiladeGroupWithoutLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: enfilade, group: "0"}
            exp_annotations:
              summary: "metadata group 0 has no leader"
              description: >-
                Its keys cannot be read or written. Start the enclosures that hold its replicas
                until a majority is running.
              runbook_url: docs/operations/alerts.md#enfiladegroupwithoutleader

  - name: few errors do not alarm and many do
    interval: 1m
    input_series:
      - series: 'enfilade_gateway_requests_total{job="enfilade", operation="PutObject"}'
        values: "0+1000x20"
      - series: >-
          enfilade_gateway_errors_total{job="enfilade", operation="PutObject", class="server"}
        values: "0+5x10 50+100x10"
    alert_rule_test:
      - eval_time: 9m
        alertname: EnfiladeServerErrors
        exp_alerts: []
      - eval_time: 19m
        alertname: EnfiladeServerErrors
        exp_alerts:
          - exp_labels: {severity: critical, job: enfilade}
            exp_annotations:
              summary: "10% of S3 requests fail with a server error"
              description: >-
                Check `enfilade status` and the gateway logs for the cause.
              runbook_url: docs/operations/alerts.md#enfiladeservererrors

  - name: refusals by a QoS limit are not server errors
    interval: 1m
    input_series:
      - series: 'enfilade_gateway_requests_total{job="enfilade", operation="PutObject"}'
        values: "0+1000x20"
      - series: >-
          enfilade_gateway_errors_total{job="enfilade", operation="PutObject", class="server"}
        values: "0+105x20"
      - series: 'enfilade_qos_refusals_total{job="enfilade", tenant="bucket/b"}'
        values: "0+100x20"
    alert_rule_test:
      - eval_time: 19m
        alertname: EnfiladeServerErrors
        exp_alerts: []

  - name: a drive without known capacity is not full
    interval: 5s
    input_series:
      - series: 'enfilade_storage_node_drive_used_bytes{job="enfilade", drive="a"}'
        values: "95x30"
      - series: 'enfilade_storage_node_drive_capacity_bytes{job="enfilade", drive="a"}'
        values: "0x30"
      - series: 'enfilade_storage_node_drive_used_bytes{job="enfilade", drive="b"}'
        values: "95x30"
      - series: 'enfilade_storage_node_drive_capacity_bytes{job="enfilade", drive="b"}'
        values: "100x30"
    alert_rule_test:
      - eval_time: 2m
        alertname: EnfiladeDriveFull
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade, drive: b}
            exp_annotations:
              summary: "drive b is 95% full"
              description: >-
                The drive gets no new volumes and refuses writes at 95%. Add capacity or delete
                objects.
              runbook_url: docs/operations/alerts.md#enfiladedrivefull

  - name: a drive is late with its scrub after two periods and not before
    interval: 1m
    input_series:
      - series: 'enfilade_storage_node_scrub_period_seconds{job="enfilade", instance="n"}'
        values: "600x40"
      - series: >-
          enfilade_storage_node_scrub_oldest_seconds{job="enfilade", instance="n", drive="a"}
        values: "0+60x40"
      - series: >-
          enfilade_storage_node_scrub_oldest_seconds{job="enfilade", instance="n", drive="b"}
        values: "900x40"
    alert_rule_test:
      - eval_time: 29m
        alertname: EnfiladeScrubLate
        exp_alerts: []
      - eval_time: 40m
        alertname: EnfiladeScrubLate
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade, instance: n, drive: a}
            exp_annotations:
              summary: "scrub of drive a on n is more than two periods old"
              description: >-
                Some data has not been verified for 40m 0s, so corruption may go undetected. The
                drive may be overloaded or failing.
              runbook_url: docs/operations/alerts.md#enfiladescrublate

  - name: EnfiladeUnhealthy fires and clears
    interval: 1m
    input_series:
      - series: 'enfilade_admin_healthy{job="enfilade"}'
        values: "0x40 1x5"
    alert_rule_test:
      - eval_time: 35m
        alertname: EnfiladeUnhealthy
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade}
            exp_annotations:
              summary: "the cluster is unhealthy"
              description: >-
                `enfilade status` lists the reasons.
              runbook_url: docs/operations/alerts.md#enfiladeunhealthy
      - eval_time: 42m
        alertname: EnfiladeUnhealthy
        exp_alerts: []

  - name: EnfiladeNotReady fires and clears
    interval: 1m
    input_series:
      - series: 'enfilade_admin_ready{job="enfilade", instance="n"}'
        values: "0x40 1x5"
    alert_rule_test:
      - eval_time: 35m
        alertname: EnfiladeNotReady
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade, instance: n}
            exp_annotations:
              summary: "n cannot serve requests"
              description: >-
                It is starting, cannot reach a metadata quorum, or sees too few drives. Check its
                log and its network.
              runbook_url: docs/operations/alerts.md#enfiladenotready
      - eval_time: 42m
        alertname: EnfiladeNotReady
        exp_alerts: []

  - name: EnfiladePortUnreachable fires and clears
    interval: 1m
    input_series:
      - series: 'enfilade_admin_unreachable_ports{job="enfilade", enclosure="6", port="data"}'
        values: "1x40 stale"
    alert_rule_test:
      - eval_time: 35m
        alertname: EnfiladePortUnreachable
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade, enclosure: "6", port: data}
            exp_annotations:
              summary: "the data port of enclosure 6 is unreachable"
              description: >-
                `enfilade status` names the address. Check that node, its firewall and the network.
              runbook_url: docs/operations/alerts.md#enfiladeportunreachable
      - eval_time: 42m
        alertname: EnfiladePortUnreachable
        exp_alerts: []

  - name: EnfiladeVolumesDegraded fires and clears
    interval: 1m
    input_series:
      - series: 'enfilade_admin_volumes{job="enfilade", health="degraded"}'
        values: "3x40 0x5"
    alert_rule_test:
      - eval_time: 35m
        alertname: EnfiladeVolumesDegraded
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade}
            exp_annotations:
              summary: "3 volumes are degraded"
              description: >-
                They are readable with reduced redundancy. `enfilade rebalance status` shows the
                repair, or what it is waiting for.
              runbook_url: docs/operations/alerts.md#enfiladevolumesdegraded
      - eval_time: 42m
        alertname: EnfiladeVolumesDegraded
        exp_alerts: []

  - name: EnfiladeVolumesAtRisk fires and clears
    interval: 1m
    input_series:
      - series: 'enfilade_admin_volumes{job="enfilade", health="at_risk"}'
        values: "3x40 0x5"
    alert_rule_test:
      - eval_time: 35m
        alertname: EnfiladeVolumesAtRisk
        exp_alerts:
          - exp_labels: {severity: critical, job: enfilade}
            exp_annotations:
              summary: "3 volumes have no redundancy left"
              description: >-
                One more failure makes them unreadable. Bring absent enclosures and drives back.
              runbook_url: docs/operations/alerts.md#enfiladevolumesatrisk
      - eval_time: 42m
        alertname: EnfiladeVolumesAtRisk
        exp_alerts: []

  - name: EnfiladeVolumesUnreadable fires and clears
    interval: 1m
    input_series:
      - series: 'enfilade_admin_volumes{job="enfilade", health="unreadable"}'
        values: "3x40 0x5"
    alert_rule_test:
      - eval_time: 35m
        alertname: EnfiladeVolumesUnreadable
        exp_alerts:
          - exp_labels: {severity: critical, job: enfilade}
            exp_annotations:
              summary: "3 volumes are unreadable"
              description: >-
                Bring absent enclosures and drives back. Do not replace or wipe them.
              runbook_url: docs/operations/alerts.md#enfiladevolumesunreadable
      - eval_time: 42m
        alertname: EnfiladeVolumesUnreadable
        exp_alerts: []

  - name: EnfiladeFragmentsNotRepaired fires and clears
    interval: 1m
    input_series:
      - series: 'enfilade_admin_ledger_rows{job="enfilade"}'
        values: "3x40 0x5"
    alert_rule_test:
      - eval_time: 35m
        alertname: EnfiladeFragmentsNotRepaired
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade}
            exp_annotations:
              summary: "3 ranges of fragments are missing or corrupt"
              description: >-
                The repair ledger has not been empty for 30 minutes. `enfilade volume ledger` lists
                the entries.
              runbook_url: docs/operations/alerts.md#enfiladefragmentsnotrepaired
      - eval_time: 42m
        alertname: EnfiladeFragmentsNotRepaired
        exp_alerts: []

  - name: EnfiladeClusterFillingUp fires and clears
    interval: 1m
    input_series:
      - series: 'enfilade_admin_days_until_full{job="enfilade"}'
        values: "20x70 200x5"
      - series: 'enfilade_admin_findings{job="enfilade",code="filling_up",severity="warning"}'
        values: "1x70 0x5"
    alert_rule_test:
      - eval_time: 65m
        alertname: EnfiladeClusterFillingUp
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade}
            exp_annotations:
              summary: "the cluster will be full in 20 days"
              description: >-
                `enfilade status` shows the growth, and the space that one more enclosure adds.
              runbook_url: docs/operations/alerts.md#enfiladeclusterfillingup
      - eval_time: 72m
        alertname: EnfiladeClusterFillingUp
        exp_alerts: []

  - name: EnfiladeCertificateExpiring fires and clears
    interval: 1m
    input_series:
      - series: 'enfilade_admin_findings{job="enfilade",code="certificate_expiring"}'
        values: "1x20 0x5"
    alert_rule_test:
      - eval_time: 11m
        alertname: EnfiladeCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade}
            exp_annotations:
              summary: "a certificate for clients expires soon"
              description: >-
                `enfilade status` names it and its date. Replace it before then.
              runbook_url: docs/operations/alerts.md#enfiladecertificateexpiring
      - eval_time: 22m
        alertname: EnfiladeCertificateExpiring
        exp_alerts: []

  - name: EnfiladeCertificateInvalid fires and clears
    interval: 1m
    input_series:
      - series: 'enfilade_admin_findings{job="enfilade",code="certificate_invalid"}'
        values: "1x20 0x5"
    alert_rule_test:
      - eval_time: 2m
        alertname: EnfiladeCertificateInvalid
        exp_alerts:
          - exp_labels: {severity: critical, job: enfilade}
            exp_annotations:
              summary: "clients refuse a certificate of the cluster"
              description: >-
                `enfilade status` names it and the cause.
              runbook_url: docs/operations/alerts.md#enfiladecertificateinvalid
      - eval_time: 22m
        alertname: EnfiladeCertificateInvalid
        exp_alerts: []

  - name: EnfiladeClusterFull fires and clears
    interval: 1m
    input_series:
      - series: 'enfilade_admin_full{job="enfilade"}'
        values: "1x40 0x5"
    alert_rule_test:
      - eval_time: 35m
        alertname: EnfiladeClusterFull
        exp_alerts:
          - exp_labels: {severity: critical, job: enfilade}
            exp_annotations:
              summary: "the cluster is full and refuses writes"
              description: >-
                Delete objects or add drives. `enfilade status` shows the reclaimable space.
              runbook_url: docs/operations/alerts.md#enfiladeclusterfull
      - eval_time: 42m
        alertname: EnfiladeClusterFull
        exp_alerts: []

  - name: EnfiladeDeliveryBacklog fires and clears
    interval: 1m
    input_series:
      - series: 'enfilade_gateway_queue_oldest_seconds{job="enfilade",queue="replication",remote="DR"}'
        values: "1000x10 0x5"
    alert_rule_test:
      - eval_time: 5m
        alertname: EnfiladeDeliveryBacklog
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade, queue: replication, remote: DR}
            exp_annotations:
              summary: "The replication queue of DR is more than 15 minutes behind"
              description: >-
                `enfilade job list` shows the backlog and its cause.
              runbook_url: docs/operations/alerts.md#enfiladedeliverybacklog
      - eval_time: 12m
        alertname: EnfiladeDeliveryBacklog
        exp_alerts: []

  - name: EnfiladeEntriesFailing fires and clears
    interval: 1m
    input_series:
      - series: 'enfilade_gateway_queue_failing_entries{job="enfilade",queue="replication",remote="DR"}'
        values: "2x20 0x5"
    alert_rule_test:
      - eval_time: 10m
        alertname: EnfiladeEntriesFailing
        exp_alerts: []
      - eval_time: 16m
        alertname: EnfiladeEntriesFailing
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade, queue: replication, remote: DR}
            exp_annotations:
              summary: "2 entries of the replication queue keep failing"
              description: >-
                They were set aside. `enfilade job entries` lists their objects and causes.
              runbook_url: docs/operations/alerts.md#enfiladeentriesfailing
      - eval_time: 23m
        alertname: EnfiladeEntriesFailing
        exp_alerts: []

  - name: EnfiladeDeliveryFailures fires and clears
    interval: 1m
    input_series:
      - series: 'enfilade_gateway_job_failures_total{job="enfilade",kind="replication"}'
        values: "0x4 2x80"
    alert_rule_test:
      - eval_time: 10m
        alertname: EnfiladeDeliveryFailures
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade, kind: replication}
            exp_annotations:
              summary: "Some replication deliveries failed and are not retried"
              description: >-
                `enfilade job show` names the first objects and the causes.
              runbook_url: docs/operations/alerts.md#enfiladedeliveryfailures
      - eval_time: 75m
        alertname: EnfiladeDeliveryFailures
        exp_alerts: []

  - name: EnfiladeDeliveryOverflow fires and clears
    interval: 1m
    input_series:
      - series: 'enfilade_gateway_queue_dropped_entries{job="enfilade",queue="replication",remote="DR"}'
        values: "5x10 0x5"
    alert_rule_test:
      - eval_time: 5m
        alertname: EnfiladeDeliveryOverflow
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade, queue: replication, remote: DR}
            exp_annotations:
              summary: "The replication queue of DR is full and drops entries"
              description: >-
                Restore the remote. Dropped events and permanent deletes are not repeated.
              runbook_url: docs/operations/alerts.md#enfiladedeliveryoverflow
      - eval_time: 12m
        alertname: EnfiladeDeliveryOverflow
        exp_alerts: []

  - name: EnfiladeWrongBlob fires and clears
    interval: 1m
    input_series:
      - series: 'enfilade_admin_wrong_blobs{job="enfilade"}'
        values: "3x40 0x5"
    alert_rule_test:
      - eval_time: 35m
        alertname: EnfiladeWrongBlob
        exp_alerts:
          - exp_labels: {severity: critical, job: enfilade}
            exp_annotations:
              summary: "3 stored blobs are corrupt and cannot be repaired"
              description: >-
                The node logs name the objects. Upload them again from another copy, and keep the
                drives for analysis.
              runbook_url: docs/operations/alerts.md#enfiladewrongblob
      - eval_time: 42m
        alertname: EnfiladeWrongBlob
        exp_alerts: []

  - name: EnfiladeMetadataBackupOld fires and clears, and is silent when backups are off
    interval: 1m
    input_series:
      - series: 'enfilade_cluster_backup_timestamp_seconds{job="enfilade"}'
        values: "0x40 2400x5"
      - series: 'enfilade_cluster_backup_interval_seconds{job="enfilade"}'
        values: "60x45"
      - series: 'enfilade_cluster_backup_timestamp_seconds{job="off"}'
        values: "0x45"
      - series: 'enfilade_cluster_backup_interval_seconds{job="off"}'
        values: "0x45"
    alert_rule_test:
      - eval_time: 35m
        alertname: EnfiladeMetadataBackupOld
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade}
            exp_annotations:
              summary: "the newest metadata backup is older than three intervals"
              description: >-
                Scheduled backups are failing or not running. The node logs give the cause.
              runbook_url: docs/operations/alerts.md#enfilademetadatabackupold
      - eval_time: 42m
        alertname: EnfiladeMetadataBackupOld
        exp_alerts: []

  - name: EnfiladeMetadataBackupFailing fires for repeated failures, but not for one
    interval: 1m
    input_series:
      - series: 'enfilade_cluster_backup_failures_total{enclosure="1"}'
        values: "0+12x20 240x20"
      - series: 'enfilade_cluster_backup_failures_total{enclosure="2"}'
        values: "0x10 1x30"
    alert_rule_test:
      - eval_time: 14m
        alertname: EnfiladeMetadataBackupFailing
        exp_alerts:
          - exp_labels: {severity: warning, enclosure: "1"}
            exp_annotations:
              summary: "metadata backups or saved changes of enclosure 1 keep failing"
              description: >-
                A restore would lose recent writes. The node's log gives the cause.
              runbook_url: docs/operations/alerts.md#enfilademetadatabackupfailing
      - eval_time: 30m
        alertname: EnfiladeMetadataBackupFailing
        exp_alerts: []

  - name: EnfiladeJobFailing fires for repeated retries, but not for one
    interval: 1m
    input_series:
      - series: 'enfilade_gateway_job_retries_total{job="enfilade", instance="n", kind="migrate"}'
        values: "0 1x29 2+2x30"
    alert_rule_test:
      - eval_time: 20m
        alertname: EnfiladeJobFailing
        exp_alerts: []
      - eval_time: 50m
        alertname: EnfiladeJobFailing
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade, kind: migrate}
            exp_annotations:
              summary: "migrate jobs are failing"
              description: Run enfilade job list, and enfilade job show for the cause.
              runbook_url: docs/operations/alerts.md#enfiladejobfailing

  - name: EnfiladeWorkerUnhealthy fires after a panic and clears
    interval: 1m
    input_series:
      - series: 'enfilade_cluster_worker_up{job="enfilade", instance="n", worker="repair"}'
        values: "1x60"
      - series: >-
          enfilade_cluster_worker_panics_total{job="enfilade", instance="n", worker="repair"}
        values: "0x20 1x39"
    alert_rule_test:
      - eval_time: 19m
        alertname: EnfiladeWorkerUnhealthy
        exp_alerts: []
      - eval_time: 25m
        alertname: EnfiladeWorkerUnhealthy
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade, instance: n, worker: repair}
            exp_annotations:
              summary: "background worker repair on n panicked"
              description: >-
                The worker is restarted automatically with backoff. Find the panic in the log of the
                process and report it.
              runbook_url: docs/operations/alerts.md#enfiladeworkerunhealthy
      - eval_time: 40m
        alertname: EnfiladeWorkerUnhealthy
        exp_alerts: []

  - name: EnfiladeWorkerUnhealthy fires while a worker is down
    interval: 1m
    input_series:
      - series: 'enfilade_cluster_worker_up{job="enfilade", instance="n", worker="scrub"}'
        values: "0x5 1x5"
    alert_rule_test:
      - eval_time: 3m
        alertname: EnfiladeWorkerUnhealthy
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade, instance: n, worker: scrub}
            exp_annotations:
              summary: "background worker scrub on n panicked"
              description: >-
                The worker is restarted automatically with backoff. Find the panic in the log of the
                process and report it.
              runbook_url: docs/operations/alerts.md#enfiladeworkerunhealthy
      - eval_time: 8m
        alertname: EnfiladeWorkerUnhealthy
        exp_alerts: []

  - name: EnfiladeKeyMissing fires for a lost key, but not during a rotation
    interval: 1m
    input_series:
      - series: 'enfilade_keyring_missing_keys{job="enfilade", instance="n"}'
        values: "0 1 0 1x5"
    alert_rule_test:
      - eval_time: 1m
        alertname: EnfiladeKeyMissing
        exp_alerts: []
      - eval_time: 6m
        alertname: EnfiladeKeyMissing
        exp_alerts:
          - exp_labels: {severity: critical, job: enfilade, instance: n}
            exp_annotations:
              summary: "n lacks 1 master keys"
              description: >-
                Start an enclosure that holds the keys, or run `enfilade keyring import`.
              runbook_url: docs/operations/alerts.md#enfiladekeymissing

  - name: EnfiladeRemoteDown fires only while its condition holds
    interval: 1m
    input_series:
      - series: 'enfilade_remote_up{job="enfilade", instance="n", remote="COLD"}'
        values: "1 0x5"
    alert_rule_test:
      - eval_time: 0m
        alertname: EnfiladeRemoteDown
        exp_alerts: []
      - eval_time: 5m
        alertname: EnfiladeRemoteDown
        exp_alerts:
          - exp_labels: {severity: critical, job: enfilade, instance: n, remote: COLD}
            exp_annotations:
              summary: "n cannot use the remote COLD"
              description: >-
                `enfilade tier list` or `enfilade remote list` shows the error.
              runbook_url: docs/operations/alerts.md#enfiladeremotedown

  - name: EnfiladeRemoteErrors fires only while its condition holds
    interval: 1m
    input_series:
      - series: 'enfilade_remote_errors_total{job="enfilade", instance="n", remote="COLD"}'
        values: "0+5x5"
      - series: 'enfilade_remote_up{job="enfilade", instance="n", remote="COLD"}'
        values: "1x5"
    alert_rule_test:
      - eval_time: 0m
        alertname: EnfiladeRemoteErrors
        exp_alerts: []
      - eval_time: 5m
        alertname: EnfiladeRemoteErrors
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade, instance: n, remote: COLD}
            exp_annotations:
              summary: "the remote COLD fails intermittently for n"
              description: >-
                It is slow, throttling or returning wrong bytes. The gateway's log has the errors.
              runbook_url: docs/operations/alerts.md#enfiladeremoteerrors

  - name: EnfiladeTierDamaged fires only while its condition holds
    interval: 1m
    input_series:
      - series: 'enfilade_remote_damaged_copies{job="enfilade", instance="n", remote="COLD"}'
        values: "0 1x5"
    alert_rule_test:
      - eval_time: 0m
        alertname: EnfiladeTierDamaged
        exp_alerts: []
      - eval_time: 5m
        alertname: EnfiladeTierDamaged
        exp_alerts:
          - exp_labels: {severity: critical, job: enfilade, remote: COLD}
            exp_annotations:
              summary: "tier COLD has missing or changed copies"
              description: >-
                Run `enfilade tier audit TIER --repair`.
              runbook_url: docs/operations/alerts.md#enfiladetierdamaged

  - name: EnfiladeTierReadOnly fires only while its condition holds
    interval: 1m
    input_series:
      - series: 'enfilade_remote_owned{job="enfilade", instance="n", remote="COLD"}'
        values: "1 0x5"
    alert_rule_test:
      - eval_time: 0m
        alertname: EnfiladeTierReadOnly
        exp_alerts: []
      - eval_time: 5m
        alertname: EnfiladeTierReadOnly
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade, remote: COLD}
            exp_annotations:
              summary: "tier COLD belongs to another cluster or incarnation"
              description: >-
                Nothing is migrated to it or deleted from it. See `enfilade tier claim --help`.
              runbook_url: docs/operations/alerts.md#enfiladetierreadonly

  - name: a process is down after 30 seconds, and other jobs are ignored
    interval: 1m
    input_series:
      - series: 'up{job="enfilade", instance="a"}'
        values: "1 1 0 0 0 1"
      - series: 'up{job="other", instance="a"}'
        values: "0x5"
    alert_rule_test:
      - eval_time: 2m
        alertname: EnfiladeProcessDown
        exp_alerts: []
      - eval_time: 3m
        alertname: EnfiladeProcessDown
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade, instance: a}
            exp_annotations:
              summary: "a is down"
              description: >-
                Prometheus cannot scrape this process. Run `enfilade status` to see how many more
                failures the cluster tolerates.
              runbook_url: docs/operations/alerts.md#enfiladeprocessdown
      - eval_time: 5m
        alertname: EnfiladeProcessDown
        exp_alerts: []

  - name: a job without targets alarms until one is discovered
    interval: 1m
    input_series:
      - series: 'up{job="enfilade", instance="a"}'
        values: "_x5 0 1"
    alert_rule_test:
      - eval_time: 1m
        alertname: EnfiladeNoTargets
        exp_alerts: []
      - eval_time: 3m
        alertname: EnfiladeNoTargets
        exp_alerts:
          - exp_labels: {severity: critical, job: enfilade}
            exp_annotations:
              summary: "Prometheus has discovered no Enfilade process"
              description: >-
                The cluster is down, or the service discovery URLs of the scrape configuration are
                wrong. No other alert can fire.
              runbook_url: docs/operations/alerts.md#enfiladenotargets
      - eval_time: 6m
        alertname: EnfiladeNoTargets
        exp_alerts: []

  - name: a stopped replica alarms at once
    interval: 1m
    input_series:
      - series: 'enfilade_cluster_group_stopped{job="enfilade", instance="a", group="3"}'
        values: "0 0 1"
    alert_rule_test:
      - eval_time: 1m
        alertname: EnfiladeReplicaStopped
        exp_alerts: []
      - eval_time: 2m
        alertname: EnfiladeReplicaStopped
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, group: "3"}
            exp_annotations:
              summary: "the replica of metadata group 3 on a stopped"
              description: >-
                Its storage failed, or it cannot decode a committed command. Check the log of the
                process. The group stays available while a majority of its replicas runs.
              runbook_url: docs/operations/alerts.md#enfiladereplicastopped

  - name: a tight metadata device warns until it is full
    interval: 1m
    input_series:
      - series: 'enfilade_cluster_device_room{job="enfilade", instance="a"}'
        values: "0 1 1 1 2"
    alert_rule_test:
      - eval_time: 1m
        alertname: EnfiladeMetadataDeviceTight
        exp_alerts: []
      - eval_time: 3m
        alertname: EnfiladeMetadataDeviceTight
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "the metadata device of a is nearly full"
              description: >-
                Writes are refused at 90%. Run `enfilade meta move-inline --days 0`, delete objects
                or enlarge the metadata device.
              runbook_url: docs/operations/alerts.md#enfilademetadatadevicetight
      - eval_time: 4m
        alertname: EnfiladeMetadataDeviceTight
        exp_alerts: []

  - name: a full metadata device alarms, and a tight one does not
    interval: 1m
    input_series:
      - series: 'enfilade_cluster_device_room{job="enfilade", instance="a"}'
        values: "1 1 2"
    alert_rule_test:
      - eval_time: 1m
        alertname: EnfiladeMetadataDeviceFull
        exp_alerts: []
      - eval_time: 2m
        alertname: EnfiladeMetadataDeviceFull
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: "the metadata device of a is full and writes are refused"
              description: >-
                Reads and deletes continue. Delete objects, enlarge the device, or move its replicas
                with `enfilade partition move`.
              runbook_url: docs/operations/alerts.md#enfilademetadatadevicefull

  - name: a drive that is gone alarms until it is replaced
    interval: 1m
    input_series:
      - series: >-
          enfilade_storage_node_drive_state{job="enfilade", instance="a", drive="d", state="gone"}
        values: "0 0 1 stale"
      - series: >-
          enfilade_storage_node_drive_state{job="enfilade", instance="a", drive="d", state="healthy"}
        values: "1 1 0 stale"
    alert_rule_test:
      - eval_time: 1m
        alertname: EnfiladeDriveFailing
        exp_alerts: []
      - eval_time: 2m
        alertname: EnfiladeDriveFailing
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade, instance: a, drive: d, state: gone}
            exp_annotations:
              summary: "drive d on a is gone"
              description: >-
                The drive accepts no writes. The node tries to reopen it automatically. If it does
                not recover, run `enfilade drive replace`.
              runbook_url: docs/operations/alerts.md#enfiladedrivefailing
      - eval_time: 3m
        alertname: EnfiladeDriveFailing
        exp_alerts: []

  - name: a foreign drive alarms
    interval: 1m
    input_series:
      - series: >-
          enfilade_storage_node_drive_state{job="enfilade", instance="a", drive="d", state="foreign"}
        values: "0 0 1"
      - series: >-
          enfilade_storage_node_drive_state{job="enfilade", instance="a", drive="d", state="gone"}
        values: "1 1 0"
    alert_rule_test:
      - eval_time: 1m
        alertname: EnfiladeDriveForeign
        exp_alerts: []
      - eval_time: 2m
        alertname: EnfiladeDriveForeign
        exp_alerts:
          - exp_labels: {severity: critical, job: enfilade, instance: a, drive: d, state: foreign}
            exp_annotations:
              summary: "a different drive or a copy is mounted in place of drive d on a"
              description: >-
                The drive is not served. `enfilade drive list` gives the reason. If two drives have
                the same UUID, remove the copy.
              runbook_url: docs/operations/alerts.md#enfiladedriveforeign

  - name: a drive alarms after it has been slow for 10 minutes
    interval: 1m
    input_series:
      - series: >-
          enfilade_storage_node_drive_state{job="enfilade", instance="a", drive="d", state="slow"}
        values: "0 1x15"
    alert_rule_test:
      - eval_time: 10m
        alertname: EnfiladeDriveSlow
        exp_alerts: []
      - eval_time: 12m
        alertname: EnfiladeDriveSlow
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade, instance: a, drive: d, state: slow}
            exp_annotations:
              summary: "drive d on a is slow"
              description: >-
                It gets no new volumes, and its open volumes are suspended or sealed. Check the
                device, and drain it if it stays slow.
              runbook_url: docs/operations/alerts.md#enfiladedriveslow

  - name: a wrong fragment alarms for an hour
    interval: 1m
    input_series:
      - series: 'enfilade_storage_node_wrong_fragments_total{job="enfilade", instance="a"}'
        values: "0x4 1x70"
    alert_rule_test:
      - eval_time: 4m
        alertname: EnfiladeWrongFragments
        exp_alerts: []
      - eval_time: 50m
        alertname: EnfiladeWrongFragments
        exp_alerts:
          - exp_labels: {severity: critical, job: enfilade, instance: a}
            exp_annotations:
              summary: "a found silently corrupted fragments with valid checksums"
              description: >-
                The fragments are rebuilt automatically. The cause is faulty memory or a software
                bug, not a drive. The log of the node names the blob.
              runbook_url: docs/operations/alerts.md#enfiladewrongfragments
      - eval_time: 70m
        alertname: EnfiladeWrongFragments
        exp_alerts: []

  - name: lost records alarm
    interval: 1m
    input_series:
      - series: >-
          enfilade_storage_node_drive_damaged_places{job="enfilade", instance="a", drive="d"}
        values: "0 0 2"
    alert_rule_test:
      - eval_time: 1m
        alertname: EnfiladeDriveDamaged
        exp_alerts: []
      - eval_time: 2m
        alertname: EnfiladeDriveDamaged
        exp_alerts:
          - exp_labels: {severity: critical, job: enfilade, instance: a, drive: d}
            exp_annotations:
              summary: "drive d on a lost synced records"
              description: >-
                Synced records are unreadable in 2 places of its logs. Reads use parity instead.
                Drain and replace the drive.
              runbook_url: docs/operations/alerts.md#enfiladedrivedamaged

  - name: a corrupt fragment alarms for 10 minutes
    interval: 1m
    input_series:
      - series: 'enfilade_storage_node_corrupt_fragments_total{job="enfilade", instance="a"}'
        values: "3x4 4x20"
    alert_rule_test:
      - eval_time: 4m
        alertname: EnfiladeCorruptFragments
        exp_alerts: []
      - eval_time: 6m
        alertname: EnfiladeCorruptFragments
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade, instance: a}
            exp_annotations:
              summary: "a found corrupt fragments"
              description: >-
                Clients received correct data, decoded from parity. Check `enfilade drive list`; a
                drive may be failing.
              runbook_url: docs/operations/alerts.md#enfiladecorruptfragments
      - eval_time: 20m
        alertname: EnfiladeCorruptFragments
        exp_alerts: []

  - name: a read of a damaged copy alarms for 10 minutes
    interval: 1m
    input_series:
      - series: 'enfilade_gateway_tier_damaged_reads_total{job="enfilade", instance="a"}'
        values: "0x4 1x20"
    alert_rule_test:
      - eval_time: 4m
        alertname: EnfiladeTierReadDamaged
        exp_alerts: []
      - eval_time: 6m
        alertname: EnfiladeTierReadDamaged
        exp_alerts:
          - exp_labels: {severity: critical, job: enfilade, instance: a}
            exp_annotations:
              summary: "a found a copy on a tier missing or altered"
              description: >-
                The gateway's log names the tier and the key. Run `enfilade tier audit TIER
                --repair`.
              runbook_url: docs/operations/alerts.md#enfiladetierreaddamaged
      - eval_time: 20m
        alertname: EnfiladeTierReadDamaged
        exp_alerts: []

  - name: a blob mismatch alarms for 10 minutes
    interval: 1m
    input_series:
      - series: 'enfilade_gateway_blob_mismatches_total{job="enfilade", instance="a"}'
        values: "0x4 1x20"
    alert_rule_test:
      - eval_time: 4m
        alertname: EnfiladeBlobMismatch
        exp_alerts: []
      - eval_time: 6m
        alertname: EnfiladeBlobMismatch
        exp_alerts:
          - exp_labels: {severity: critical, job: enfilade, instance: a}
            exp_annotations:
              summary: "objects read through a do not match their recorded checksum"
              description: >-
                All fragment checksums were valid, but the whole object is corrupt. This indicates
                faulty memory or a software bug. Save the logs and report it.
              runbook_url: docs/operations/alerts.md#enfiladeblobmismatch
      - eval_time: 20m
        alertname: EnfiladeBlobMismatch
        exp_alerts: []

  - name: thin writes alarm only if they continue
    interval: 1m
    input_series:
      - series: 'enfilade_gateway_thin_bytes_total{job="enfilade", instance="a"}'
        values: "0 100x19 200+100x20"
    alert_rule_test:
      - eval_time: 15m
        alertname: EnfiladeThinWrites
        exp_alerts: []
      - eval_time: 35m
        alertname: EnfiladeThinWrites
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade}
            exp_annotations:
              summary: "objects are being written with reduced redundancy"
              description: >-
                Too few drives are healthy to fill every member of a volume. Restore or add drives.
              runbook_url: docs/operations/alerts.md#enfiladethinwrites

  - name: a replica change alarms after 30 minutes
    interval: 1m
    input_series:
      - series: 'enfilade_cluster_replica_changes{job="enfilade", instance="a"}'
        values: "1x35"
      - series: 'enfilade_cluster_replica_changes{job="enfilade", instance="b"}'
        values: "0x35"
    alert_rule_test:
      - eval_time: 29m
        alertname: EnfiladeReplicasStuck
        exp_alerts: []
      - eval_time: 31m
        alertname: EnfiladeReplicasStuck
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade}
            exp_annotations:
              summary: "a metadata replica change has been running for 30 minutes"
              description: >-
                A new replica is unreachable or is not catching up. `enfilade partition list` shows
                the group and the target enclosures.
              runbook_url: docs/operations/alerts.md#enfiladereplicasstuck

  - name: a restored cluster alarms only while it is read-only
    interval: 1m
    input_series:
      - series: 'enfilade_cluster_recovery{job="enfilade", instance="a"}'
        values: "0 1 1 2"
    alert_rule_test:
      - eval_time: 0m
        alertname: EnfiladeRecovering
        exp_alerts: []
      - eval_time: 2m
        alertname: EnfiladeRecovering
        exp_alerts:
          - exp_labels: {severity: critical, job: enfilade}
            exp_annotations:
              summary: "the cluster was restored from a backup and is read-only"
              description: >-
                Review `enfilade meta restore status`, then run `enfilade meta restore finish` to
                accept writes again.
              runbook_url: docs/operations/alerts.md#enfiladerecovering
      - eval_time: 3m
        alertname: EnfiladeRecovering
        exp_alerts: []

  - name: blocked rebuilds alarm
    interval: 1m
    input_series:
      - series: 'enfilade_cluster_braked_enclosures{job="enfilade", instance="a"}'
        values: "0 3x3"
      - series: 'enfilade_cluster_braked_enclosures{job="enfilade", instance="b"}'
        values: "0x4"
    alert_rule_test:
      - eval_time: 1m
        alertname: EnfiladeBrake
        exp_alerts: []
      - eval_time: 3m
        alertname: EnfiladeBrake
        exp_alerts:
          - exp_labels: {severity: critical, job: enfilade}
            exp_annotations:
              summary: "automatic rebuild is blocked for 3 unresponsive enclosures"
              description: >-
                Too much capacity, or a whole chain, failed at once. Bring the enclosures back, or
                start the rebuild with `enfilade enclosure out`.
              runbook_url: docs/operations/alerts.md#enfiladebrake

  - name: a lasting shortfall alarms
    interval: 1m
    input_series:
      - series: 'enfilade_cluster_shortfall_bytes{job="enfilade", instance="a"}'
        values: "0 2147483648x8"
    alert_rule_test:
      - eval_time: 5m
        alertname: EnfiladeNoRoomForRepair
        exp_alerts: []
      - eval_time: 7m
        alertname: EnfiladeNoRoomForRepair
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade}
            exp_annotations:
              summary: "there is not enough free space to rebuild a lost enclosure"
              description: >-
                The other enclosures would be short by 2GiB. Add an enclosure or delete objects.
              runbook_url: docs/operations/alerts.md#enfiladenoroomforrepair

  - name: a replica alarms when it is more than 10000 entries behind
    interval: 1m
    input_series:
      - series: 'enfilade_cluster_group_log_index{job="enfilade", instance="a", group="3"}'
        values: "10100x4 20100x4"
      - series: 'enfilade_cluster_group_applied_index{job="enfilade", instance="a", group="3"}'
        values: "100x9"
    alert_rule_test:
      - eval_time: 4m
        alertname: EnfiladeReplicaBehind
        exp_alerts: []
      - eval_time: 8m
        alertname: EnfiladeReplicaBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade, instance: a, group: "3"}
            exp_annotations:
              summary: "the replica of metadata group 3 on a is lagging"
              description: >-
                20000 log entries are not applied yet. Check the CPU load and the metadata device.
              runbook_url: docs/operations/alerts.md#enfiladereplicabehind

  - name: dropped audit lines alarm for 10 minutes, and only on their gateway
    interval: 1m
    input_series:
      - series: 'enfilade_audit_dropped_lines_total{job="enfilade", instance="a"}'
        values: "0x4 7x15"
      - series: 'enfilade_audit_dropped_lines_total{job="enfilade", instance="b"}'
        values: "3x20"
    alert_rule_test:
      - eval_time: 4m
        alertname: EnfiladeAuditLinesDropped
        exp_alerts: []
      - eval_time: 6m
        alertname: EnfiladeAuditLinesDropped
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade, instance: a}
            exp_annotations:
              summary: "the audit log of a is missing requests"
              description: >-
                Its file system is full, failing or too slow. The gateway's log gives the cause.
              runbook_url: docs/operations/alerts.md#enfiladeauditlinesdropped
      - eval_time: 17m
        alertname: EnfiladeAuditLinesDropped
        exp_alerts: []

  - name: a failing Vault alarms after 2 minutes, and a passing fault does not
    interval: 1m
    input_series:
      - series: 'enfilade_vault_failing{job="enfilade", instance="a"}'
        values: "0 1x4 0x2"
      - series: 'enfilade_vault_failing{job="enfilade", instance="b"}'
        values: "0x3 1 0x3"
    alert_rule_test:
      - eval_time: 2m
        alertname: EnfiladeVaultFailing
        exp_alerts: []
      - eval_time: 4m
        alertname: EnfiladeVaultFailing
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade, instance: a}
            exp_annotations:
              summary: "a cannot use Vault or renew its token"
              description: >-
                Objects with Vault's keys may be unavailable. `enfilade status` gives the cause.
              runbook_url: docs/operations/alerts.md#enfiladevaultfailing
      - eval_time: 7m
        alertname: EnfiladeVaultFailing
        exp_alerts: []

  - name: a key with too few holders alarms after 10 minutes
    interval: 1m
    input_series:
      - series: 'enfilade_keyring_under_replicated_keys{job="enfilade", instance="a"}'
        values: "2x12"
    alert_rule_test:
      - eval_time: 9m
        alertname: EnfiladeKeyUnderReplicated
        exp_alerts: []
      - eval_time: 11m
        alertname: EnfiladeKeyUnderReplicated
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade}
            exp_annotations:
              summary: "2 master keys have too few holders"
              description: "Bring enclosures back, and check that you have a current key backup."
              runbook_url: docs/operations/alerts.md#enfiladekeyunderreplicated

  - name: a class alarms after 30 minutes below its intent, and after 2 without writes
    interval: 1m
    input_series:
      - series: 'enfilade_class_intent_met{job="enfilade", instance="a", class="WIDE"}'
        values: "0x35 1x5"
      - series: 'enfilade_class_intent_met{job="enfilade", instance="a", class="STANDARD"}'
        values: "1x41"
      - series: 'enfilade_class_writable{job="enfilade", instance="a", class="WIDE"}'
        values: "0x4 1x5"
      - series: 'enfilade_class_writable{job="enfilade", instance="a", class="STANDARD"}'
        values: "1x10"
    alert_rule_test:
      - eval_time: 29m
        alertname: EnfiladeClassBelowIntent
        exp_alerts: []
      - eval_time: 31m
        alertname: EnfiladeClassBelowIntent
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade, class: WIDE}
            exp_annotations:
              summary: "storage class WIDE does not meet its intent"
              description: "`enfilade class list` says what is missing."
              runbook_url: docs/operations/alerts.md#enfiladeclassbelowintent
      - eval_time: 37m
        alertname: EnfiladeClassBelowIntent
        exp_alerts: []
      - eval_time: 1m
        alertname: EnfiladeClassUnwritable
        exp_alerts: []
      - eval_time: 3m
        alertname: EnfiladeClassUnwritable
        exp_alerts:
          - exp_labels: {severity: critical, job: enfilade, class: WIDE}
            exp_annotations:
              summary: "storage class WIDE cannot take writes"
              description: "Its drives are full, or too few of them are in service."
              runbook_url: docs/operations/alerts.md#enfiladeclassunwritable

  - name: either resource of a quota alarms from 90 %, unless its limit is 0
    interval: 1m
    input_series:
      - series: 'enfilade_quota_used_bytes{job="enfilade", scope="bucket", name="big"}'
        values: "90x12"
      - series: 'enfilade_quota_limit_bytes{job="enfilade", scope="bucket", name="big"}'
        values: "100x12"
      - series: 'enfilade_quota_used_bytes{job="enfilade", scope="user", name="many"}'
        values: "1x12"
      - series: 'enfilade_quota_limit_bytes{job="enfilade", scope="user", name="many"}'
        values: "100x12"
      - series: 'enfilade_quota_used_objects{job="enfilade", scope="user", name="many"}'
        values: "19x12"
      - series: 'enfilade_quota_limit_objects{job="enfilade", scope="user", name="many"}'
        values: "20x12"
      - series: 'enfilade_quota_used_bytes{job="enfilade", scope="bucket", name="roomy"}'
        values: "89x12"
      - series: 'enfilade_quota_limit_bytes{job="enfilade", scope="bucket", name="roomy"}'
        values: "100x12"
      - series: 'enfilade_quota_used_objects{job="enfilade", scope="bucket", name="closed"}'
        values: "5x12"
      - series: 'enfilade_quota_limit_objects{job="enfilade", scope="bucket", name="closed"}'
        values: "0x12"
    alert_rule_test:
      - eval_time: 9m
        alertname: EnfiladeQuotaNearlyFull
        exp_alerts: []
      - eval_time: 11m
        alertname: EnfiladeQuotaNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade, scope: bucket, name: big}
            exp_annotations:
              summary: "bucket big uses 90% of its quota"
              description: "Delete data or raise the quota before writes are refused."
              runbook_url: docs/operations/alerts.md#enfiladequotanearlyfull
          - exp_labels: {severity: warning, job: enfilade, scope: user, name: many}
            exp_annotations:
              summary: "user many uses 95% of its quota"
              description: "Delete data or raise the quota before writes are refused."
              runbook_url: docs/operations/alerts.md#enfiladequotanearlyfull

  - name: sustained QoS refusals alarm, and a burst does not
    interval: 1m
    input_series:
      - series: 'enfilade_qos_refusals_total{job="enfilade", instance="a", tenant="bucket/logs"}'
        values: "0+30x20"
      - series: 'enfilade_qos_refusals_total{job="enfilade", instance="a", tenant="bucket/web"}'
        values: "0 500x19"
    alert_rule_test:
      - eval_time: 14m
        alertname: EnfiladeQosRefusals
        exp_alerts: []
      - eval_time: 18m
        alertname: EnfiladeQosRefusals
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade, tenant: bucket/logs}
            exp_annotations:
              summary: "QoS keeps refusing requests of bucket/logs"
              description: "Its clients send more than its limit or its share allows."
              runbook_url: docs/operations/alerts.md#enfiladeqosrefusals

  - name: a blocked repair alarms with its cause until it proceeds, and a brief one does not
    interval: 15s
    input_series:
      - series: 'enfilade_admin_blocked_shards{job="enfilade", instance="a", cause="no_space"}'
        values: "39x19 0x10"
      - series: 'enfilade_admin_blocked_shards{job="enfilade", instance="b", cause="no_space"}'
        values: "39x19 0x10"
      - series: 'enfilade_admin_blocked_shards{job="enfilade", instance="a", cause="unavailable"}'
        values: "0x7 5x5 0x16"
    alert_rule_test:
      - eval_time: 90s
        alertname: EnfiladeRepairBlocked
        exp_alerts: []
      - eval_time: 3m
        alertname: EnfiladeRepairBlocked
        exp_alerts:
          - exp_labels: {severity: critical, job: enfilade, cause: no_space}
            exp_annotations:
              summary: "39 missing shards cannot be rebuilt: no_space"
              description: >-
                Redundancy stays reduced until the cause is removed. `enfilade status` explains it
                and gives the next step.
              runbook_url: docs/operations/alerts.md#enfiladerepairblocked
      - eval_time: 6m
        alertname: EnfiladeRepairBlocked
        exp_alerts: []

  - name: a NAS volume may keep data for an hour and names for three, until they are in the bucket
    interval: 1m
    input_series:
      - series: 'enfilade_nas_oldest_change_age_seconds{job="enfilade", bucket="media", kind="data"}'
        values: "0+60x120 0x90"
      - series: 'enfilade_nas_oldest_change_age_seconds{job="enfilade", bucket="media", kind="names"}'
        values: "0+60x200 0x10"
    alert_rule_test:
      - eval_time: 60m
        alertname: EnfiladeNasChangesUnprotected
        exp_alerts: []
      - eval_time: 70m
        alertname: EnfiladeNasChangesUnprotected
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade, bucket: media, kind: data}
            exp_annotations:
              summary: "bucket media lacks changes to data of its NAS volume that are 1h 10m 0s old"
              description: "They exist only on the file server. Run `enfilade nas status` there."
              runbook_url: docs/operations/alerts.md#enfiladenaschangesunprotected
      - eval_time: 180m
        alertname: EnfiladeNasChangesUnprotected
        exp_alerts: []
      - eval_time: 190m
        alertname: EnfiladeNasChangesUnprotected
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade, bucket: media, kind: names}
            exp_annotations:
              summary: "bucket media lacks changes to names of its NAS volume that are 3h 10m 0s old"
              description: "They exist only on the file server. Run `enfilade nas status` there."
              runbook_url: docs/operations/alerts.md#enfiladenaschangesunprotected
      - eval_time: 205m
        alertname: EnfiladeNasChangesUnprotected
        exp_alerts: []

  - name: a disconnected NAS volume alarms until it returns, and a brief outage does not
    interval: 1m
    input_series:
      - series: 'enfilade_nas_connected{job="enfilade", bucket="media"}'
        values: "0x9 1x5"
      - series: 'enfilade_nas_connected{job="enfilade", bucket="brief"}'
        values: "1x4 0x2 1x7"
    alert_rule_test:
      - eval_time: 4m
        alertname: EnfiladeNasDisconnected
        exp_alerts: []
      - eval_time: 7m
        alertname: EnfiladeNasDisconnected
        exp_alerts:
          - exp_labels: {severity: critical, job: enfilade, bucket: media}
            exp_annotations:
              summary: "the NAS volume of bucket media is not connected to its cluster"
              description: "Stubs may be unreadable. `enfilade nas status` gives the cause."
              runbook_url: docs/operations/alerts.md#enfiladenasdisconnected
      - eval_time: 12m
        alertname: EnfiladeNasDisconnected
        exp_alerts: []

  - name: the static target of a NAS volume does not hide a failed discovery
    interval: 1m
    input_series:
      - series: 'up{job="enfilade", role="nas", instance="a"}'
        values: "1x5"
    alert_rule_test:
      - eval_time: 3m
        alertname: EnfiladeNoTargets
        exp_alerts:
          - exp_labels: {severity: critical, job: enfilade}
            exp_annotations:
              summary: "Prometheus has discovered no Enfilade process"
              description: >-
                The cluster is down, or the service discovery URLs of the scrape configuration are
                wrong. No other alert can fire.
              runbook_url: docs/operations/alerts.md#enfiladenotargets

  - name: a predicted failure names the bay and the serial number until the drive is removed
    interval: 1m
    input_series:
      - series: >-
          enfilade_drive_info{job="enfilade", instance="n", drive="a", serial="SA", bay="4"}
        values: "1x10"
      - series: >-
          enfilade_drive_info{job="enfilade", instance="n", drive="b", serial="SB", bay="5"}
        values: "1x10"
      - series: 'enfilade_drive_predicts_failure{job="enfilade", instance="n", drive="a"}'
        values: "0x2 1x3 stale"
      - series: 'enfilade_drive_predicts_failure{job="enfilade", instance="n", drive="b"}'
        values: "0x10"
    alert_rule_test:
      - eval_time: 2m
        alertname: EnfiladeDrivePredictsFailure
        exp_alerts: []
      - eval_time: 4m
        alertname: EnfiladeDrivePredictsFailure
        exp_alerts:
          - exp_labels:
              {severity: warning, job: enfilade, instance: n, drive: a, serial: SA, bay: "4"}
            exp_annotations:
              summary: "drive SA (bay 4 of n) predicts its failure"
              description: >-
                `enfilade drive list` shows the warning, and whether the drive is being drained.
                Replace it once it is drained.
              runbook_url: docs/operations/alerts.md#enfiladedrivepredictsfailure
      - eval_time: 8m
        alertname: EnfiladeDrivePredictsFailure
        exp_alerts: []

  - name: a drive is worn from 90 % of its endurance
    interval: 1m
    input_series:
      - series: >-
          enfilade_drive_info{job="enfilade", instance="n", drive="a", serial="SA", bay="4"}
        values: "1x10"
      - series: 'enfilade_drive_wear_ratio{job="enfilade", instance="n", drive="a"}'
        values: "0.89x4 0.9x5"
    alert_rule_test:
      - eval_time: 4m
        alertname: EnfiladeDriveWorn
        exp_alerts: []
      - eval_time: 6m
        alertname: EnfiladeDriveWorn
        exp_alerts:
          - exp_labels:
              {severity: warning, job: enfilade, instance: n, drive: a, serial: SA, bay: "4"}
            exp_annotations:
              summary: "drive SA (bay 4 of n) has used 90% of its rated endurance"
              description: >-
                Plan its replacement. Wear alone starts no drain.
              runbook_url: docs/operations/alerts.md#enfiladedriveworn

  - name: a drive is hot at 70 degrees or by its own threshold, but not by another warning
    interval: 1m
    input_series:
      - series: >-
          enfilade_drive_info{job="enfilade", instance="n", drive="a", serial="SA", bay="4"}
        values: "1x20"
      - series: >-
          enfilade_drive_info{job="enfilade", instance="n", drive="b", serial="SB", bay="5"}
        values: "1x20"
      - series: >-
          enfilade_drive_info{job="enfilade", instance="n", drive="c", serial="SC", bay="unknown"}
        values: "1x20"
      - series: 'enfilade_drive_temperature_celsius{job="enfilade", instance="n", drive="a"}'
        values: "70x10 50x9"
      - series: 'enfilade_drive_critical_warning{job="enfilade", instance="n", drive="a"}'
        values: "0x20"
      - series: 'enfilade_drive_temperature_celsius{job="enfilade", instance="n", drive="b"}'
        values: "69x20"
      - series: 'enfilade_drive_critical_warning{job="enfilade", instance="n", drive="b"}'
        values: "5x20"
      - series: 'enfilade_drive_temperature_celsius{job="enfilade", instance="n", drive="c"}'
        values: "60x20"
      - series: 'enfilade_drive_critical_warning{job="enfilade", instance="n", drive="c"}'
        values: "6x10 4x9"
    alert_rule_test:
      - eval_time: 4m
        alertname: EnfiladeDriveHot
        exp_alerts: []
      - eval_time: 6m
        alertname: EnfiladeDriveHot
        exp_alerts:
          - exp_labels:
              {severity: warning, job: enfilade, instance: n, drive: a, serial: SA, bay: "4"}
            exp_annotations:
              summary: "drive SA (bay 4 of n) is at 70 °C"
              description: >-
                The drive may throttle or shut down. Check the fans and the airflow of its
                enclosure.
              runbook_url: docs/operations/alerts.md#enfiladedrivehot
          - exp_labels:
              {severity: warning, job: enfilade, instance: n, drive: c, serial: SC, bay: "unknown"}
            exp_annotations:
              summary: "drive SC (bay unknown of n) is at 60 °C"
              description: >-
                The drive may throttle or shut down. Check the fans and the airflow of its
                enclosure.
              runbook_url: docs/operations/alerts.md#enfiladedrivehot
      - eval_time: 12m
        alertname: EnfiladeDriveHot
        exp_alerts: []

  - name: new media errors alarm for an hour, and old ones do not
    interval: 1m
    input_series:
      - series: >-
          enfilade_drive_info{job="enfilade", instance="n", drive="a", serial="SA", bay="4"}
        values: "1x80"
      - series: >-
          enfilade_drive_info{job="enfilade", instance="n", drive="b", serial="SB", bay="5"}
        values: "1x80"
      - series: 'enfilade_drive_media_errors{job="enfilade", instance="n", drive="a"}'
        values: "2x9 5x70"
      - series: 'enfilade_drive_media_errors{job="enfilade", instance="n", drive="b"}'
        values: "_x5 40x75"
    alert_rule_test:
      - eval_time: 9m
        alertname: EnfiladeDriveMediaErrors
        exp_alerts: []
      - eval_time: 11m
        alertname: EnfiladeDriveMediaErrors
        exp_alerts:
          - exp_labels:
              {severity: warning, job: enfilade, instance: n, drive: a, serial: SA, bay: "4"}
            exp_annotations:
              summary: "drive SA (bay 4 of n) has 3 new media errors"
              description: >-
                Reads use parity instead. Drain and replace the drive if the count keeps growing.
              runbook_url: docs/operations/alerts.md#enfiladedrivemediaerrors
      - eval_time: 75m
        alertname: EnfiladeDriveMediaErrors
        exp_alerts: []

  - name: the outage of a single process alarms for hours, although a NAS volume answers
    interval: 1m
    input_series:
      - series: 'up{job="enfilade", instance="a", role="up", cluster="c"}'
        values: "1x4 0x180 1x5"
      - series: 'up{job="enfilade", instance="n", role="nas"}'
        values: "1x190"
      - series: 'enfilade_gateway_connections{job="enfilade", instance="a"}'
        values: "0x4 stale _x180 0x5"
      - series: 'enfilade_cluster_group_leader{job="enfilade", instance="a", group="0"}'
        values: "1x4 stale _x180 1x5"
    promql_expr_test:
      - expr: &critical count by (job, alertname) (ALERTS{severity="critical", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: *critical
        eval_time: 6m
        exp_samples:
          - {labels: '{job="enfilade", alertname="EnfiladeNoProcess"}', value: 1}
          - {labels: '{job="enfilade", alertname="EnfiladeNoGateway"}', value: 1}
          - {labels: '{job="enfilade", alertname="EnfiladeNoMetadataLeader"}', value: 1}
      - expr: *critical
        eval_time: 3h
        exp_samples:
          - {labels: '{job="enfilade", alertname="EnfiladeNoProcess"}', value: 1}
          - {labels: '{job="enfilade", alertname="EnfiladeNoGateway"}', value: 1}
          - {labels: '{job="enfilade", alertname="EnfiladeNoMetadataLeader"}', value: 1}
      - expr: *critical
        eval_time: 187m
        exp_samples: []
    alert_rule_test:
      - eval_time: 6m
        alertname: EnfiladeNoProcess
        exp_alerts:
          - exp_labels: {severity: critical, job: enfilade}
            exp_annotations:
              summary: "no process of the cluster answers"
              description: >-
                The cluster is down, or Prometheus cannot reach it. Check power, the network and the
                service on each enclosure.
              runbook_url: docs/operations/alerts.md#enfiladenoprocess
      - eval_time: 6m
        alertname: EnfiladeNoGateway
        exp_alerts:
          - exp_labels: {severity: critical, job: enfilade}
            exp_annotations:
              summary: "no gateway is ready to serve S3"
              description: >-
                Every gateway is down or not ready. Start one, or request /health/ready from its
                admin port for the cause.
              runbook_url: docs/operations/alerts.md#enfiladenogateway
      - eval_time: 6m
        alertname: EnfiladeNoMetadataLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: enfilade}
            exp_annotations:
              summary: "the root metadata group has no working leader"
              description: >-
                All requests need this group. Start the enclosures that hold its replicas until a
                majority is running, and check the network between them.
              runbook_url: docs/operations/alerts.md#enfiladenometadataleader

  - name: static targets that have never answered alarm
    interval: 1m
    input_series:
      - series: 'up{job="enfilade", instance="a"}'
        values: "0x5"
      - series: 'up{job="enfilade", instance="b"}'
        values: "0x5"
    promql_expr_test:
      - expr: *critical
        eval_time: 2m
        exp_samples:
          - {labels: '{job="enfilade", alertname="EnfiladeNoProcess"}', value: 1}
          - {labels: '{job="enfilade", alertname="EnfiladeNoGateway"}', value: 1}
          - {labels: '{job="enfilade", alertname="EnfiladeNoMetadataLeader"}', value: 1}

  - name: targets that vanish alarm for hours
    interval: 1m
    input_series:
      - series: 'up{job="enfilade", instance="a", role="enclosure", cluster="c"}'
        values: "1x4 stale"
      - series: 'enfilade_gateway_connections{job="enfilade", instance="a"}'
        values: "0x4 stale"
      - series: 'enfilade_cluster_group_leader{job="enfilade", instance="a", group="0"}'
        values: "1x4 stale"
    promql_expr_test:
      - expr: *critical
        eval_time: 4m
        exp_samples: []
      - expr: *critical
        eval_time: 8m
        exp_samples:
          - {labels: '{job="enfilade", alertname="EnfiladeNoProcess"}', value: 1}
          - {labels: '{job="enfilade", alertname="EnfiladeNoTargets"}', value: 1}
      - expr: *critical
        eval_time: 3h
        exp_samples:
          - {labels: '{job="enfilade", alertname="EnfiladeNoTargets"}', value: 1}

  - name: an outage alarms without a gap when Prometheus restarts and discovers nothing
    interval: 1m
    input_series:
      - series: 'up{job="enfilade", instance="a", role="enclosure", cluster="c"}'
        values: "0x4"
    promql_expr_test:
      - expr: 'sum_over_time(absent(ALERTS{severity="critical", alertstate="firing"})[28m:1m])'
        eval_time: 30m
        exp_samples: []

  - name: the last gateway alarms also after discovery has dropped it
    interval: 1m
    input_series:
      - series: 'up{job="enfilade", instance="a", role="enclosure", cluster="c"}'
        values: "1x180"
      - series: 'enfilade_cluster_group_leader{job="enfilade", instance="a", group="0"}'
        values: "1x180"
      - series: 'up{job="enfilade", instance="g", role="gateway", cluster="c"}'
        values: "1x4 0x14 stale"
      - series: 'enfilade_gateway_connections{job="enfilade", instance="g"}'
        values: "0x4 stale"
      - series: 'up{job="enfilade", instance="h", role="gateway", cluster="c"}'
        values: "1 stale"
      - series: 'enfilade_gateway_connections{job="enfilade", instance="h"}'
        values: "0 stale"
    promql_expr_test:
      - expr: *critical
        eval_time: 4m
        exp_samples: []
      - expr: *critical
        eval_time: 6m
        exp_samples:
          - {labels: '{job="enfilade", alertname="EnfiladeNoGateway"}', value: 1}
      - expr: *critical
        eval_time: 3h
        exp_samples:
          - {labels: '{job="enfilade", alertname="EnfiladeNoGateway"}', value: 1}

  - name: a gateway that is cut off from the cluster does not count
    interval: 1m
    input_series:
      - series: 'up{job="enfilade", instance="a", role="enclosure", cluster="c"}'
        values: "1x9"
      - series: 'enfilade_cluster_group_leader{job="enfilade", instance="a", group="0"}'
        values: "1x9"
      - series: 'enfilade_admin_ready{job="enfilade", instance="a"}'
        values: "1x9"
      - series: 'up{job="enfilade", instance="g", role="gateway", cluster="c"}'
        values: "1x9"
      - series: 'enfilade_gateway_connections{job="enfilade", instance="g"}'
        values: "0x9"
      - series: 'enfilade_admin_ready{job="enfilade", instance="g"}'
        values: "1x4 0x4"
    promql_expr_test:
      - expr: *critical
        eval_time: 4m
        exp_samples: []
      - expr: *critical
        eval_time: 6m
        exp_samples:
          - {labels: '{job="enfilade", alertname="EnfiladeNoGateway"}', value: 1}

  - name: all metadata processes are down from the start, while a gateway answers
    interval: 1m
    input_series:
      - series: 'up{job="enfilade", instance="a", role="enclosure", cluster="c"}'
        values: "0x180"
      - series: 'up{job="enfilade", instance="g", role="gateway", cluster="c"}'
        values: "1x180"
      - series: 'enfilade_gateway_connections{job="enfilade", instance="g"}'
        values: "0x180"
      - series: 'enfilade_admin_ready{job="enfilade", instance="g"}'
        values: "0x180"
    promql_expr_test:
      - expr: *critical
        eval_time: 2m
        exp_samples:
          - {labels: '{job="enfilade", alertname="EnfiladeNoGateway"}', value: 1}
          - {labels: '{job="enfilade", alertname="EnfiladeNoMetadataLeader"}', value: 1}
      - expr: *critical
        eval_time: 3h
        exp_samples:
          - {labels: '{job="enfilade", alertname="EnfiladeNoGateway"}', value: 1}
          - {labels: '{job="enfilade", alertname="EnfiladeNoMetadataLeader"}', value: 1}

  - name: a root leader that is cut off from its followers does not count
    interval: 1m
    input_series:
      - series: 'up{job="enfilade", instance="a", role="enclosure", cluster="c"}'
        values: "1x9"
      - series: 'enfilade_gateway_connections{job="enfilade", instance="a"}'
        values: "0x9"
      - series: 'enfilade_cluster_group_leader{job="enfilade", instance="a", group="0"}'
        values: "1x9"
      - series: 'enfilade_cluster_group_voters{job="enfilade", instance="a", group="0"}'
        values: "3x9"
      - series: 'enfilade_admin_ready{job="enfilade", instance="a"}'
        values: "1x4 0x4"
      - series: 'enfilade_cluster_group_leader{job="enfilade", instance="b", group="0"}'
        values: "0x9"
      - series: 'enfilade_cluster_group_leader{job="enfilade", instance="c", group="0"}'
        values: "0x9"
    promql_expr_test:
      - expr: *critical
        eval_time: 4m
        exp_samples: []
      - expr: *critical
        eval_time: 6m
        exp_samples:
          - {labels: '{job="enfilade", alertname="EnfiladeNoGateway"}', value: 1}
          - {labels: '{job="enfilade", alertname="EnfiladeNoMetadataLeader"}', value: 1}

  - name: the leader of a partition does not count once its majority is down
    interval: 1m
    input_series:
      - series: 'up{job="enfilade", instance="a", role="enclosure", cluster="c"}'
        values: "1x9"
      - series: 'enfilade_gateway_connections{job="enfilade", instance="a"}'
        values: "0x9"
      - series: 'enfilade_cluster_group_leader{job="enfilade", instance="a", group="0"}'
        values: "1x9"
      - series: 'enfilade_cluster_group_leader{job="enfilade", instance="a", group="7"}'
        values: "1x9"
      - series: 'enfilade_cluster_group_voters{job="enfilade", instance="a", group="7"}'
        values: "3x9"
      - series: 'enfilade_cluster_group_leader{job="enfilade", instance="b", group="7"}'
        values: "0 stale"
      - series: 'enfilade_cluster_group_leader{job="enfilade", instance="c", group="7"}'
        values: "0x4 stale"
    promql_expr_test:
      - expr: *critical
        eval_time: 4m
        exp_samples: []
      - expr: *critical
        eval_time: 6m
        exp_samples:
          - {labels: '{job="enfilade", alertname="EnfiladeGroupWithoutLeader"}', value: 1}

  - name: a partition whose replicas are all down alarms until one leads again
    interval: 1m
    input_series:
      - series: 'up{job="enfilade", instance="a", role="enclosure", cluster="c"}'
        values: "1x190"
      - series: 'enfilade_gateway_connections{job="enfilade", instance="a"}'
        values: "0x190"
      - series: 'enfilade_cluster_group_leader{job="enfilade", instance="a", group="0"}'
        values: "1x190"
      - series: 'up{job="enfilade", instance="b", role="enclosure", cluster="c"}'
        values: "1x4 0x180 1x5"
      - series: 'enfilade_cluster_group_leader{job="enfilade", instance="b", group="7"}'
        values: "1x4 stale _x180 1x5"
      - series: 'up{job="enfilade", instance="c", role="enclosure", cluster="c"}'
        values: "0x190"
    promql_expr_test:
      - expr: *critical
        eval_time: 4m
        exp_samples: []
      - expr: *critical
        eval_time: 6m
        exp_samples:
          - {labels: '{job="enfilade", alertname="EnfiladeGroupWithoutLeader"}', value: 1}
      - expr: *critical
        eval_time: 3h
        exp_samples:
          - {labels: '{job="enfilade", alertname="EnfiladeGroupWithoutLeader"}', value: 1}
      - expr: *critical
        eval_time: 187m
        exp_samples: []

  - name: a partition that a restore has removed does not alarm
    interval: 1m
    input_series:
      - series: 'up{job="enfilade", instance="a", role="enclosure", cluster="c"}'
        values: "1x9"
      - series: 'enfilade_gateway_connections{job="enfilade", instance="a"}'
        values: "0x9"
      - series: 'enfilade_cluster_group_leader{job="enfilade", instance="a", group="0"}'
        values: "1x9"
      - series: 'enfilade_cluster_group_leader{job="enfilade", instance="a", group="7"}'
        values: "1x4 stale"
    promql_expr_test:
      - expr: *critical
        eval_time: 7m
        exp_samples: []

  - name: each job is a cluster of its own, and the jobs of other programs are none
    interval: 1m
    input_series:
      - series: 'up{job="enfilade", instance="a", role="enclosure", cluster="c"}'
        values: "1x5"
      - series: 'enfilade_gateway_connections{job="enfilade", instance="a"}'
        values: "0x5"
      - series: 'enfilade_cluster_group_leader{job="enfilade", instance="a", group="0"}'
        values: "1x5"
      - series: 'up{job="west", instance="b", role="enclosure", cluster="c"}'
        values: "0x5"
      - series: 'up{job="east", instance="c", role="up", cluster="c"}'
        values: "1x5"
      - series: 'enfilade_gateway_connections{job="east", instance="c"}'
        values: "0x5"
      - series: 'enfilade_cluster_group_leader{job="east", instance="c", group="0"}'
        values: "1x5"
      - series: 'up{job="mail", instance="d", role="gateway", cluster="c"}'
        values: "0x5"
    promql_expr_test:
      - expr: *critical
        eval_time: 2m
        exp_samples:
          - {labels: '{job="west", alertname="EnfiladeNoProcess"}', value: 1}
          - {labels: '{job="west", alertname="EnfiladeNoGateway"}', value: 1}
          - {labels: '{job="west", alertname="EnfiladeNoMetadataLeader"}', value: 1}

  - name: a rolling restart with elections raises nothing critical
    interval: 15s
    input_series:
      - series: 'up{job="enfilade", instance="a", role="enclosure", cluster="c"}'
        values: "1x3 0x3 1x24"
      - series: 'enfilade_gateway_connections{job="enfilade", instance="a"}'
        values: "0x3 stale _x3 0x24"
      - series: 'enfilade_admin_ready{job="enfilade", instance="a"}'
        values: "1x3 stale _x3 0 1x23"
      - series: 'enfilade_cluster_group_leader{job="enfilade", instance="a", group="0"}'
        values: "1x3 stale _x3 0x12 1x11"
      - series: 'enfilade_cluster_group_voters{job="enfilade", instance="a", group="0"}'
        values: "3x3 stale _x16 3x11"
      - series: 'up{job="enfilade", instance="b", role="enclosure", cluster="c"}'
        values: "1x11 0x3 1x16"
      - series: 'enfilade_gateway_connections{job="enfilade", instance="b"}'
        values: "0x11 stale _x3 0x16"
      - series: 'enfilade_admin_ready{job="enfilade", instance="b"}'
        values: "1x3 0 1x6 stale _x3 0 1x15"
      - series: 'enfilade_cluster_group_leader{job="enfilade", instance="b", group="0"}'
        values: "0x4 1x6 stale _x3 0x16"
      - series: 'enfilade_cluster_group_voters{job="enfilade", instance="b", group="0"}'
        values: "_x5 3x6 stale"
      - series: 'up{job="enfilade", instance="c", role="enclosure", cluster="c"}'
        values: "1x19 0x3 1x8"
      - series: 'enfilade_gateway_connections{job="enfilade", instance="c"}'
        values: "0x19 stale _x3 0x8"
      - series: 'enfilade_admin_ready{job="enfilade", instance="c"}'
        values: "1x3 0 1x14 stale _x3 0 1x7"
      - series: 'enfilade_cluster_group_leader{job="enfilade", instance="c", group="0"}'
        values: "0x12 1x6 stale _x3 0x8"
      - series: 'enfilade_cluster_group_voters{job="enfilade", instance="c", group="0"}'
        values: "_x13 3x6 stale"
    promql_expr_test:
      - expr: count_over_time(ALERTS{severity="critical", alertstate="firing"}[8m])
        eval_time: 8m
        exp_samples: []

  - name: weakened volumes alarm once until they are spread again
    interval: 1m
    input_series:
      - series: 'enfilade_admin_weakened_volumes{job="enfilade", instance="a"}'
        values: "0 3 3 3 0"
      - series: 'enfilade_admin_weakened_volumes{job="enfilade", instance="b"}'
        values: "0 3 3 3 0"
    alert_rule_test:
      - eval_time: 90s
        alertname: EnfiladeVolumesWeakened
        exp_alerts: []
      - eval_time: 2m
        alertname: EnfiladeVolumesWeakened
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade}
            exp_annotations:
              summary: "3 volumes survive fewer enclosure losses than they could"
              description: >-
                They have too many members in one failure domain, and are spread again when there is
                room. Free space, replace the failed drive or add enclosures.
              runbook_url: docs/operations/alerts.md#enfiladevolumesweakened
      - eval_time: 4m
        alertname: EnfiladeVolumesWeakened
        exp_alerts: []

  - name: a wrong clock alarms until it is corrected
    interval: 1m
    input_series:
      - series: 'enfilade_admin_wrong_clocks{job="enfilade", instance="a"}'
        values: "0 1 1 1 0"
    alert_rule_test:
      - eval_time: 90s
        alertname: EnfiladeClockWrong
        exp_alerts: []
      - eval_time: 2m
        alertname: EnfiladeClockWrong
        exp_alerts:
          - exp_labels: {severity: warning, job: enfilade}
            exp_annotations:
              summary: "1 clocks are more than a minute off"
              description: >-
                Run `enfilade status`, which names the enclosures, and correct their clocks. If most
                are wrong alike, data expires by the wrong time.
              runbook_url: docs/operations/alerts.md#enfiladeclockwrong
      - eval_time: 4m
        alertname: EnfiladeClockWrong
        exp_alerts: []

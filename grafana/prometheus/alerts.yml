# Alert rules. Each runbook_url is a path in this repository; prefix it with the address of your
# copy to get a link.

groups:
  - name: enfilade
    rules:
      - alert: EnfiladeProcessDown
        expr: up{job="enfilade"} == 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: >-
            Prometheus cannot scrape this process. Run `enfilade status` to see how many more
            failures the cluster tolerates.
          runbook_url: docs/operations/alerts.md#enfiladeprocessdown

      - alert: EnfiladeNoTargets
        expr: absent(up{job="enfilade", role!="nas"})
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus has discovered no Enfilade process"
          description: >-
            The cluster is down, or the service discovery URLs of the scrape configuration are
            wrong. No other alert can fire.
          runbook_url: docs/operations/alerts.md#enfiladenotargets

      # The next three rules start from `up`, which Prometheus writes for as long as an outage
      # lasts. They recognize a cluster by the name of its job or by the labels of discovery.
      - alert: EnfiladeNoProcess
        # If the targets vanish, as when Prometheus restarts, it lasts until EnfiladeNoTargets fires.
        expr: >-
          count by (job) (
            last_over_time(up{job="enfilade", role!="nas"}[10m])
            or up{role=~"enclosure|up", cluster!=""}
          )
          unless on (job) up{role!="nas"} == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "no process of the cluster answers"
          description: >-
            The cluster is down, or Prometheus cannot reach it. Check power, the network and the
            service on each enclosure.
          runbook_url: docs/operations/alerts.md#enfiladenoprocess

      - alert: EnfiladeNoGateway
        # Any role may run a gateway. Only a process that serves S3 exports its connections.
        expr: >-
          count by (job) (up{job="enfilade", role!="nas"} or up{role=~"enclosure|up", cluster!=""})
          unless on (job) (
            enfilade_gateway_connections unless on (job, instance) enfilade_admin_ready == 0
          )
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "no gateway is ready to serve S3"
          description: >-
            Every gateway is down or not ready. Start one, or request /health/ready from its admin
            port for the cause.
          runbook_url: docs/operations/alerts.md#enfiladenogateway

      - alert: EnfiladeNoMetadataLeader
        # A leader that has lost its quorum may still report that it leads, but is not ready.
        expr: >-
          count by (job) (up{job="enfilade", role!="nas"} or up{role=~"enclosure|up", cluster!=""})
          unless on (job) (
            enfilade_cluster_group_leader{group="0"} == 1
            unless on (job, instance) enfilade_admin_ready == 0
          )
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "the root metadata group has no working leader"
          description: >-
            All requests need this group. Start the enclosures that hold its replicas until a
            majority is running, and check the network between them.
          runbook_url: docs/operations/alerts.md#enfiladenometadataleader

      - alert: EnfiladeJobFailing
        expr: >-
          sum by (job, kind) (increase(enfilade_gateway_job_retries_total[10m])) > 0
          or sum by (job, kind) (increase(enfilade_gateway_job_failures_total[70m])) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.kind }} jobs are failing"
          description: Run enfilade job list, and enfilade job show for the cause.
          runbook_url: docs/operations/alerts.md#enfiladejobfailing

      - alert: EnfiladeWorkerUnhealthy
        expr: >-
          enfilade_cluster_worker_up == 0
          or increase(enfilade_cluster_worker_panics_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "background worker {{ $labels.worker }} on {{ $labels.instance }} panicked"
          description: >-
            The worker is restarted automatically with backoff. Find the panic in the log of the
            process and report it.
          runbook_url: docs/operations/alerts.md#enfiladeworkerunhealthy

      - alert: EnfiladeGroupWithoutLeader
        # No replica leads; or one does, but no majority answers; or a partition's replicas are all
        # down. The last case leaves no series, so the alert itself remembers the group. It needs a
        # process that is down, because a restore can remove a group for good.
        expr: >-
          sum by (job, group) (enfilade_cluster_group_leader) < 1
          or 2 * count by (job, group) (enfilade_cluster_group_leader)
          <= max by (job, group) (enfilade_cluster_group_voters)
          or (
            count by (job, group) (
              count_over_time(enfilade_cluster_group_leader[5m])
              or count_over_time(ALERTS{alertname="EnfiladeGroupWithoutLeader"}[1h])
            )
            unless on (job, group) enfilade_cluster_group_leader
            and on (job) up{role!~"nas|gateway"} == 0
            and on (job) enfilade_cluster_group_leader{group="0"}
          )
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "metadata group {{ $labels.group }} has no leader"
          description: >-
            Its keys cannot be read or written. Start the enclosures that hold its replicas until a
            majority is running.
          runbook_url: docs/operations/alerts.md#enfiladegroupwithoutleader

      - alert: EnfiladeReplicaStopped
        expr: max by (instance, group) (enfilade_cluster_group_stopped) > 0
        labels:
          severity: critical
        annotations:
          summary: >-
            the replica of metadata group {{ $labels.group }} on {{ $labels.instance }} stopped
          description: >-
            Its storage failed, or it cannot decode a committed command. Check the log of the
            process. The group stays available while a majority of its replicas runs.
          runbook_url: docs/operations/alerts.md#enfiladereplicastopped

      - alert: EnfiladeMetadataDeviceTight
        expr: max by (instance) (enfilade_cluster_device_room) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "the metadata device of {{ $labels.instance }} is nearly full"
          description: >-
            Writes are refused at 90%. Run `enfilade meta move-inline --days 0`, delete objects or
            enlarge the metadata device.
          runbook_url: docs/operations/alerts.md#enfilademetadatadevicetight

      - alert: EnfiladeMetadataDeviceFull
        expr: max by (instance) (enfilade_cluster_device_room) == 2
        labels:
          severity: critical
        annotations:
          summary: "the metadata device of {{ $labels.instance }} is full and writes are refused"
          description: >-
            Reads and deletes continue. Delete objects, enlarge the device, or move its replicas
            with `enfilade partition move`.
          runbook_url: docs/operations/alerts.md#enfilademetadatadevicefull

      - alert: EnfiladeServerErrors
        expr: >-
          (
            sum by (job) (rate(enfilade_gateway_errors_total{class="server"}[5m]))
            - sum by (job) (rate(enfilade_qos_refusals_total[5m]))
            or sum by (job) (rate(enfilade_gateway_errors_total{class="server"}[5m]))
          )
          / sum by (job) (rate(enfilade_gateway_requests_total[5m])) > 0.01
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value | humanizePercentage }} of S3 requests fail with a server error"
          description: >-
            Check `enfilade status` and the gateway logs for the cause.
          runbook_url: docs/operations/alerts.md#enfiladeservererrors

      - alert: EnfiladeDriveFailing
        expr: enfilade_storage_node_drive_state{state=~"failing|gone"} == 1
        labels:
          severity: warning
        annotations:
          summary: "drive {{ $labels.drive }} on {{ $labels.instance }} is {{ $labels.state }}"
          description: >-
            The drive accepts no writes. The node tries to reopen it automatically. If it does not
            recover, run `enfilade drive replace`.
          runbook_url: docs/operations/alerts.md#enfiladedrivefailing

      - alert: EnfiladeDriveForeign
        expr: enfilade_storage_node_drive_state{state="foreign"} == 1
        labels:
          severity: critical
        annotations:
          summary: >-
            a different drive or a copy is mounted in place of drive {{ $labels.drive }} on {{
            $labels.instance }}
          description: >-
            The drive is not served. `enfilade drive list` gives the reason. If two drives have the
            same UUID, remove the copy.
          runbook_url: docs/operations/alerts.md#enfiladedriveforeign

      - alert: EnfiladeDriveSlow
        expr: enfilade_storage_node_drive_state{state="slow"} == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "drive {{ $labels.drive }} on {{ $labels.instance }} is slow"
          description: >-
            It gets no new volumes, and its open volumes are suspended or sealed. Check the device,
            and drain it if it stays slow.
          runbook_url: docs/operations/alerts.md#enfiladedriveslow

      - alert: EnfiladeDrivePredictsFailure
        expr: >-
          (enfilade_drive_predicts_failure == 1)
          * on (job, instance, drive) group_left (bay, serial) enfilade_drive_info
        labels:
          severity: warning
        annotations:
          summary: >-
            drive {{ $labels.serial }} (bay {{ $labels.bay }} of {{ $labels.instance }})
            predicts its failure
          description: >-
            `enfilade drive list` shows the warning, and whether the drive is being drained. Replace
            it once it is drained.
          runbook_url: docs/operations/alerts.md#enfiladedrivepredictsfailure

      - alert: EnfiladeDriveWorn
        expr: >-
          (enfilade_drive_wear_ratio >= 0.9)
          * on (job, instance, drive) group_left (bay, serial) enfilade_drive_info
        labels:
          severity: warning
        annotations:
          summary: >-
            drive {{ $labels.serial }} (bay {{ $labels.bay }} of {{ $labels.instance }})
            has used {{ $value | humanizePercentage }} of its rated endurance
          description: >-
            Plan its replacement. Wear alone starts no drain.
          runbook_url: docs/operations/alerts.md#enfiladedriveworn

      - alert: EnfiladeDriveHot
        # Bit 1 of the critical warning: the drive is outside its own temperature thresholds.
        expr: >-
          (
            enfilade_drive_temperature_celsius >= 70
            or enfilade_drive_temperature_celsius
            and floor(enfilade_drive_critical_warning / 2) % 2 == 1
          )
          * on (job, instance, drive) group_left (bay, serial) enfilade_drive_info
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            drive {{ $labels.serial }} (bay {{ $labels.bay }} of {{ $labels.instance }})
            is at {{ $value }} °C
          description: >-
            The drive may throttle or shut down. Check the fans and the airflow of its enclosure.
          runbook_url: docs/operations/alerts.md#enfiladedrivehot

      - alert: EnfiladeDriveMediaErrors
        expr: >-
          (enfilade_drive_media_errors - min_over_time(enfilade_drive_media_errors[1h]) > 0)
          * on (job, instance, drive) group_left (bay, serial) enfilade_drive_info
        labels:
          severity: warning
        annotations:
          summary: >-
            drive {{ $labels.serial }} (bay {{ $labels.bay }} of {{ $labels.instance }})
            has {{ $value }} new media errors
          description: >-
            Reads use parity instead. Drain and replace the drive if the count keeps growing.
          runbook_url: docs/operations/alerts.md#enfiladedrivemediaerrors

      - alert: EnfiladeScrubLate
        expr: >-
          enfilade_storage_node_scrub_oldest_seconds
          > on (job, instance) group_left 2 * enfilade_storage_node_scrub_period_seconds
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            scrub of drive {{ $labels.drive }} on {{ $labels.instance }} is more than two periods
            old
          description: >-
            Some data has not been verified for {{ $value | humanizeDuration }}, so corruption may
            go undetected. The drive may be overloaded or failing.
          runbook_url: docs/operations/alerts.md#enfiladescrublate

      - alert: EnfiladeWrongFragments
        expr: increase(enfilade_storage_node_wrong_fragments_total[1h]) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} found silently corrupted fragments with valid checksums"
          description: >-
            The fragments are rebuilt automatically. The cause is faulty memory or a software bug,
            not a drive. The log of the node names the blob.
          runbook_url: docs/operations/alerts.md#enfiladewrongfragments

      - alert: EnfiladeDriveDamaged
        expr: enfilade_storage_node_drive_damaged_places > 0
        labels:
          severity: critical
        annotations:
          summary: "drive {{ $labels.drive }} on {{ $labels.instance }} lost synced records"
          description: >-
            Synced records are unreadable in {{ $value }} places of its logs. Reads use parity
            instead. Drain and replace the drive.
          runbook_url: docs/operations/alerts.md#enfiladedrivedamaged

      - alert: EnfiladeCorruptFragments
        expr: increase(enfilade_storage_node_corrupt_fragments_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} found corrupt fragments"
          description: >-
            Clients received correct data, decoded from parity. Check `enfilade drive list`; a drive
            may be failing.
          runbook_url: docs/operations/alerts.md#enfiladecorruptfragments

      - alert: EnfiladeRemoteDown
        expr: enfilade_remote_up == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot use the remote {{ $labels.remote }}"
          description: >-
            `enfilade tier list` or `enfilade remote list` shows the error.
          runbook_url: docs/operations/alerts.md#enfiladeremotedown

      - alert: EnfiladeRemoteErrors
        expr: increase(enfilade_remote_errors_total[10m]) > 10 and enfilade_remote_up == 1
        labels:
          severity: warning
        annotations:
          summary: "the remote {{ $labels.remote }} fails intermittently for {{ $labels.instance }}"
          description: >-
            It is slow, throttling or returning wrong bytes. The gateway's log has the errors.
          runbook_url: docs/operations/alerts.md#enfiladeremoteerrors

      - alert: EnfiladeTierDamaged
        expr: max by (job, remote) (enfilade_remote_damaged_copies) > 0
        labels:
          severity: critical
        annotations:
          summary: "tier {{ $labels.remote }} has missing or changed copies"
          description: >-
            Run `enfilade tier audit TIER --repair`.
          runbook_url: docs/operations/alerts.md#enfiladetierdamaged

      - alert: EnfiladeTierReadOnly
        expr: min by (job, remote) (enfilade_remote_owned) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "tier {{ $labels.remote }} belongs to another cluster or incarnation"
          description: >-
            Nothing is migrated to it or deleted from it. See `enfilade tier claim --help`.
          runbook_url: docs/operations/alerts.md#enfiladetierreadonly

      - alert: EnfiladeTierReadDamaged
        expr: increase(enfilade_gateway_tier_damaged_reads_total[10m]) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} found a copy on a tier missing or altered"
          description: >-
            The gateway's log names the tier and the key. Run `enfilade tier audit TIER --repair`.
          runbook_url: docs/operations/alerts.md#enfiladetierreaddamaged

      - alert: EnfiladeAuditLinesDropped
        expr: increase(enfilade_audit_dropped_lines_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "the audit log of {{ $labels.instance }} is missing requests"
          description: >-
            Its file system is full, failing or too slow. The gateway's log gives the cause.
          runbook_url: docs/operations/alerts.md#enfiladeauditlinesdropped

      - alert: EnfiladeBlobMismatch
        expr: increase(enfilade_gateway_blob_mismatches_total[10m]) > 0
        labels:
          severity: critical
        annotations:
          summary: >-
            objects read through {{ $labels.instance }} do not match their recorded checksum
          description: >-
            All fragment checksums were valid, but the whole object is corrupt. This indicates
            faulty memory or a software bug. Save the logs and report it.
          runbook_url: docs/operations/alerts.md#enfiladeblobmismatch

      - alert: EnfiladeThinWrites
        expr: sum by (job) (rate(enfilade_gateway_thin_bytes_total[5m])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "objects are being written with reduced redundancy"
          description: >-
            Too few drives are healthy to fill every member of a volume. Restore or add drives.
          runbook_url: docs/operations/alerts.md#enfiladethinwrites

      - alert: EnfiladeDriveFull
        expr: >-
          enfilade_storage_node_drive_used_bytes
          / (enfilade_storage_node_drive_capacity_bytes > 0) > 0.9
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "drive {{ $labels.drive }} is {{ $value | humanizePercentage }} full"
          description: >-
            The drive gets no new volumes and refuses writes at 95%. Add capacity or delete objects.
          runbook_url: docs/operations/alerts.md#enfiladedrivefull

      - alert: EnfiladeReplicasStuck
        expr: max by (job) (enfilade_cluster_replica_changes) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "a metadata replica change has been running for 30 minutes"
          description: >-
            A new replica is unreachable or is not catching up. `enfilade partition list` shows the
            group and the target enclosures.
          runbook_url: docs/operations/alerts.md#enfiladereplicasstuck

      - alert: EnfiladeRecovering
        expr: max by (job) (enfilade_cluster_recovery) == 1
        labels:
          severity: critical
        annotations:
          summary: "the cluster was restored from a backup and is read-only"
          description: >-
            Review `enfilade meta restore status`, then run `enfilade meta restore finish` to accept
            writes again.
          runbook_url: docs/operations/alerts.md#enfiladerecovering

      - alert: EnfiladeBrake
        expr: max by (job) (enfilade_cluster_braked_enclosures) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "automatic rebuild is blocked for {{ $value }} unresponsive enclosures"
          description: >-
            Too much capacity, or a whole chain, failed at once. Bring the enclosures back, or start
            the rebuild with `enfilade enclosure out`.
          runbook_url: docs/operations/alerts.md#enfiladebrake

      - alert: EnfiladeRepairBlocked
        expr: max by (job, cause) (enfilade_admin_blocked_shards) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} missing shards cannot be rebuilt: {{ $labels.cause }}"
          description: >-
            Redundancy stays reduced until the cause is removed. `enfilade status` explains it and
            gives the next step.
          runbook_url: docs/operations/alerts.md#enfiladerepairblocked

      - alert: EnfiladeNoRoomForRepair
        expr: max by (job) (enfilade_cluster_shortfall_bytes) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "there is not enough free space to rebuild a lost enclosure"
          description: >-
            The other enclosures would be short by {{ $value | humanize1024 }}B. Add an enclosure or
            delete objects.
          runbook_url: docs/operations/alerts.md#enfiladenoroomforrepair

      - alert: EnfiladeReplicaBehind
        expr: enfilade_cluster_group_log_index - enfilade_cluster_group_applied_index > 10000
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: >-
            the replica of metadata group {{ $labels.group }} on {{ $labels.instance }} is lagging
          description: >-
            {{ $value }} log entries are not applied yet. Check the CPU load and the metadata
            device.
          runbook_url: docs/operations/alerts.md#enfiladereplicabehind

      - alert: EnfiladeUnhealthy
        expr: max by (job) (enfilade_admin_healthy) == 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "the cluster is unhealthy"
          description: >-
            `enfilade status` lists the reasons.
          runbook_url: docs/operations/alerts.md#enfiladeunhealthy

      - alert: EnfiladeNotReady
        expr: enfilade_admin_ready == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot serve requests"
          description: >-
            It is starting, cannot reach a metadata quorum, or sees too few drives. Check its log
            and its network.
          runbook_url: docs/operations/alerts.md#enfiladenotready

      - alert: EnfiladePortUnreachable
        expr: max by (job, enclosure, port) (enfilade_admin_unreachable_ports) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "the {{ $labels.port }} port of enclosure {{ $labels.enclosure }} is unreachable"
          description: >-
            `enfilade status` names the address. Check that node, its firewall and the network.
          runbook_url: docs/operations/alerts.md#enfiladeportunreachable

      - alert: EnfiladeVolumesDegraded
        expr: max by (job) (enfilade_admin_volumes{health="degraded"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} volumes are degraded"
          description: >-
            They are readable with reduced redundancy. `enfilade rebalance status` shows the repair,
            or what it is waiting for.
          runbook_url: docs/operations/alerts.md#enfiladevolumesdegraded

      - alert: EnfiladeVolumesWeakened
        expr: max by (job) (enfilade_admin_weakened_volumes) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} volumes survive fewer enclosure losses than they could"
          description: >-
            They have too many members in one failure domain, and are spread again when there is
            room. Free space, replace the failed drive or add enclosures.
          runbook_url: docs/operations/alerts.md#enfiladevolumesweakened

      - alert: EnfiladeClockWrong
        expr: max by (job) (enfilade_admin_wrong_clocks) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} clocks are more than a minute off"
          description: >-
            Run `enfilade status`, which names the enclosures, and correct their clocks. If most
            are wrong alike, data expires by the wrong time.
          runbook_url: docs/operations/alerts.md#enfiladeclockwrong

      - alert: EnfiladeVolumesAtRisk
        expr: max by (job) (enfilade_admin_volumes{health="at_risk"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} volumes have no redundancy left"
          description: >-
            One more failure makes them unreadable. Bring absent enclosures and drives back.
          runbook_url: docs/operations/alerts.md#enfiladevolumesatrisk

      - alert: EnfiladeVolumesUnreadable
        expr: max by (job) (enfilade_admin_volumes{health="unreadable"}) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} volumes are unreadable"
          description: >-
            Bring absent enclosures and drives back. Do not replace or wipe them.
          runbook_url: docs/operations/alerts.md#enfiladevolumesunreadable

      - alert: EnfiladeFragmentsNotRepaired
        expr: max by (job) (enfilade_admin_ledger_rows) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} ranges of fragments are missing or corrupt"
          description: >-
            The repair ledger has not been empty for 30 minutes. `enfilade volume ledger` lists the
            entries.
          runbook_url: docs/operations/alerts.md#enfiladefragmentsnotrepaired

      - alert: EnfiladeClusterFillingUp
        expr: >-
          min by (job) (enfilade_admin_days_until_full)
          and on (job) (max by (job) (enfilade_admin_findings{code="filling_up"}) > 0)
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "the cluster will be full in {{ $value }} days"
          description: >-
            `enfilade status` shows the growth, and the space that one more enclosure adds.
          runbook_url: docs/operations/alerts.md#enfiladeclusterfillingup

      - alert: EnfiladeCertificateExpiring
        expr: max by (job) (enfilade_admin_findings{code="certificate_expiring"}) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "a certificate for clients expires soon"
          description: >-
            `enfilade status` names it and its date. Replace it before then.
          runbook_url: docs/operations/alerts.md#enfiladecertificateexpiring

      - alert: EnfiladeCertificateInvalid
        expr: max by (job) (enfilade_admin_findings{code="certificate_invalid"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "clients refuse a certificate of the cluster"
          description: >-
            `enfilade status` names it and the cause.
          runbook_url: docs/operations/alerts.md#enfiladecertificateinvalid

      - alert: EnfiladeClusterFull
        expr: max by (job) (enfilade_admin_full) > 0
        labels:
          severity: critical
        annotations:
          summary: "the cluster is full and refuses writes"
          description: >-
            Delete objects or add drives. `enfilade status` shows the reclaimable space.
          runbook_url: docs/operations/alerts.md#enfiladeclusterfull

      - alert: EnfiladeDeliveryBacklog
        expr: >-
          max by (job, queue, remote)
          (enfilade_gateway_queue_oldest_seconds{queue=~"replication|notifications"}) > 900
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.queue }} queue of {{ $labels.remote }} is more than 15 minutes behind"
          description: >-
            `enfilade job list` shows the backlog and its cause.
          runbook_url: docs/operations/alerts.md#enfiladedeliverybacklog

      - alert: EnfiladeEntriesFailing
        expr: max by (job, queue, remote) (enfilade_gateway_queue_failing_entries) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} entries of the {{ $labels.queue }} queue keep failing"
          description: >-
            They were set aside. `enfilade job entries` lists their objects and causes.
          runbook_url: docs/operations/alerts.md#enfiladeentriesfailing

      - alert: EnfiladeDeliveryFailures
        expr: >-
          sum by (job, kind)
          (increase(enfilade_gateway_job_failures_total{kind=~"replication|notifications"}[1h])) > 0
        labels:
          severity: warning
        annotations:
          summary: "Some {{ $labels.kind }} deliveries failed and are not retried"
          description: >-
            `enfilade job show` names the first objects and the causes.
          runbook_url: docs/operations/alerts.md#enfiladedeliveryfailures

      - alert: EnfiladeDeliveryOverflow
        expr: >-
          max by (job, queue, remote)
          (enfilade_gateway_queue_dropped_entries{queue=~"replication|notifications"}) > 0
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.queue }} queue of {{ $labels.remote }} is full and drops entries"
          description: >-
            Restore the remote. Dropped events and permanent deletes are not repeated.
          runbook_url: docs/operations/alerts.md#enfiladedeliveryoverflow

      - alert: EnfiladeWrongBlob
        expr: max by (job) (enfilade_admin_wrong_blobs) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} stored blobs are corrupt and cannot be repaired"
          description: >-
            The node logs name the objects. Upload them again from another copy, and keep the drives
            for analysis.
          runbook_url: docs/operations/alerts.md#enfiladewrongblob

      - alert: EnfiladeMetadataBackupOld
        expr: >-
          time() - max by (job) (enfilade_cluster_backup_timestamp_seconds)
          > 3 * (max by (job) (enfilade_cluster_backup_interval_seconds) > 0)
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "the newest metadata backup is older than three intervals"
          description: >-
            Scheduled backups are failing or not running. The node logs give the cause.
          runbook_url: docs/operations/alerts.md#enfilademetadatabackupold

      - alert: EnfiladeMetadataBackupFailing
        expr: increase(enfilade_cluster_backup_failures_total[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "metadata backups or saved changes of enclosure {{ $labels.enclosure }} keep failing"
          description: >-
            A restore would lose recent writes. The node's log gives the cause.
          runbook_url: docs/operations/alerts.md#enfilademetadatabackupfailing

      - alert: EnfiladeKeyMissing
        expr: enfilade_keyring_missing_keys > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} lacks {{ $value }} master keys"
          description: >-
            Start an enclosure that holds the keys, or run `enfilade keyring import`.
          runbook_url: docs/operations/alerts.md#enfiladekeymissing

      - alert: EnfiladeKeyUnderReplicated
        expr: max by (job) (enfilade_keyring_under_replicated_keys) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} master keys have too few holders"
          description: >-
            Bring enclosures back, and check that you have a current key backup.
          runbook_url: docs/operations/alerts.md#enfiladekeyunderreplicated

      - alert: EnfiladeVaultFailing
        expr: enfilade_vault_failing > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot use Vault or renew its token"
          description: >-
            Objects with Vault's keys may be unavailable. `enfilade status` gives the cause.
          runbook_url: docs/operations/alerts.md#enfiladevaultfailing

      - alert: EnfiladeClassBelowIntent
        expr: min by (job, class) (enfilade_class_intent_met) == 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "storage class {{ $labels.class }} does not meet its intent"
          description: "`enfilade class list` says what is missing."
          runbook_url: docs/operations/alerts.md#enfiladeclassbelowintent

      - alert: EnfiladeClassUnwritable
        expr: min by (job, class) (enfilade_class_writable) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "storage class {{ $labels.class }} cannot take writes"
          description: "Its drives are full, or too few of them are in service."
          runbook_url: docs/operations/alerts.md#enfiladeclassunwritable

      # A limit of 0 closes a bucket on purpose, so it raises no alert.
      - alert: EnfiladeQuotaNearlyFull
        expr: >-
          max by (job, scope, name) (
          enfilade_quota_used_bytes / (enfilade_quota_limit_bytes > 0) >= 0.9
          or enfilade_quota_used_objects / (enfilade_quota_limit_objects > 0) >= 0.9)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.scope }} {{ $labels.name }} uses {{ $value | humanizePercentage }} of its
            quota
          description: "Delete data or raise the quota before writes are refused."
          runbook_url: docs/operations/alerts.md#enfiladequotanearlyfull

      - alert: EnfiladeQosRefusals
        expr: sum by (job, tenant) (rate(enfilade_qos_refusals_total[5m])) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "QoS keeps refusing requests of {{ $labels.tenant }}"
          description: "Its clients send more than its limit or its share allows."
          runbook_url: docs/operations/alerts.md#enfiladeqosrefusals

      # Names wait for the next catalog, which is written every hour by default.
      - alert: EnfiladeNasChangesUnprotected
        expr: >-
          enfilade_nas_oldest_change_age_seconds{kind="data"} > 3600
          or enfilade_nas_oldest_change_age_seconds{kind="names"} > 3 * 3600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            bucket {{ $labels.bucket }} lacks changes to {{ $labels.kind }} of its NAS volume that
            are {{ $value | humanizeDuration }} old
          description: "They exist only on the file server. Run `enfilade nas status` there."
          runbook_url: docs/operations/alerts.md#enfiladenaschangesunprotected

      - alert: EnfiladeNasDisconnected
        expr: enfilade_nas_connected == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "the NAS volume of bucket {{ $labels.bucket }} is not connected to its cluster"
          description: "Stubs may be unreadable. `enfilade nas status` gives the cause."
          runbook_url: docs/operations/alerts.md#enfiladenasdisconnected

# What an operator must know. Each rule says what it means and what to do; numbers in parentheses
# are rules of docs/protocols.md.

groups:
  - name: enfilade
    rules:
      - alert: EnfiladeProcessDown
        expr: up{job="enfilade"} == 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: >-
            Reads and writes go on as long as no more enclosures are absent than the profile
            survives. `enfilade status` says how many more that may be.

      - alert: EnfiladeGroupWithoutLeader
        expr: sum by (job, group) (enfilade_cluster_group_leader) < 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "metadata group {{ $labels.group }} has no leader"
          description: >-
            Its keys can be neither read nor written. A majority of its replicas must run: start the
            enclosures that hold them.

      - alert: EnfiladeReplicaStopped
        expr: max by (instance, group) (enfilade_cluster_group_stopped) > 0
        labels:
          severity: critical
        annotations:
          summary: "a replica of metadata group {{ $labels.group }} on {{ $labels.instance }} stopped"
          description: >-
            Its storage failed, or it met a command that it cannot decode (8, 10, 25). What storage has
            stopped comes back by itself when that works again. Read its log; the group goes on while a
            majority of its replicas runs.

      - alert: EnfiladeMetadataDeviceTight
        expr: max by (instance) (enfilade_cluster_device_room) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "the metadata device of {{ $labels.instance }} is nearly full"
          description: >-
            From 90 % on writes are refused (8). Delete what is not needed, or give metadata a larger
            device.

      - alert: EnfiladeMetadataDeviceFull
        expr: max by (instance) (enfilade_cluster_device_room) == 2
        labels:
          severity: critical
        annotations:
          summary: "the metadata device of {{ $labels.instance }} is full: writes are refused"
          description: >-
            Reads and deletes go on, and deletes make room (8). Else give metadata a larger device, or
            move its replicas elsewhere (`enfilade partition move`).

      - alert: EnfiladeServerErrors
        expr: >-
          sum by (job) (rate(enfilade_gateway_errors_total{class="server"}[5m]))
          / sum by (job) (rate(enfilade_gateway_requests_total[5m])) > 0.01
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests fail"
          description: Clients repeat them; find out why with `enfilade status` and the logs.

      - alert: EnfiladeDriveFailing
        expr: enfilade_storage_node_drive_state{state=~"failing|gone"} == 1
        labels:
          severity: warning
        annotations:
          summary: "drive {{ $labels.drive }} of {{ $labels.instance }} is {{ $labels.state }}"
          description: >-
            It takes no appends until it was reopened and verified (25), which is tried by itself. One
            that stays so is given up with `enfilade drive replace`.

      - alert: EnfiladeDriveForeign
        expr: enfilade_storage_node_drive_state{state="foreign"} == 1
        labels:
          severity: critical
        annotations:
          summary: "another drive or a copy is in the place of drive {{ $labels.drive }} of {{ $labels.instance }}"
          description: >-
            It is not served. `enfilade drive list` says why. When two drives have one UUID (26), find
            out which is the right one, and take the other out.

      - alert: EnfiladeDriveSlow
        expr: enfilade_storage_node_drive_state{state="slow"} == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "drive {{ $labels.drive }} of {{ $labels.instance }} is slow"
          description: It gets no new volumes; what is open on it waits, and is sealed.

      - alert: EnfiladeScrubLate
        expr: >-
          enfilade_storage_node_scrub_oldest_seconds
          > on (job, instance) group_left 2 * enfilade_storage_node_scrub_period_seconds
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "drive {{ $labels.drive }} of {{ $labels.instance }} was not wholly scrubbed for two periods"
          description: >-
            Something on it was not read for {{ $value | humanizeDuration }}: rot may be undetected for
            as long (22). Scrub gives way to requests; the drive may be too busy, or failing.

      - alert: EnfiladeWrongFragments
        expr: increase(enfilade_storage_node_wrong_fragments_total[1h]) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} found fragments with wrong bytes under right checksums"
          description: >-
            They are rebuilt. No drive does that: memory, or a defect, spoils what is written (18).
            The log of the node names the blob.

      - alert: EnfiladeDriveDamaged
        expr: enfilade_storage_node_drive_damaged_places > 0
        labels:
          severity: critical
        annotations:
          summary: "drive {{ $labels.drive }} of {{ $labels.instance }} lost synced records"
          description: >-
            Records in {{ $value }} places of its logs were synced and cannot be read any more (24).
            Objects are decoded around them; the drive is not to be trusted.

      - alert: EnfiladeCorruptFragments
        expr: increase(enfilade_storage_node_corrupt_fragments_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} found corrupt fragments"
          description: Readers got the right bytes by decoding; the drive may be failing.

      - alert: EnfiladeBlobMismatch
        expr: increase(enfilade_gateway_blob_mismatches_total[10m]) > 0
        labels:
          severity: critical
        annotations:
          summary: "objects that do not match the digest of their record"
          description: >-
            Every fragment had the right checksum and the whole has not (18). That is a fault in the
            software or in memory: keep the logs and report it.

      - alert: EnfiladeThinWrites
        expr: sum by (job) (rate(enfilade_gateway_thin_bytes_total[5m])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "objects are written with less than full redundancy"
          description: Too few drives are healthy for whole volumes. They survive fewer losses.

      - alert: EnfiladeDriveFull
        expr: >-
          enfilade_storage_node_drive_used_bytes
          / (enfilade_storage_node_drive_capacity_bytes > 0) > 0.9
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "drive {{ $labels.drive }} is {{ $value | humanizePercentage }} full"
          description: No new volumes go there; writes are refused at 95 % (15). Add an enclosure.

      - alert: EnfiladeReplicasStuck
        expr: max by (job) (enfilade_cluster_replica_changes) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "metadata replicas have been on their way for half an hour"
          description: >-
            New replicas do not catch up, or their processes do not answer (1). `enfilade partition
            list` shows which group, and where to.

      - alert: EnfiladeRecovering
        expr: max by (job) (enfilade_cluster_recovery) == 1
        labels:
          severity: critical
        annotations:
          summary: "the cluster was restored and takes no writes"
          description: >-
            It can be read, and nothing on drives is erased, until an operator has looked at `enfilade
            meta restore status` and ends it with `enfilade meta restore finish` (9).

      - alert: EnfiladeBrake
        expr: max by (job) (enfilade_cluster_braked_enclosures) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} silent enclosures are held from going out"
          description: >-
            Too much would be rebuilt at once, or a whole chain is silent (23). Nothing is repaired
            until an operator brings them back or decides.

      - alert: EnfiladeNoRoomForRepair
        expr: max by (job) (enfilade_cluster_shortfall_bytes) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "the loss of an enclosure could not be made good"
          description: >-
            {{ $value | humanize1024 }}B of it would find no room in the others (15). Add an
            enclosure, or delete data.

      - alert: EnfiladeReplicaBehind
        expr: enfilade_cluster_group_log_index - enfilade_cluster_group_applied_index > 10000
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "a replica of group {{ $labels.group }} on {{ $labels.instance }} is behind"
          description: "{{ $value }} entries of its log are not applied yet."

      - alert: EnfiladeUnhealthy
        expr: max by (job) (enfilade_admin_healthy) == 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "the cluster is not healthy"
          description: >-
            `enfilade status` lists the reasons.

      - alert: EnfiladeNotReady
        expr: enfilade_admin_ready == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot serve requests"
          description: >-
            It is starting, or cannot reach a quorum of the metadata replicas. Check its network.

      - alert: EnfiladePortUnreachable
        expr: max by (job, enclosure, port) (enfilade_admin_unreachable_ports) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "the {{ $labels.port }} port of enclosure {{ $labels.enclosure }} is unreachable"
          description: >-
            `enfilade status` names the address. Check that node, its firewall and the network.

      - alert: EnfiladeVolumesDegraded
        expr: max by (job) (enfilade_admin_volumes{health="degraded"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} volumes lack members"
          description: >-
            They are readable. `enfilade rebalance status` shows the repair, or what it waits for.

      - alert: EnfiladeVolumesAtRisk
        expr: max by (job) (enfilade_admin_volumes{health="at_risk"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} volumes have no redundancy left"
          description: >-
            One more loss makes them unreadable. Bring absent enclosures and drives back.

      - alert: EnfiladeVolumesUnreadable
        expr: max by (job) (enfilade_admin_volumes{health="unreadable"}) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} volumes are unreadable"
          description: >-
            Bring absent enclosures and drives back, and do not replace them.

      - alert: EnfiladeFragmentsNotRepaired
        expr: max by (job) (enfilade_admin_ledger_rows) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} ranges of fragments are missing or corrupt"
          description: >-
            The ledger has not been empty for 30 minutes. `enfilade volume ledger` lists them.

      - alert: EnfiladeClusterFull
        expr: max by (job) (enfilade_admin_full) > 0
        labels:
          severity: critical
        annotations:
          summary: "the cluster is full and refuses writes"
          description: >-
            Delete objects or add drives. `enfilade status` shows the space that will be freed.

      - alert: EnfiladeWrongBlob
        expr: max by (job) (enfilade_admin_wrong_blobs) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} stored blobs differ from what was written"
          description: >-
            The logs of the nodes name the objects. Write them again from another copy, and keep the drives.

      - alert: EnfiladeMetadataBackupOld
        expr: >-
          time() - max by (job) (enfilade_cluster_backup_timestamp_seconds)
          > 3 * (max by (job) (enfilade_cluster_backup_interval_seconds) > 0)
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "the newest metadata backup is older than three intervals"
          description: Scheduled backups fail or do not run. The logs of the nodes give the cause.

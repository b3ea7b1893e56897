# Alerts for Blixard, to be listed in `rule_files` of Prometheus. docs/reference/metrics.md explains the
# metrics.
groups:
  - name: blixard
    rules:
      - alert: BlixardNoQuorum
        expr: absent(blixard_raft_quorum == 1) # also when no server responds
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The cluster has no leader, or no server responds
          description: "No changes are possible, and VMs are suspended or killed when their leases end. 'blixard cluster status' on each server shows which servers are missing."
      - alert: BlixardNodeDown
        expr: up{job="blixard"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not respond"
          description: "The machine is off, 'blixard serve' is not running, or Prometheus can't reach the node. 'blixard node list' shows whether the cluster can reach it."
      - alert: BlixardNodeWithoutCluster
        expr: blixard_cluster_member == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not in a cluster"
          description: "The node is new, or its data directory was lost. Run 'blixard cluster join TOKEN' on the node."
      - alert: BlixardServerWithoutQuorum
        expr: blixard_raft_quorum == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no leader"
          description: "The server can't reach the others, or they can't reach it."
      - alert: BlixardHostLost
        # A host stays suspect as long as nothing waits for its fence.
        expr: max(sum by (instance) (blixard_nodes{state=~"suspect|lost"})) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} hosts don't respond, or are lost"
          description: "Their VMs start on other hosts, except those whose data has no in-sync copy elsewhere. 'blixard node list' and 'blixard vm list' show the details."
      - alert: BlixardHostWithoutLease
        expr: blixard_host_lease_granted == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no lease"
          description: "The host can't reach the leader. Its VMs are suspended or killed when their leases end."
      - alert: BlixardVMsSuspended
        expr: blixard_host_suspended_vms > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has suspended {{ $value }} VMs"
          description: "The host has no lease. The VMs continue when it reaches the leader again, unless they have started elsewhere. 'blixard cluster status' on the host shows what is missing."
      - alert: BlixardVMsUnreachable
        expr: max(blixard_vms{phase="unreachable"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} VMs wait for a host that is lost"
          description: "The data of these VMs are on the lost host, or no other host can run them. Start the host again. If it will never return, run 'blixard node remove --lost NODE', and restore from a backup the data that had no other copy."
      - alert: BlixardVMsWaiting
        expr: max by (reason) (blixard_vms_waiting) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} VMs have no host: {{ $labels.reason }}"
          description: "'blixard vm list' lists them, and 'blixard vm explain NAME' shows the reason."
      - alert: BlixardRestoreUnfinished
        expr: max(blixard_restore_unfinished) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The restore of the cluster waits for an admin"
          description: "No timer ends the wait. 'blixard cluster status' shows the next step."
      - alert: BlixardVMCrashLoop
        expr: max by (vm) (blixard_vm_consecutive_failures) >= 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.vm }} fails repeatedly"
          description: "'blixard vm get {{ $labels.vm }}' shows how it ended, and 'blixard logs {{ $labels.vm }}' shows its last output."
      - alert: BlixardVMDown
        expr: max by (vm) (blixard_vm_problem{type="VMDown"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.vm }} does not run, or keeps crashing"
          description: "'blixard vm get {{ $labels.vm }}' shows why, and 'blixard logs {{ $labels.vm }}' shows its output."
      - alert: BlixardVMUnhealthy
        expr: max by (vm) (blixard_vm_problem{type=~"VMUnhealthy|VMDegraded"}) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.vm }} is unhealthy"
          description: "Its health check fails, or its guest has failed units. 'blixard vm get {{ $labels.vm }}' shows why, and 'blixard logs {{ $labels.vm }}' shows its output."
      - alert: BlixardVolumeFull
        expr: max by (volume) (blixard_volume_used_bytes / (blixard_volume_used_bytes + blixard_volume_available_bytes)) > 0.89 and on (volume) blixard_volume_has_writer == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.volume }} is nearly full"
          description: "Delete files, or enlarge it. 'blixard alert list -o wide' shows how."
      - alert: BlixardVolumeInodesLow
        expr: max by (volume) (blixard_volume_used_inodes / (blixard_volume_used_inodes + blixard_volume_available_inodes)) > 0.89 and on (volume) blixard_volume_has_writer == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.volume }} has few inodes left"
          description: "Soon no file can be created. Delete files, or enlarge it, which adds inodes."
      - alert: BlixardVolumeDamaged
        expr: max by (volume) (blixard_volume_damaged) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The file system of {{ $labels.volume }} is damaged"
          description: "Stop its VM, and run 'blixard volume check {{ $labels.volume }}'."
      - alert: BlixardTokenExpiring
        expr: max by (token) (blixard_token_warning_timestamp_seconds) < time()
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The token {{ $labels.token }} expires soon"
          description: "'blixard token list' shows when. Give its program a new one, and revoke this one."
      - alert: BlixardNodeCertificateExpiring
        expr: blixard_certificate_expiry_timestamp_seconds{certificate="node"} - time() < 21 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not renewed its certificate"
          description: "The certificate expires within 21 days. Check the clock and the disk of the node, and the log of its daemon."
      - alert: BlixardCAExpiring
        expr: min(blixard_certificate_expiry_timestamp_seconds{certificate="ca"}) - time() < 90 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The CA of the cluster expires within 90 days"
          description: "Users can't connect after its end. Run 'blixard cluster ca replace'."
      - alert: BlixardKernelFailed
        expr: max by (vm) (blixard_vm_kernel_failed) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.vm }} has returned to its previous kernel"
          description: "The new kernel did not boot. 'blixard vm get {{ $labels.vm }}' shows why."
      - alert: BlixardKernelOutdated
        expr: time() - min(blixard_vm_kernel_outdated_timestamp_seconds) > 30 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "VMs have lacked the current kernel or agent for 30 days"
          description: "'blixard kernel outdated' lists them, and 'blixard kernel upgrade' restarts them."
      - alert: BlixardFull
        expr: >-
          max(sum by (instance) (blixard_host_allocated_vcpus) / sum by (instance) (blixard_host_capacity_vcpus)) > 0.9
          or max(sum by (instance) (blixard_host_allocated_memory_bytes) / sum by (instance) (blixard_host_capacity_memory_bytes)) > 0.9
          or max(sum by (instance) (blixard_host_allocated_disk_bytes) / sum by (instance) (blixard_host_capacity_disk_bytes)) > 0.9
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "More than 90% of the cluster's vCPUs, memory or disk space are reserved"
          description: "If a host is lost, the others may not have enough free resources for its VMs. 'blixard node list' shows what is reserved."
      - alert: BlixardSlow
        expr: histogram_quantile(0.99, sum by (le) (rate(blixard_request_duration_seconds_bucket{method=~"(Create|Update|Delete|Get)VM"}[5m]))) > 2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 1% of the requests take longer than 2 s
          description: "Check the disks of the servers: each change waits until a majority of them has written it."
      - alert: BlixardServerBehind
        expr: max(blixard_raft_applied_index) - on () group_right () blixard_raft_applied_index > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is far behind"
          description: "Check that the server can reach the leader, which then sends it a snapshot."
      - alert: BlixardStartsFail
        expr: sum by (instance) (increase(blixard_vm_operation_duration_seconds_count{operation=~"Build|Start",result="failed"}[15m])) > 3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} fails to build or start VMs"
          description: "'blixard vm get' shows the reason, and so does the daemon's log ('an operation failed')."
      - alert: BlixardSlowDisk
        expr: histogram_quantile(0.99, sum by (le, instance) (rate(blixard_raft_write_duration_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is slow"
          description: "1% of the writes take longer than 0.5 s. Each change waits until a majority of the servers has written it. Put the data directory on a faster disk, or on a disk that nothing else uses."
      - alert: BlixardLeaseLate
        expr: increase(blixard_host_lease_late_renewals_total[10m]) > 2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} renews its lease late"
          description: "If a renewal is too late, the VMs of this host are suspended, and may start elsewhere. Check the network, the load of the host and of the leader, and the disks of the servers."
      - alert: BlixardOrphanedDisks
        expr: blixard_host_orphaned_disk_bytes > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps disks that no VM uses"
          description: "'blixard disk list --orphaned' lists them. 'blixard disk restore' turns one into a volume, and 'blixard disk purge' deletes it."
      - alert: BlixardCopiesMissing
        expr: max by (volume) (blixard_volume_missing_copies) > 0
        for: 30m # a copy is replaced after 10 minutes of absence
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.volume }} lacks {{ $value }} in-sync copies"
          description: "'blixard volume get {{ $labels.volume }}' shows each copy, and the progress of those that are catching up."
      - alert: BlixardVMAtRisk
        expr: max by (vm) (blixard_vm_at_risk{reason!="Waits"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.vm }} would not survive the loss of its host"
          description: "The VM should fail over. No other host has all its data, its Nix system and room for it, or too few servers would remain. See 'blixard vm get {{ $labels.vm }}' and 'blixard vm explain {{ $labels.vm }}'."
      - alert: BlixardCopiesFail
        expr: max(blixard_volume_copies{state="failed"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} copies of disks can't be written"
          description: "The disk of a host is full or broken. 'blixard volume list' and 'blixard disk list' show the host."
      - alert: BlixardCopiesDiffer
        expr: max by (volume, node) (blixard_volume_differing_bytes) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The copy of {{ $labels.volume }} on {{ $labels.node }} differs from the writer"
          description: "One of the two hosts has damaged data. Check their disks, and then keep one version with 'blixard volume repair {{ $labels.volume }} --from HOST'."
      - alert: BlixardBackupProblem
        expr: max by (type, subject) (blixard_backup_problem) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.type }}: {{ $labels.subject }}"
          description: "'blixard backup status' shows the cause, the next step, and the age of the last good backup."
      - alert: BlixardDomainCertificateMissing
        expr: max by (domain) (blixard_domain_certificate_problem) unless max by (domain) (blixard_domain_certificate_expiry_timestamp_seconds)
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.domain }} has no certificate"
          description: "'blixard ingress status' shows the cause, and the next step."
      - alert: BlixardDomainCertificateExpiring
        expr: (max by (domain) (blixard_domain_certificate_expiry_timestamp_seconds) - time()) / 86400 and max by (domain) (blixard_domain_certificate_problem)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.domain }} has {{ $value | printf \"%.1f\" }} days left"
          description: "'blixard ingress status' shows why it was not renewed."
      - alert: BlixardCriticalNodes
        # A cluster with one host can't survive its loss.
        expr: max by (effect) (blixard_critical_nodes) > 0 and on () max(sum by (instance) (blixard_nodes)) > 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The cluster would not survive the loss of one of {{ $value }} nodes: {{ $labels.effect }}"
          description: "'blixard cluster rehearse --lose any' shows the nodes, their VMs and the reasons."

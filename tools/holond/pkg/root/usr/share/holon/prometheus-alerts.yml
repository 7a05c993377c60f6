# Alert rules for a Holon cluster. List this file under rule_files in prometheus.yml.
groups:
  - name: holon
    rules:
      - alert: HolonNodeDown
        expr: max by (peer) (holon_peer_up) == 0 unless max by (peer) (holon_peer_cordoned) == 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.peer }} is down, and was not drained"
          description: Run `clusterctl status` on another node.
      - alert: HolonLinkDown
        expr: holon_peer_up == 0 and on (peer) max by (peer) (holon_peer_up) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.node }} cannot reach {{ $labels.peer }}, although other nodes can"
          description: Check the network and the firewalls between the two nodes.
      - alert: HolonNoQuorum
        expr: holon_quorum == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.node }} has no quorum, so jobs are not restarted"
          description: Run `clusterctl status` on that node.
      - alert: HolonModuleMissing
        expr: holon_module_loaded == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "holond on {{ $labels.node }} cannot use the kernel module"
          description: See `journalctl -u holond` on that node. After a kernel upgrade, check `dkms status`.
      - alert: HolonDiskProblem
        expr: holon_disk_problem == 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The disk of holond on {{ $labels.node }} is full, or fails"
          description: "`clusterctl status` names the directory or the error."
      # Every node reports every service. Those without a quorum count only if no other reports.
      - alert: HolonServiceDown
        expr: >-
          (max by (service, id) (holon_service_up and on (node) holon_quorum == 1)
          or max by (service, id) (holon_service_up)) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The service {{ $labels.service }} is not working"
          description: Run `clusterctl status` and `clusterctl job show {{ $labels.id }}`.
      - alert: HolonServiceCrashing
        expr: min by (service, id) (holon_service_failures) >= 3
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The service {{ $labels.service }} keeps failing soon after its start"
          description: See `clusterctl job logs {{ $labels.id }}`.
      - alert: HolonServiceFailover
        expr: sum(increase(holon_events_total{type="service-failover"}[10m])) > 0
        labels:
          severity: warning
        annotations:
          summary: A service was restarted on another node
          description: "`clusterctl events` names the service and the nodes."
      - alert: HolonMirrorDegraded
        expr: >-
          (min by (volume) (holon_volume_copies and on (node) holon_quorum == 1)
          or min by (volume) (holon_volume_copies)) < 2
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The mirror {{ $labels.volume }} would not survive the loss of a node"
          description: "`clusterctl status` names the copy and the cause."
      - alert: HolonNotifyFailing
        expr: increase(holon_events_total{type="notify-failed"}[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "/etc/holon/notify has failed on {{ $labels.node }}"
          description: See `clusterctl events`, and `journalctl -u holond` on that node.
      - alert: HolonWorkLost
        expr: increase(holon_events_total{type=~"job-lost|node-lost|origin-lost|memory-lost"}[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.node }} has logged {{ $labels.type }}"
          description: "`clusterctl events` names the jobs and processes."
      - alert: HolonJobUnprotected
        expr: holon_jobs_unprotected > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The checkpoints of a job on {{ $labels.node }} do not protect it"
          description: "`clusterctl status` names the job and the cause."
      - alert: HolonMovesFailing
        expr: increase(holon_events_total{type="migrate-failed"}[15m]) > 10
        labels:
          severity: warning
        annotations:
          summary: "Moves from {{ $labels.node }} keep failing"
          description: "`clusterctl events` gives the reasons."
      - alert: HolonLeftCordoned
        expr: holon_cordoned == 1 and holon_draining == 0
        for: 1d
        labels:
          severity: info
        annotations:
          summary: "{{ $labels.node }} has been up and cordoned for a day"
          description: If its maintenance is over, run `clusterctl uncordon {{ $labels.node }}`.

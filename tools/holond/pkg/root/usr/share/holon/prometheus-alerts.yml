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

# Input for `promtool test rules`. The rules are those of the installed package.
rule_files:
  - /usr/share/holon/prometheus-alerts.yml
tests:
  - interval: 1m
    input_series:
      # node2 has failed, and node3 was drained and then switched off.
      - series: holon_peer_up{node="node1",peer="node2"}
        values: 1 0x10
      - series: holon_peer_up{node="node1",peer="node3"}
        values: 1 0x10
      - series: holon_peer_cordoned{node="node1",peer="node2"}
        values: 0x11
      - series: holon_peer_cordoned{node="node1",peer="node3"}
        values: 1x11
      - series: holon_events_total{node="node1",type="job-lost"}
        values: 0 0 1x9
    promql_expr_test:
      - expr: count by (alertname, peer) (ALERTS{alertstate="firing"})
        eval_time: 0m
        exp_samples: []
      - expr: count by (alertname, peer) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - labels: '{alertname="HolonNodeDown",peer="node2"}'
            value: 1
          - labels: '{alertname="HolonWorkLost"}'
            value: 1
  - interval: 1m
    input_series:
      # node2, the home of db, dies. node3 is cut off, and has an old view of db and of web.
      - series: holon_quorum{node="node1"}
        values: 1x30
      - series: holon_quorum{node="node2"}
        values: 1 stale
      - series: holon_service_up{node="node1",service="db",id="1"}
        values: 1 0x29
      - series: holon_service_up{node="node2",service="db",id="1"}
        values: 1 stale
      - series: holon_service_up{node="node3",service="db",id="1"}
        values: 1x30
      - series: holon_service_up{node="node1",service="web",id="2"}
        values: 1x30
      - series: holon_service_up{node="node3",service="web",id="2"}
        values: 0x30
      - series: holon_service_failures{node="node1",service="web",id="2"}
        values: 0+1x30
      - series: holon_volume_copies{node="node1",volume="data"}
        values: 2 1x29
      - series: holon_volume_copies{node="node1",volume="sound"}
        values: 2x30
      - series: holon_volume_copies{node="node3",volume="sound"}
        values: 0x30
      - series: holon_disk_problem{node="node1"}
        values: 0 1x29
      - series: holon_events_total{node="node1",type="service-failover"}
        values: 0x15 1x14
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: count by (alertname, service, volume) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="HolonServiceDown",service="db"}'
            value: 1
          - labels: '{alertname="HolonServiceCrashing",service="web"}'
            value: 1
          - labels: '{alertname="HolonServiceFailover"}'
            value: 1
          - labels: '{alertname="HolonMirrorDegraded",volume="data"}'
            value: 1
          - labels: '{alertname="HolonDiskProblem"}'
            value: 1
  - interval: 1m
    input_series:
      # The survivor of two nodes has no quorum, and is the only one that can tell.
      - series: holon_quorum{node="node1"}
        values: 0x10
      - series: holon_service_up{node="node1",service="db",id="1"}
        values: 0x10
    promql_expr_test:
      - expr: count by (service) (ALERTS{alertstate="firing",alertname="HolonServiceDown"})
        eval_time: 5m
        exp_samples:
          - labels: '{service="db"}'
            value: 1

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

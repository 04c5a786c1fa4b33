# Change streams. Each alert fires when it must, and only then.
rule_files: [../reeve-registry.rules.yml]
evaluation_interval: 1m

tests:
  - interval: 1m
    input_series:
      - series: 'reeve_cdc_stream_down{job="reeve-registry", instance="n1", group="vn-1", stream="cdc_1"}'
        values: '0 1 0x3 1x15'
      - series: 'reeve_cdc_lag_seconds{job="reeve-registry", instance="n1", group="vn-1", stream="cdc_1"}'
        values: '0x5 60+60x14'
      - series: 'reeve_cdc_lag_bytes{job="reeve-registry", instance="n1", group="vn-1", stream="cdc_1"}'
        values: '1000x20'
    alert_rule_test:
      - eval_time: 2m
        alertname: StreamDown
        exp_alerts: []
      - eval_time: 8m
        alertname: StreamLagging
        exp_alerts: []
      - eval_time: 15m
        alertname: StreamDown
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              group: vn-1
              stream: cdc_1
            exp_annotations:
              summary: Change stream cdc_1 of group vn-1 has failed or stopped
              description: Its sink gets no changes, or none of some tables.
              runbook_url: docs/runbooks/events-not-delivered.md#a-stream-is-down
      - eval_time: 15m
        alertname: StreamLagging
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              group: vn-1
              stream: cdc_1
            exp_annotations:
              summary: Change stream cdc_1 of group vn-1 is far behind
              description: Its sink's rows are out of date, and the primary keeps WAL for it.
              runbook_url: docs/runbooks/events-not-delivered.md#a-stream-is-behind

# What services remember. Each alert fires when it must, and only then.
rule_files: [../reeve-client.rules.yml]
evaluation_interval: 1m

tests:
  # One of two instances of a service is cut off; another service lost its node for a moment.
  - interval: 1m
    input_series:
      - series: 'reeve_client_cache_staleness_seconds{job="clinic", instance="c1"}'
        values: '1x30'
      - series: 'reeve_client_cache_staleness_seconds{job="clinic", instance="c2"}'
        values: '1x9 60+60x20'
      - series: 'reeve_client_cache_staleness_seconds{job="lab", instance="l1"}'
        values: '1x9 61 121 1x20'
    alert_rule_test:
      - eval_time: 14m
        alertname: ClientsStale
        exp_alerts: []
      - eval_time: 16m
        alertname: ClientsStale
        exp_alerts:
          - exp_labels:
              severity: warning
              job: clinic
            exp_annotations:
              summary: Services of clinic get no updates from the registry
              description: The tenant cache of one instance was last confirmed 7m 0s ago. If no node responds, it stops serving all tenants at 15 minutes.
              runbook_url: docs/runbooks/cannot-connect.md#a-services-cache-is-stale

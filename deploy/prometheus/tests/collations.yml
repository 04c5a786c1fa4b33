rule_files: [../reeve-registry.rules.yml]
evaluation_interval: 1m

tests:
  - interval: 1m
    input_series:
      - series: 'reeve_group_collations_differ{job="reeve-registry", instance="n1", group="vn-1"}'
        values: '0 0 1x10'
    alert_rule_test:
      - eval_time: 3m
        alertname: CollationVersionsDiffer
        exp_alerts: []
      - eval_time: 5m
        alertname: CollationVersionsDiffer
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              group: vn-1
            exp_annotations:
              summary: The members of group vn-1 of reeve-registry may sort text differently
              description: "A standby may give wrong results. `reeve alert ls` shows each member's version."
              runbook_url: docs/runbooks/data-damaged.md#collation-versions-differ

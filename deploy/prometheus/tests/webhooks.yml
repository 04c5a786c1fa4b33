rule_files: [../reeve-registry.rules.yml]
evaluation_interval: 1m

tests:
  - interval: 1m
    input_series:
      - series: 'reeve_webhook_failing_seconds{job="reeve-registry", instance="n1", webhook="billing"}'
        values: '0+60x10'
      - series: 'reeve_webhook_missed_events{job="reeve-registry", instance="n1", webhook="billing"}'
        values: '0x10'
    alert_rule_test:
      - eval_time: 4m
        alertname: WebhookFailing
        exp_alerts: []
      - eval_time: 7m
        alertname: WebhookFailing
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              webhook: billing
            exp_annotations:
              summary: Lifecycle events of reeve-registry do not reach webhook billing
              description: "It has been failing for 5 minutes, or has missed events. `reeve webhook ls` shows why."
              runbook_url: docs/runbooks/events-not-delivered.md#a-webhook-fails

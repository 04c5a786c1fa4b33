# Whether credentials are as young as their schedule wants them. Days pass here: it is looked every ten minutes.
rule_files: [../reeve-registry.rules.yml]
evaluation_interval: 10m

tests:
  # A schedule of ten days that is kept wakes nobody; a credential that is eleven days old, and an hour more, does. Without
  # a schedule nothing is overdue.
  - interval: 4m
    input_series:
      - series: 'reeve_rotation_every_seconds{job="kept", instance="n1"}'
        values: '864000x4200'
      - series: 'reeve_credential_oldest_timestamp_seconds{job="kept", instance="n1"}'
        values: '1x3599 864000x600'
      - series: 'reeve_rotation_every_seconds{job="late", instance="n1"}'
        values: '864000x4200'
      - series: 'reeve_credential_oldest_timestamp_seconds{job="late", instance="n1"}'
        values: '1x4200'
      - series: 'reeve_rotation_every_seconds{job="never", instance="n1"}'
        values: '0x4200'
      - series: 'reeve_credential_oldest_timestamp_seconds{job="never", instance="n1"}'
        values: '1x4200'
      - series: 'reeve_credential_oldest_timestamp_seconds{job="empty", instance="n1"}'
        values: '0x4200'
      - series: 'reeve_rotation_every_seconds{job="empty", instance="n1"}'
        values: '864000x4200'
    alert_rule_test:
      - eval_time: 264h
        alertname: CredentialOverdue
        exp_alerts: []
      - eval_time: 268h
        alertname: CredentialOverdue
        exp_alerts:
          - exp_labels:
              severity: warning
              job: late
            exp_annotations:
              summary: A credential in late is overdue for rotation
              description: The oldest was published 11d 3h 59m 59s ago.
              runbook_url: docs/runbooks/certificates-and-keys.md#a-password-is-overdue

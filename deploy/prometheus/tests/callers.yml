# What callers meet. Each alert fires when it must, and only then.
rule_files: [../reeve-registry.rules.yml]
evaluation_interval: 1m

tests:
  # Two calls in a hundred fail.
  - interval: 1m
    input_series:
      - series: 'reeve_rpc_server_call_duration_seconds_count{job="reeve-registry", instance="n1", rpc_method="reeve.v1.TenantService/GetTenant", rpc_response_status_code="OK"}'
        values: '0+980x60'
      - series: 'reeve_rpc_server_call_duration_seconds_count{job="reeve-registry", instance="n1", rpc_method="reeve.v1.TenantService/GetTenant", rpc_response_status_code="UNAVAILABLE"}'
        values: '0+15x60'
      - series: 'reeve_rpc_server_call_duration_seconds_count{job="reeve-registry", instance="n1", rpc_method="reeve.v1.TenantService/GetTenant", rpc_response_status_code="INTERNAL"}'
        values: '0+5x60'
      - series: 'reeve_rpc_server_call_duration_seconds_count{job="reeve-registry", instance="n1", rpc_method="reeve.v1.TenantService/GetTenant", rpc_response_status_code="NOT_FOUND"}'
        values: '0+0x60'
    alert_rule_test:
      - eval_time: 9m
        alertname: RegistryErrors
        exp_alerts: []
      - eval_time: 20m
        alertname: RegistryErrors
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
            exp_annotations:
              summary: Calls to reeve-registry fail
              description: "2% of all calls fail with a server error."
              runbook_url: docs/runbooks/registry.md#calls-fail

  # Every tenth call fails.
  - interval: 1m
    input_series:
      - series: 'reeve_rpc_server_call_duration_seconds_count{job="reeve-registry", instance="n1", rpc_method="reeve.v1.TenantService/GetTenant", rpc_response_status_code="OK"}'
        values: '0+900x60'
      - series: 'reeve_rpc_server_call_duration_seconds_count{job="reeve-registry", instance="n1", rpc_method="reeve.v1.TenantService/GetTenant", rpc_response_status_code="UNAVAILABLE"}'
        values: '0+100x60'
    alert_rule_test:
      - eval_time: 4m
        alertname: RegistryErrors
        exp_alerts: []
      - eval_time: 20m
        alertname: RegistryErrors
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-registry
            exp_annotations:
              summary: Many calls to reeve-registry fail
              description: "10% of all calls fail with a server error."
              runbook_url: docs/runbooks/registry.md#calls-fail
          - exp_labels:
              severity: warning
              job: reeve-registry
            exp_annotations:
              summary: Calls to reeve-registry fail
              description: "10% of all calls fail with a server error."
              runbook_url: docs/runbooks/registry.md#calls-fail

  # What the caller got wrong is no failure of the registry.
  - interval: 1m
    input_series:
      - series: 'reeve_rpc_server_call_duration_seconds_count{job="reeve-registry", instance="n1", rpc_method="reeve.v1.TenantService/GetTenant", rpc_response_status_code="OK"}'
        values: '0+500x60'
      - series: 'reeve_rpc_server_call_duration_seconds_count{job="reeve-registry", instance="n1", rpc_method="reeve.v1.TenantService/GetTenant", rpc_response_status_code="NOT_FOUND"}'
        values: '0+400x60'
      - series: 'reeve_rpc_server_call_duration_seconds_count{job="reeve-registry", instance="n1", rpc_method="reeve.v1.TenantService/GetTenant", rpc_response_status_code="ABORTED"}'
        values: '0+95x60'
      - series: 'reeve_rpc_server_call_duration_seconds_count{job="reeve-registry", instance="n1", rpc_method="reeve.v1.TenantService/GetTenant", rpc_response_status_code="INTERNAL"}'
        values: '0+5x60'
    alert_rule_test:
      - eval_time: 20m
        alertname: RegistryErrors
        exp_alerts: []

  # Somebody tries certificates or rights, 20 times a second.
  - interval: 1m
    input_series:
      - series: 'reeve_rpc_server_call_duration_seconds_count{job="reeve-registry", instance="n1", rpc_method="reeve.v1.TenantService/GetTenant", rpc_response_status_code="OK"}'
        values: '0+100x60'
      - series: 'reeve_rpc_server_call_duration_seconds_count{job="reeve-registry", instance="n1", rpc_method="reeve.v1.TenantService/GetTenant", rpc_response_status_code="UNAUTHENTICATED"}'
        values: '0+600x60'
      - series: 'reeve_rpc_server_call_duration_seconds_count{job="reeve-registry", instance="n1", rpc_method="reeve.v1.TenantService/GetTenant", rpc_response_status_code="PERMISSION_DENIED"}'
        values: '0+600x60'
    alert_rule_test:
      - eval_time: 4m
        alertname: AuthFailureBurst
        exp_alerts: []
      - eval_time: 20m
        alertname: AuthFailureBurst
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
            exp_annotations:
              summary: Many calls to reeve-registry fail authentication or authorization
              description: 20 calls per second fail with UNAUTHENTICATED or PERMISSION_DENIED.
              runbook_url: docs/runbooks/cannot-connect.md#the-registry-rejects-many-calls

  # A program tries what it may not, six times a second.
  - interval: 1m
    input_series:
      - series: 'reeve_rpc_server_call_duration_seconds_count{job="reeve-registry", instance="n1", rpc_method="reeve.v1.TenantService/GetTenant", rpc_response_status_code="OK"}'
        values: '0+1000x60'
      - series: 'reeve_rpc_server_call_duration_seconds_count{job="reeve-registry", instance="n1", rpc_method="reeve.v1.TenantService/GetTenant", rpc_response_status_code="PERMISSION_DENIED"}'
        values: '0+360x60'
    alert_rule_test:
      - eval_time: 20m
        alertname: AuthFailureBurst
        exp_alerts: []

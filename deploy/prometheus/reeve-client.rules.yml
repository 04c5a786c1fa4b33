# Alerts on services that export reeve-client's metrics, under any job name (docs/reference/metrics.md).
# The rules are generated from the declarations in crates/domain/src/monitoring/alert.
groups:
  - name: reeve-client
    rules:
      - alert: ClientsStale
        expr: max by (job) (reeve_client_cache_staleness_seconds) > 60
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Services of {{ $labels.job }} get no updates from the registry"
          description: "The tenant cache of one instance was last confirmed {{ $value | humanizeDuration }} ago. If no node responds, it stops serving all tenants at 15 minutes."
          runbook_url: docs/runbooks/cannot-connect.md#a-services-cache-is-stale

apiVersion: v2
name: reeve
description: A PostgreSQL fleet with one database per tenant, with failover, backups and a console
type: application
version: 0.5.0
appVersion: 0.5.0
annotations:
  licenses: Apache-2.0

global:
  scrape_interval: 5s
  evaluation_interval: 5s
rule_files: [rules/*.rules.yml]
scrape_configs:
  - job_name: reeve-registry
    static_configs:
      - targets: ["registry-1:7403", "registry-2:7403", "registry-3:7403"]
  - job_name: reeve-agent
    static_configs:
      - targets: ["db-1:7413", "db-2:7413", "db-3:7413"]

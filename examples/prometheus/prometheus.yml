# Scrapes a daemon that has `[metrics] listen = "127.0.0.1:9464"`. Run: prometheus --config.file=prometheus.yml
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: fleettrio
    static_configs:
      - targets: ["127.0.0.1:9464"]
      # Label the hosts that may sleep or go offline, so that this raises no alert:
      # - targets: ["laptop.example:9464"]
      #   labels: {sleeps: "true"}

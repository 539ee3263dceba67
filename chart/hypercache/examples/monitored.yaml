# Metrics, alerts and a dashboard, for the Prometheus operator and Grafana's sidecar.

serviceMonitor:
  enabled: true
  interval: 15s
  labels:
    release: prometheus
prometheusRule:
  enabled: true
  labels:
    release: prometheus
grafanaDashboard:
  enabled: true

# Also export traces and metrics over OTLP.
otlp:
  endpoint: http://collector.monitoring:4318

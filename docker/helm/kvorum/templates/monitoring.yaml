{{- $fullname := include "kvorum.fullname" . }}
{{- if .Values.monitoring.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ quote $fullname }}
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  selector:
    matchLabels:
      {{- include "kvorum.selector" . | nindent 6 }}
      app.kubernetes.io/component: members
  endpoints:
    - port: metrics
      relabelings:
        # The alerts and the dashboard take each job with etcd in its name for a cluster.
        - {action: replace, targetLabel: job, replacement: "{{ .Release.Namespace }}-{{ $fullname }}-etcd"}
        # A pod's address changes with each restart.
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
        # The alerts add up the members without `instance`. With the operator's `pod`, each would count as a cluster.
        - {action: labeldrop, regex: pod}
{{- end }}
{{- if .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ quote $fullname }}
  labels: {{ toJson .Values.monitoring.labels }}
spec: {{ .Files.Get "files/alerts.yaml" | replace "job=~\".*etcd.*\"" (printf "job=\"%s-%s-etcd\"" .Release.Namespace $fullname) | fromYaml | toJson }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $fullname }}-dashboard
  labels: {grafana_dashboard: "1"}
data:
  kvorum.json: {{ .Files.Get "files/dashboard.json" | toJson }}
{{- end }}

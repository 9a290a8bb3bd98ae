{{- $name := include "kelson.name" . }}
{{- with .Values.monitoring.serviceMonitor }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "kelson.metadata" (dict "root" $ "name" $name "labels" .labels) | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "kelson.members" $ | nindent 6 }}
  endpoints:
    - port: metrics
      interval: {{ quote .interval }}
      # The dashboard and the rules take one job for one cluster, and etcd's rules look for "etcd" in its name.
      relabelings:
        - {action: replace, targetLabel: job, replacement: "etcd/{{ $.Release.Namespace }}/{{ $name }}"}
{{- end }}
{{- end }}
{{- with .Values.monitoring.rules }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "kelson.metadata" (dict "root" $ "name" $name "labels" .labels) | nindent 2 }}
spec:
  {{- $rules := $.Files.Get "files/kelson.rules.yaml" | required "the chart lacks files/kelson.rules.yaml" }}
  {{- with .manualUrl }}
  {{- $rules = replace "runbook_url: " (printf "runbook_url: %s/" (trimSuffix "/" .)) $rules }}
  {{- end }}
  {{- $rules | nindent 2 }}
{{- end }}
{{- end }}
{{- with .Values.monitoring.dashboard }}
{{- if .enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kelson.metadata" (dict "root" $ "name" (print $name "-dashboard") "labels" .labels) | nindent 2 }}
data:
  kelson.json: {{ $.Files.Get "files/kelson.json" | required "the chart lacks files/kelson.json" | quote }}
{{- end }}
{{- end }}

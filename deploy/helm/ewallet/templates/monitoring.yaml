{{- $name := include "ewallet.name" . }}
{{- $metadata := include "ewallet.metadata" (dict "root" . "name" $name) | fromYaml }}
{{- $_ := merge $metadata.labels .Values.monitoring.labels }}
{{- with and .Values.monitoring.serviceMonitor.enabled .Values.monitoring.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- toYaml $metadata | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "ewallet.selector" (dict "root" $ "component" "proxy") | nindent 6 }}
  endpoints:
    - port: api
      scheme: {{ include "ewallet.scheme" $ }}
      interval: {{ .interval }}
      {{- with .keySecret }}
      authorization:
        credentials: {name: {{ . }}, key: key}
      {{- end }}
      {{- with .tlsConfig }}
      tlsConfig: {{ toJson . }}
      {{- end }}
      relabelings: # the alerts look for a job whose name contains `ewallet`
        - {action: replace, targetLabel: job, replacement: ewallet-{{ $name }}}
{{- range $component := gt (len $.Values.groups) 1 | ternary (list "backup" "copier") (list "backup") }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- merge (dict "name" (printf "%s-%s" $name $component)) $metadata | toYaml | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "ewallet.selector" (dict "root" $ "component" $component) | nindent 6 }}
  endpoints:
    - port: metrics
      interval: {{ $.Values.monitoring.serviceMonitor.interval }}
      relabelings:
        - {action: replace, targetLabel: job, replacement: wallet-{{ $component }}}
{{- end }}
{{- end }}
{{- if .Values.monitoring.prometheusRule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- toYaml $metadata | nindent 2 }}
spec:
  {{- $overdue := printf "> %d * 3600" (.Values.export.overdueHours | default 36 | int) }}
  {{- .Files.Get "alerts.yml" | replace "> 36 * 3600" $overdue | nindent 2 }}
{{- end }}

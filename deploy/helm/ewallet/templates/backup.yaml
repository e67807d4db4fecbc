{{- with .Values.backup.url }}
{{- $part := dict "root" $ "component" "backup" "args" (list "backup" "export" (printf "%s/" (trimSuffix "/" .))) }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "ewallet.metadata" $part | nindent 2 }}
spec:
  schedule: {{ $.Values.backup.schedule | quote }}
  suspend: {{ ne $.Values.run "all" }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      {{- with $.Values.backup.deadlineSeconds }}
      activeDeadlineSeconds: {{ int . }}
      {{- end }}
      {{- include "ewallet.job" $part | nindent 6 }}
{{- end }}
{{- $jobs := list }}
{{- with .Values.restoreFrom }}
{{- $jobs = append $jobs (concat (list "restore" "--replicas" (include "ewallet.replicationFactor" $) .) ($.Values.restoreOptions | default list)) }}
{{- end }}
{{- with .Values.split }}
{{- if .url }}
{{- $jobs = append $jobs (list "split" "--partitions" (toString (int .partitions)) "--output" .url) }}
{{- end }}
{{- end }}
{{- range $jobs }}
{{- $part := dict "root" $ "component" (first .) "args" . }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "ewallet.metadata" $part | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade # with --wait, it starts when NATS is ready
spec:
  {{- include "ewallet.job" $part | nindent 2 }}
{{- end }}

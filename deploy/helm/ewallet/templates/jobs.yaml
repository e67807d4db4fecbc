{{- with .Values.export.url }}
{{- $part := dict "root" $ "component" "export" "args" (list "backup" "export" (printf "%s/" (trimSuffix "/" .))) }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "ewallet.metadata" $part | nindent 2 }}
spec:
  schedule: {{ $.Values.export.schedule | quote }}
  suspend: {{ ne $.Values.run "all" }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      {{- with $.Values.export.deadlineSeconds }}
      activeDeadlineSeconds: {{ int . }}
      {{- end }}
      {{- include "ewallet.job" $part | nindent 6 }}
{{- end }}
{{- $jobs := list }}
{{- with .Values.restoreFrom }}
{{- $jobs = append $jobs (concat (list "restore" "--replicas" (include "ewallet.replicationFactor" $) .) ($.Values.restoreOptions | default list)) }}
{{- end }}
{{- with .Values.split }}
{{- if or .partitions .renew }}
{{- $jobs = append $jobs (list "split" (.renew | ternary "--renew" (printf "--partitions=%d" (int .partitions)))) }}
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

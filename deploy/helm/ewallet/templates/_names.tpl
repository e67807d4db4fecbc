{{/* Names, labels and addresses. A `part` is a dict of `root`, `component` and perhaps `group`. */}}

{{- define "ewallet.name" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{- define "ewallet.partName" -}}
{{ include "ewallet.name" .root }}-{{ .component }}{{ with .group }}-{{ .name }}{{ end }}
{{- end }}

{{- define "ewallet.selector" -}}
app.kubernetes.io/name: ewallet
app.kubernetes.io/instance: {{ .root.Release.Name | quote }}
{{- with .component }}
app.kubernetes.io/component: {{ . }}
{{- end }}
{{- with .group }}
ewallet/group: {{ .name | quote }}
{{- end }}
{{- end }}

{{- define "ewallet.labels" -}}
{{ include "ewallet.selector" . }}
app.kubernetes.io/version: {{ .root.Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .root.Release.Service }}
helm.sh/chart: {{ .root.Chart.Name }}-{{ .root.Chart.Version | replace "+" "_" }}
{{- end }}

{{- define "ewallet.podLabels" -}}
{{ include "ewallet.selector" . }}
{{- with .root.Values.podLabels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "ewallet.metadata" -}}
name: {{ .name | default (include "ewallet.partName" .) }}
namespace: {{ .root.Release.Namespace | quote }}
labels:
  {{- include "ewallet.labels" . | nindent 2 }}
{{- end }}

{{- define "ewallet.image" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{- define "ewallet.scheme" -}}
{{ if .Values.proxy.tls.existingSecret }}https{{ else }}http{{ end }}
{{- end }}

{{/* The three NATS servers, separated by commas: each host name between `prefix` and `suffix`. */}}
{{- define "ewallet.natsServers" -}}
{{- range $number := until 3 }}
{{- if $number }},{{ end }}{{ $.prefix }}{{ include "ewallet.name" $.root }}-nats-{{ $number }}{{ $.suffix }}
{{- end }}
{{- end }}

{{- define "ewallet.natsCaSecret" -}}
{{ if .Values.externalNats.url }}{{ .Values.externalNats.caSecret }}{{ else }}{{ .Values.nats.tls.existingSecret }}{{ end }}
{{- end }}

{{/* Not empty if the part is a reader with its own access to object storage. */}}
{{- define "ewallet.hasReaderAccess" -}}
{{ if and (eq .component "reader") (or .root.Values.s3.readerSecret .root.Values.serviceAccount.readerAnnotations) }}true{{ end }}
{{- end }}

{{- define "ewallet.s3Secret" -}}
{{ if include "ewallet.hasReaderAccess" . }}{{ .root.Values.s3.readerSecret | default "" }}{{ else }}{{ .root.Values.s3.existingSecret }}{{ end }}
{{- end }}

{{- define "ewallet.passwordSecret" -}}
{{ .Values.passwords.existingSecret | default (printf "%s-passwords" (include "ewallet.name" .)) }}
{{- end }}

{{/* The data of the password secret, as JSON. Generated passwords are memoised in .Values, so that
the secret and the pods' checksums agree. */}}
{{- define "ewallet.passwords" -}}
{{- if not (hasKey .Values "_passwords") }}
  {{- $data := (lookup "v1" "Secret" .Release.Namespace (include "ewallet.passwordSecret" .)).data | default dict }}
  {{- if not (or $data .Values.passwords.existingSecret) }}
    {{- range list "writer" "reader" "proxy" "route" }}
      {{- $_ := set $data . (randAlphaNum 40 | b64enc) }}
    {{- end }}
  {{- end }}
  {{- $_ := set .Values "_passwords" $data }}
{{- end }}
{{- toJson .Values._passwords }}
{{- end }}

{{/* The name of the secret that authenticates the backup. */}}
{{- define "ewallet.backupSecret" -}}
{{ .Values.backup.existingSecret | default (printf "%s-backup" (include "ewallet.name" .)) }}
{{- end }}

{{/* Its data as JSON, memoised like the passwords. */}}
{{- define "ewallet.backupSecretData" -}}
{{- if not (hasKey .Values "_backupSecret") }}
  {{- $data := (lookup "v1" "Secret" .Release.Namespace (include "ewallet.backupSecret" .)).data | default dict }}
  {{- if not (or $data .Values.backup.existingSecret) }}
    {{- $_ := set $data "backup-secret" (randAlphaNum 48 | b64enc) }}
  {{- end }}
  {{- $_ := set .Values "_backupSecret" $data }}
{{- end }}
{{- toJson .Values._backupSecret }}
{{- end }}

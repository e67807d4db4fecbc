apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "ewallet.metadata" (dict "root" . "name" (include "ewallet.name" .)) | nindent 2 }}
  annotations: {{ toJson .Values.serviceAccount.annotations }}
{{- $reader := dict "root" . "component" "reader" }}
{{- if include "ewallet.hasReaderAccess" $reader }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "ewallet.metadata" $reader | nindent 2 }}
  annotations: {{ toJson (.Values.serviceAccount.readerAnnotations | default dict) }}
{{- end }}
{{- if not .Values.passwords.existingSecret }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "ewallet.metadata" (dict "root" . "name" (include "ewallet.passwordSecret" .)) | nindent 2 }}
data: {{ include "ewallet.passwords" . }}
{{- end }}
{{- if not .Values.backup.existingSecret }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "ewallet.metadata" (dict "root" . "name" (include "ewallet.backupSecret" .)) | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep # the backup outlives the release
data: {{ include "ewallet.backupSecretData" . }}
{{- end }}

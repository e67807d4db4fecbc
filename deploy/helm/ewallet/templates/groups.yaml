{{- $monitorUrl := .Values.externalNats.monitorUrl | default (include "ewallet.natsServers" (dict "root" . "prefix" "http://" "suffix" ":8222")) }}
{{- range $group := .Values.groups }}
{{- range $role := list "writer" "reader" }}
{{- $own := get $.Values $role }}
{{- $env := dict "EWALLET_SERVES" $group.serves "EWALLET_READY_FILE" "/run/ewallet/ready" }}
{{- if eq $role "writer" }}
  {{- $env = merge $env (dict
    "EWALLET_NATS_MONITOR_URL" $monitorUrl
    "EWALLET_REPLICAS" (include "ewallet.replicationFactor" $)
    "EWALLET_JOURNAL_KEEP" $.Values.backup.keep
  ) }}
{{- end }}
{{- $part := dict "root" $ "component" $role "group" $group "env" $env }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "ewallet.metadata" $part | nindent 2 }}
spec:
  replicas: {{ eq $.Values.run "all" | ternary $own.replicas 0 }}
  serviceName: {{ include "ewallet.partName" $part }} # a required field; nothing connects to these pods
  podManagementPolicy: Parallel # a lost pod doesn't keep the others from starting
  selector:
    matchLabels:
      {{- include "ewallet.selector" $part | nindent 6 }}
  template:
    metadata:
      {{- include "ewallet.podMetadata" $part | nindent 6 }}
    spec:
      {{- include "ewallet.pod" $part | nindent 6 }}
      {{- include "ewallet.spread" $part | nindent 6 }}
      containers:
        - name: {{ $role }}
          {{- include "ewallet.image" $ | nindent 10 }}
          args: [{{ $role }}]
          {{- include "ewallet.env" $part | trim | nindent 10 }}
          {{- include "ewallet.containerSecurity" $ | nindent 10 }}
          resources: {{ toJson $own.resources }}
          {{- include "ewallet.readyFileProbes" $ | nindent 10 }}
          volumeMounts:
            {{- include "ewallet.mounts" $ | nindent 12 }}
            - {name: run, mountPath: /run/ewallet}
            - {name: data, mountPath: /data}
      volumes:
        {{- include "ewallet.volumes" $part | nindent 8 }}
        - name: run
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
  {{- include "ewallet.volumeClaim" $part | nindent 2 }}
---
{{ include "ewallet.disruptionBudget" $part }}
{{- end }}
{{- end }}

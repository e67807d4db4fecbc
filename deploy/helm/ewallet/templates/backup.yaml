{{- /* The backup service, and with several groups a copier for each. */}}
{{- $_ := set .Values "copier" (mergeOverwrite (deepCopy .Values.backup) (.Values.copier | default dict)) }}
{{- $copiers := gt (len .Values.groups) 1 | ternary .Values.groups list }}
{{- $env := dict "EWALLET_READY_FILE" "/run/ewallet/ready" }}
{{- $parts := list (dict "root" . "component" "backup" "role" "writer" "env" (merge (dict "EWALLET_BACKUP_COPIERS" (len $copiers)) $env)) }}
{{- range $number, $group := $copiers }}
  {{- $parts = append $parts (dict "root" $ "component" "copier" "group" $group "role" "writer" "env" $env "option" (printf "--copier=%d" $number)) }}
{{- end }}
{{- range $part := $parts }}
{{- $own := get $.Values $part.component }}
---
# No disruption budget: no payment waits for the backup, and it resumes after any interruption.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "ewallet.metadata" $part | nindent 2 }}
spec:
  replicas: {{ eq $.Values.run "all" | ternary $own.replicas 0 }}
  serviceName: {{ include "ewallet.partName" $part }}
  podManagementPolicy: Parallel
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
        - name: {{ $part.component }}
          {{- include "ewallet.image" $ | nindent 10 }}
          args: [backup, run, --metrics-port=9465, --metrics-host={{ with $part.option }}, {{ . }}{{ end }}] # all addresses of both families
          {{- include "ewallet.env" $part | trim | nindent 10 }}
          {{- include "ewallet.containerSecurity" $ | nindent 10 }}
          resources: {{ toJson $own.resources }}
          ports:
            - {name: metrics, containerPort: 9465}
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
apiVersion: v1
kind: Service
metadata:
  {{- include "ewallet.metadata" $part | nindent 2 }}
spec:
  clusterIP: None
  selector:
    {{- include "ewallet.selector" $part | nindent 4 }}
  ports:
    - {name: metrics, port: 9465}
{{- end }}

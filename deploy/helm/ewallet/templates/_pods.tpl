{{/* What the pods have in common. Each template takes a `part` (see _names.tpl). */}}

{{/* The checksum covers the secrets that the pod reads only at startup, so that an upgrade replaces
it after they have changed. */}}
{{- define "ewallet.podMetadata" -}}
{{- $root := .root }}
{{- $read := list (include "ewallet.passwords" $root) }}
{{- with and (ne .component "nats") (include "ewallet.natsCaSecret" $root) }}
  {{- $read = append $read (dig "data" "ca.crt" "" (lookup "v1" "Secret" $root.Release.Namespace .)) }}
{{- end }}
{{- $usesStorage := has .component (list "writer" "reader" "backup" "copier") }}
{{- if $usesStorage }}
  {{- $read = append $read (include "ewallet.backupSecretData" $root) }}
{{- end }}
{{- with and $usesStorage (include "ewallet.s3Secret" .) }}
  {{- $read = append $read (lookup "v1" "Secret" $root.Release.Namespace .).data }}
{{- end -}}
labels:
  {{- include "ewallet.podLabels" . | nindent 2 }}
annotations:
  checksum/secrets: {{ toJson $read | sha256sum | quote }}
  {{- with $root.Values.podAnnotations }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}

{{- define "ewallet.pod" -}}
{{- $values := .root.Values -}}
automountServiceAccountToken: false
enableServiceLinks: false # their variables, such as EWALLET_PORT, would look like settings
{{- if not (has .component (list "proxy" "nats")) }}
serviceAccountName: {{ include "ewallet.name" .root }}{{ if include "ewallet.hasReaderAccess" . }}-reader{{ end }}
{{- end }}
securityContext:
  {{- toYaml $values.podSecurityContext | nindent 2 }}
{{- /* Jobs run where writers do. */}}
{{- $own := ternary $values.writer (get $values .component) (has .component (list "export" "restore" "split")) }}
{{- range $key, $value := merge (pick $own "nodeSelector" "tolerations") (pick $values "imagePullSecrets" "priorityClassName") }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{- define "ewallet.containerSecurity" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* Once a process is ready, its event loop touches the file every second. This probe passes if
it has done so within the given number of seconds. */}}
{{- define "ewallet.heartbeatWithin" -}}
exec:
  command: [sh, -c, "find /run/ewallet/ready -newermt '{{ . }} seconds ago' | grep -q ."]
{{- end }}

{{- define "ewallet.readyFileProbes" -}}
startupProbe:
  exec:
    command: [test, -e, /run/ewallet/ready]
  periodSeconds: 2
  timeoutSeconds: 5
  failureThreshold: 1000000000 # no limit: rebuilding takes as long as the journals need
readinessProbe:
  {{- include "ewallet.heartbeatWithin" 5 | nindent 2 }}
  periodSeconds: 5
  timeoutSeconds: 5
livenessProbe:
  {{- include "ewallet.heartbeatWithin" 60 | nindent 2 }}
  periodSeconds: 20
  timeoutSeconds: 10
{{- end }}

{{- define "ewallet.spread" -}}
topologySpreadConstraints:
{{- range $level, $key := dict "nodes" "kubernetes.io/hostname" "zones" "topology.kubernetes.io/zone" }}
  - topologyKey: {{ $key }}
    maxSkew: 1
    {{- if eq $.component "proxy" }}
    whenUnsatisfiable: ScheduleAnyway
    matchLabelKeys: [pod-template-hash] # ignore the pods that a rollout is replacing
    {{- else }}
    whenUnsatisfiable: {{ eq (get $.root.Values.spread $level) "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
    {{- end }}
    labelSelector:
      matchLabels:
        {{- include "ewallet.selector" $ | nindent 8 }}
{{- end }}
{{- if and (ne .component "proxy") (eq .root.Values.spread.nodes "required") }}
affinity: # an even spread alone would put two replicas on one node if there are too few
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels:
            {{- include "ewallet.selector" . | nindent 12 }}
{{- end }}
{{- end }}

{{- define "ewallet.disruptionBudget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "ewallet.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "ewallet.selector" . | nindent 6 }}
{{- end }}

{{- define "ewallet.volumeClaim" -}}
{{- $storage := (get .root.Values .component).storage -}}
volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      {{- with $storage.className }}
      storageClassName: {{ . | quote }}
      {{- end }}
      resources:
        requests:
          storage: {{ $storage.size }}
{{- end }}

{{/* The environment of a container that connects to NATS. `part.env` adds variables. */}}
{{- define "ewallet.env" -}}
{{- $values := .root.Values }}
{{- $own := get $values .component | default dict }}
{{- $scheme := empty $values.nats.tls.existingSecret | ternary "nats://" "tls://" }}
{{- $env := merge (dict
  "EWALLET_NATS_URL" ($values.externalNats.url | default (include "ewallet.natsServers" (dict "root" .root "prefix" $scheme "suffix" ":4222")))
  "EWALLET_NATS_PASSWORD_FILE" "/secrets/nats/password"
  "EWALLET_NATS_CA_FILE" (and (include "ewallet.natsCaSecret" .root) "/secrets/nats/ca.crt")
  "EWALLET_AUTH" ($values.auth.enabled | ternary "1" "0")
  "EWALLET_LOG_FORMAT" $values.logFormat
) (.env | default dict) }}
{{- if ne .component "proxy" }}
  {{- $env = merge $env (dict
    "EWALLET_PARTITIONS" (int $values.partitions)
    "EWALLET_BACKUP" $values.backup.location
    "EWALLET_BACKUP_SECRET_FILE" "/secrets/nats/backup-secret"
    "AWS_ENDPOINT_URL" $values.s3.endpoint
    "AWS_REGION" $values.s3.region
  ) }}
  {{- with include "ewallet.s3Secret" . -}}
envFrom:
  - secretRef: {name: {{ . | quote }}}
  {{- end }}
{{- end }}
env:
  {{- range $name, $value := $env }}
  {{- if $value }}
  - {name: {{ $name }}, value: {{ $value | quote }}}
  {{- end }}
  {{- end }}
  {{- range concat $values.extraEnv ($own.extraEnv | default list) }}
  {{- if get $env .name }}
    {{- fail (printf "extraEnv sets %s, which the chart sets itself. Use the chart's value for it." .name) }}
  {{- end }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{- define "ewallet.replicationFactor" -}}
{{ if .Values.externalNats.url }}{{ .Values.externalNats.replicas }}{{ else }}3{{ end }}
{{- end }}

{{- define "ewallet.mounts" -}}
- {name: nats, mountPath: /secrets/nats, readOnly: true}
- {name: tmp, mountPath: /tmp}
{{- range .Values.extraVolumeMounts }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{/* A pod gets only the password of its role, and no private key of NATS. Proxies get no backup secret. */}}
{{- define "ewallet.volumes" -}}
- name: nats
  projected:
    defaultMode: 0440
    sources:
      - secret:
          name: {{ include "ewallet.passwordSecret" .root }}
          items: [{key: {{ .role | default .component }}, path: password}]
      {{- with include "ewallet.natsCaSecret" .root }}
      - secret:
          name: {{ . }}
          items: [{key: ca.crt, path: ca.crt}]
      {{- end }}
      {{- with and (ne .component "proxy") (include "ewallet.backupSecret" .root) }}
      - secret:
          name: {{ . }}
          items: [{key: backup-secret, path: backup-secret}]
      {{- end }}
- name: tmp
  emptyDir: {}
{{- range .root.Values.extraVolumes }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{/* The spec of a job that runs `ewallet` with `part.args` and the writers' password. A split
loads the writers' state, so it gets the memory and the volume of a stopped writer. */}}
{{- define "ewallet.job" -}}
{{- $part := merge (dict "role" "writer") . }}
{{- $isSplit := eq .component "split" -}}
backoffLimit: 3
template:
  metadata:
    labels:
      {{- include "ewallet.podLabels" $part | nindent 6 }}
    annotations: {{ toJson .root.Values.podAnnotations }}
  spec:
    {{- include "ewallet.pod" $part | nindent 4 }}
    restartPolicy: Never
    containers:
      - name: {{ .component }}
        {{- include "ewallet.image" .root | nindent 8 }}
        args: {{ toJson .args }}
        {{- include "ewallet.env" $part | trim | nindent 8 }}
        {{- include "ewallet.containerSecurity" . | nindent 8 }}
        resources: {{ toJson (ternary .root.Values.writer .root.Values.export $isSplit).resources }}
        volumeMounts:
          {{- include "ewallet.mounts" .root | nindent 10 }}
          - {name: data, mountPath: /data}
    volumes:
      {{- include "ewallet.volumes" $part | nindent 6 }}
      - name: data
        {{- if $isSplit }}
        persistentVolumeClaim:
          claimName: data-{{ include "ewallet.name" .root }}-writer-{{ (first .root.Values.groups).name }}-0
        {{- else }}
        emptyDir: {}
        {{- end }}
{{- end }}

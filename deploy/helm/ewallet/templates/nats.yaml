{{- if not .Values.externalNats.url }}
{{- $part := dict "root" . "component" "nats" }}
{{- $servers := include "ewallet.natsServers" (dict "root" . "prefix" "" "suffix" "") }}
{{- $tls := .Values.nats.tls.existingSecret -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "ewallet.metadata" $part | nindent 2 }}
  annotations:
    ewallet/tls: {{ empty $tls | not | quote }}
spec:
  replicas: {{ eq .Values.run "nothing" | ternary 0 3 }}
  serviceName: {{ include "ewallet.partName" $part }} # a required field; each pod has its own Service
  podManagementPolicy: Parallel # no server is ready without a quorum
  selector:
    matchLabels:
      {{- include "ewallet.selector" $part | nindent 6 }}
  template:
    metadata:
      {{- include "ewallet.podMetadata" $part | nindent 6 }}
    spec:
      {{- include "ewallet.pod" $part | nindent 6 }}
      {{- include "ewallet.spread" $part | nindent 6 }}
      terminationGracePeriodSeconds: 130 # lame duck mode closes a connection a second, for two minutes at most
      initContainers:
        - name: configure
          {{- include "ewallet.image" . | nindent 10 }}
          command: [sh, -ec, 'cp -RLf /secrets/passwords/* /config; exec ewallet cluster-config /config "$@"', sh]
          args:
            - --servers={{ $servers }}
            - --partitions={{ .Values.partitions }}
            {{- if $tls }}
            - --tls-cert=/secrets/tls/tls.crt
            - --tls-key=/secrets/tls/tls.key
            - --tls-ca=/secrets/tls/ca.crt
            {{- end }}
          {{- include "ewallet.containerSecurity" . | nindent 10 }}
          resources: {{ toJson .Values.nats.resources }}
          volumeMounts:
            - {name: passwords, mountPath: /secrets/passwords, readOnly: true}
            - {name: config, mountPath: /config}
        - name: install # the official server, which runs under the watchdog of the wallet's image
          image: "{{ .Values.nats.image.repository }}:{{ .Values.nats.image.tag }}"
          imagePullPolicy: {{ .Values.nats.image.pullPolicy }}
          command: [sh, -ec, 'cp -f "`command -v nats-server`" /program']
          {{- include "ewallet.containerSecurity" . | nindent 10 }}
          resources: {{ toJson .Values.nats.resources }}
          volumeMounts:
            - {name: program, mountPath: /program}
      containers:
        - name: nats
          {{- include "ewallet.image" . | nindent 10 }}
          command:
            - sh
            - -c
            - |
              {{- if $tls }}
              # Reload the certificate when the kubelet has replaced the secret's files.
              loaded=`readlink /secrets/tls/..data`
              while sleep 10; do
                current=`readlink /secrets/tls/..data`
                [ "$current" = "$loaded" ] || kill -HUP 1
                loaded=$current
              done &
              {{- end }}
              exec ewallet watchdog --name "$POD_NAME" --servers {{ $servers }} -- \
                /program/nats-server --config "/config/nats/$POD_NAME.conf"
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: GOMEMLIMIT, value: {{ .Values.nats.goMemLimit }}}
          {{- include "ewallet.containerSecurity" . | nindent 10 }}
          resources: {{ toJson .Values.nats.resources }}
          ports:
            - {name: client, containerPort: 4222}
            - {name: route, containerPort: 6222}
            - {name: watchdog, containerPort: 6223}
            - {name: monitor, containerPort: 8222}
          lifecycle:
            preStop: # lame duck mode: the server hands over leadership, and ignores the SIGTERM that follows
              exec:
                command: [sh, -c, kill -USR2 1 && sleep 1]
          startupProbe:
            httpGet: {path: "/healthz?js-enabled-only=true", port: monitor}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 1800 # an hour: after a crash, the server reads its whole store
          # The cluster has a leader, and this server has caught up with every stream. Rollouts and
          # drains wait for this before they stop the next server.
          readinessProbe:
            httpGet: {path: /healthz, port: monitor}
            periodSeconds: 3
            timeoutSeconds: 5
          # Needs no quorum, which a restart would not bring back. It also fails while the watchdog
          # keeps the server out; the next watchdog then takes it out again. An isolated server
          # passes it once its watchdog has restarted it, and it has read its store.
          livenessProbe:
            httpGet: {path: "/healthz?js-enabled-only=true", port: monitor}
            periodSeconds: 20
            timeoutSeconds: 10
          volumeMounts:
            - {name: config, mountPath: /config, readOnly: true}
            - {name: program, mountPath: /program, readOnly: true}
            - {name: data, mountPath: /data}
            {{- if $tls }}
            - {name: tls, mountPath: /secrets/tls, readOnly: true}
            {{- end }}
      volumes:
        - name: passwords # laid out as `ewallet cluster-config` keeps them
          secret:
            secretName: {{ include "ewallet.passwordSecret" . }}
            defaultMode: 0440
            items:
              - {key: writer, path: writer/nats-password}
              - {key: reader, path: reader/nats-password}
              - {key: proxy, path: proxy/nats-password}
              - {key: route, path: nats/route-password}
        - name: program
          emptyDir: {sizeLimit: 128Mi}
        - name: config
          emptyDir: {medium: Memory, sizeLimit: 16Mi}
        {{- if $tls }}
        - name: tls
          secret: {secretName: {{ $tls }}, defaultMode: 0440}
        {{- end }}
  {{- include "ewallet.volumeClaim" $part | nindent 2 }}
---
{{ include "ewallet.disruptionBudget" $part }}
{{- range splitList "," $servers }}
---
# A server's address never changes. Behind a headless Service it would change with every restart,
# and DNS caches would lead clients and peers to the old pod for another 30 s.
apiVersion: v1
kind: Service
metadata:
  {{- include "ewallet.metadata" (merge (dict "name" .) $part) | nindent 2 }}
spec:
  publishNotReadyAddresses: true # servers must reach each other to become ready
  selector:
    statefulset.kubernetes.io/pod-name: {{ . }}
  ports:
    - {name: client, port: 4222}
    - {name: route, port: 6222}
    - {name: watchdog, port: 6223}
    - {name: monitor, port: 8222}
{{- end }}
{{- if .Values.nats.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "ewallet.metadata" $part | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "ewallet.selector" $part | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 4222}, {port: 6223}, {port: 8222}]
      from:
        - podSelector:
            matchLabels:
              {{- include "ewallet.selector" (dict "root" .) | nindent 14 }}
        {{- range .Values.nats.networkPolicy.extraClients }}
        - {{ toJson . }}
        {{- end }}
    - ports: [{port: 6222}]
      from:
        - podSelector:
            matchLabels:
              {{- include "ewallet.selector" $part | nindent 14 }}
{{- end }}
{{- end }}

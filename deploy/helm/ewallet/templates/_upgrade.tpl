{{/* Fails unless version `wanted` can run beside version `running`. The chart can't read the cluster
version, which writers and proxies check when they start. */}}
{{- define "ewallet.checkRoll" -}}
{{- $running := semver .running }}
{{- $wanted := semver .wanted }}
{{- $distance := sub $wanted.Minor $running.Minor }}
{{- if or (ne $running.Major $wanted.Major) (gt $distance 1) (lt $distance -1) }}
  {{- fail (printf "Version %s is running, and can't run alongside %s: only adjacent minor releases roll. Upgrade with --set run=nats --wait first, and then without it. See \"Upgrade with a stop\" in docs/operate/upgrade.md." .running .wanted) }}
{{- end }}
{{- end }}

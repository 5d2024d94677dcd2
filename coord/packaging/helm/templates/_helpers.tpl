{{- define "coord.name" -}}
{{ .Release.Name }}{{ if not (contains "coord" .Release.Name) }}-coord{{ end }}
{{- end }}

{{- define "coord.domain" -}}
{{ include "coord.name" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "coord.labels" -}}
app.kubernetes.io/name: coord
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "coord.superuserSecret" -}}
{{ .Values.superuserSecret | default (printf "%s-superuser" (include "coord.name" .)) }}
{{- end }}

{{- /* MiB that a pod needs if clients reach all limits.
Five times the state: znodes take up to twice the counted memory, a snapshot takes a second copy, and the log takes the rest.
The fixed amount is 2 * 256 for sessions, 256 for changes that wait for the disk, and 512 for Python and the connections. */}}
{{- define "coord.neededMiB" -}}
{{- with .Values.limits }}
{{- add (mul 5 .stateMiB) .watchesMiB .historyMiB .waitingRequestsMiB .unreadAnswersMiB 1280 }}
{{- end }}
{{- end }}

{{- /* The value `resources` as JSON, with a memory limit that is enough for the value `limits`. */}}
{{- define "coord.resources" -}}
{{- $needed := include "coord.neededMiB" . | int }}
{{- $resources := .Values.resources | default dict }}
{{- $limit := dig "limits" "memory" (printf "%dMi" $needed) $resources | toString }}
{{- if not (regexMatch "^[0-9]+(\\.[0-9]+)?[MG]i$" $limit) }}
{{- fail (printf "resources.limits.memory is %s: give it in Mi or Gi, or leave it out" $limit) }}
{{- end }}
{{- if lt (mulf (regexFind "^[0-9.]+" $limit) (ternary 1024 1 (hasSuffix "Gi" $limit))) (float64 $needed) }}
{{- fail (printf "resources.limits.memory is %s, but clients can fill %dMi: raise it, leave it out, or lower limits.stateMiB" $limit $needed) }}
{{- end }}
{{- merge (dict "limits" (dict "memory" $limit)) $resources | toJson }}
{{- end }}

{{- define "coord.check" }}
{{- $replicas := int .Values.replicas }}
{{- $initialMembers := int .Values.initialMembers }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,51}$" (include "coord.name" .)) }}
{{- fail "the release name is not valid for pods: use at most 46 letters, digits and hyphens, with a letter first" }}
{{- end }}
{{- if not (or .Values.initSecret .Values.peerTlsSecret) }}
{{- fail "initSecret is missing: store a member's folder from `coord init` in a Secret, as coord/docs/guides/deployment.md shows; or set peerTlsSecret; for an upgrade, add --reuse-values" }}
{{- end }}
{{- range list "peerTlsSecret" "tlsSecret" "superuserSecret" }}
{{- if and $.Values.initSecret (get $.Values .) }}
{{- fail (printf "initSecret has all certificates and secrets: remove %s" .) }}
{{- end }}
{{- end }}
{{- if and $replicas (lt $replicas $initialMembers) }}
{{- fail "replicas is less than initialMembers: keep all initial members; for a new single server, set both to 1" }}
{{- end }}
{{- if and (eq $initialMembers 1) (gt $replicas 1) }}
{{- fail "a single initial member cannot grow: after the loss of its volume it would bootstrap a second cluster; install a release with initialMembers=3" }}
{{- end }}
{{- if and (or .Values.tlsRequired .Values.tlsClientAuth) (not (or .Values.initSecret .Values.tlsSecret)) }}
{{- fail "tlsRequired and tlsClientAuth need certificates: set initSecret or tlsSecret" }}
{{- end }}
{{- $managed := dict
  "COORD_SUPER_DIGEST" "superuserSecret"
  "COORD_SUPER_DIGEST_FILE" "superuserSecret"
  "COORD_CLOSED_ROOT" "closedRoot"
  "COORD_LIMITS_MAX_STATE_BYTES" "limits.stateMiB"
  "COORD_LIMITS_MAX_WATCH_BYTES" "limits.watchesMiB"
  "COORD_HISTORY_MEMORY_BYTES" "limits.historyMiB"
  "COORD_LIMITS_MAX_WAITING_BYTES" "limits.waitingRequestsMiB"
  "COORD_LIMITS_MAX_TOTAL_OUTPUT_BYTES" "limits.unreadAnswersMiB"
}}
{{- range .Values.env }}
{{- if hasKey $managed .name }}
{{- fail (printf "env has %s, which the chart sets itself: use the value %s" .name (get $managed .name)) }}
{{- end }}
{{- end }}
{{- end }}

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

{{- define "coord.check" }}
{{- $replicas := int .Values.replicas }}
{{- $founders := int .Values.founders }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,51}$" (include "coord.name" .)) }}
{{- fail "the release name is not valid for pods: use at most 46 letters, digits and hyphens, with a letter first" }}
{{- end }}
{{- if not (or .Values.peerSecret .Values.peerTlsSecret) }}
{{- fail "peerSecret is missing: run `kubectl create secret generic NAME --from-file=peers=<(openssl rand -hex 32)`, and set peerSecret=NAME" }}
{{- end }}
{{- if and $replicas (lt $replicas $founders) }}
{{- fail "replicas is less than founders: keep all founders; for a new single server, set both to 1" }}
{{- end }}
{{- if and (eq $founders 1) (gt $replicas 1) }}
{{- fail "a single founder cannot grow: after the loss of its volume it would found a second cluster; install a release with founders=3" }}
{{- end }}
{{- if and .Values.tlsClientAuth (not .Values.tlsSecret) }}
{{- fail "tlsClientAuth needs certificates: set tlsSecret" }}
{{- end }}
{{- end }}

{{- include "coord.check" . }}
{{- $name := include "coord.name" . }}
{{- $domain := include "coord.domain" . }}
{{- $members := list }}
{{- range until (int .Values.initialMembers) }}
{{- $members = append $members (printf "%d=%s-%d.%s:2281" (add1 .) $name . $domain) }}
{{- end }}
{{- $secrets := dict "peer-tls" .Values.peerTlsSecret "tls" .Values.tlsSecret }}
{{- if .Values.initSecret }}
{{- $_ := set $secrets "init" .Values.initSecret }}
{{- else }}
{{- $_ := set $secrets "superuser" (include "coord.superuserSecret" .) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "coord.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-headless
  replicas: {{ .Values.replicas }}
  # The first pod is not ready without a second one. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels: {{- include "coord.labels" . | nindent 6 }}
      # Kubernetes refuses changes of the selector. With more initial members, new pods could form a second cluster.
      coord/initial-members: {{ .Values.initialMembers | quote }}
  template:
    metadata:
      labels: {{- include "coord.labels" . | nindent 8 }}
        coord/initial-members: {{ .Values.initialMembers | quote }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {{ toJson .Values.podSecurityContext }}
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" .Values.requireZones }}
          labelSelector:
            matchLabels: {{- include "coord.labels" . | nindent 14 }}
      {{- if .Values.affinity }}
      affinity: {{ toJson .Values.affinity }}
      {{- else }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "coord.labels" . | nindent 20 }}
      {{- end }}
      containers:
        - name: coord
          image: {{ required "image is missing: build coord/packaging/Dockerfile, push it, and set image" .Values.image | quote }}
          command:
            - tini
            - --
            - sh
            - -ec
            - |
              trap '' HUP
              id=$((${POD_NAME##*-} + 1))
              cluster=--members={{ join "," $members }}
              [ "$id" -le {{ .Values.initialMembers }} ] || cluster=--join={{ $name }}-0.{{ $domain }}:2281
              {{- if not .Values.initSecret }}
              COORD_SUPER_DIGEST=$(coord acl digest super </etc/coord/superuser/password)
              export COORD_SUPER_DIGEST
              {{- end }}
              exec coord serve --id="$id" "$cluster" "$@"
            - coord
          # Options, not variables: commands in `kubectl exec` would take COORD_TLS_CERT as their own certificate.
          args:
            - --data=/data/coord
            - --client=0.0.0.0:2181
            - --peer=0.0.0.0:2281
            - --http=0.0.0.0:2381
            {{- if .Values.publishClientAddresses }}
            - --advertise-client=$(POD_NAME).{{ $domain }}:2181
            {{- end }}
            - --max-state-bytes={{ mul .Values.limits.stateMiB 1048576 }}
            - --max-watch-bytes={{ mul .Values.limits.watchesMiB 1048576 }}
            - --history-memory-bytes={{ mul .Values.limits.historyMiB 1048576 }}
            - --max-waiting-bytes={{ mul .Values.limits.waitingRequestsMiB 1048576 }}
            - --max-total-output-bytes={{ mul .Values.limits.unreadAnswersMiB 1048576 }}
            {{- if or .Values.initSecret .Values.closedRoot }}
            - --closed-root
            {{- end }}
            {{- if or .Values.initSecret .Values.tlsRequired .Values.tlsClientAuth }}
            - --tls-required
            {{- end }}
            {{- if .Values.initSecret }}
            # The coord.toml in this Secret is not used: its id and its members do not fit all pods.
            - --super-digest-file=/etc/coord/init/super-digest
            - --tls-ca=/etc/coord/init/clients-ca.pem
            - --tls-cert=/etc/coord/init/server.pem
            - --tls-key=/etc/coord/init/server.pem
            - --peer-tls-ca=/etc/coord/init/members-ca.pem
            - --peer-tls-cert=/etc/coord/init/peer.pem
            - --peer-tls-key=/etc/coord/init/peer.pem
            {{- end }}
            {{- if .Values.peerTlsSecret }}
            - --peer-tls-ca=/etc/coord/peer-tls/ca.crt
            - --peer-tls-cert=/etc/coord/peer-tls/tls.crt
            - --peer-tls-key=/etc/coord/peer-tls/tls.key
            {{- end }}
            {{- if .Values.tlsSecret }}
            - --tls-cert=/etc/coord/tls/tls.crt
            - --tls-key=/etc/coord/tls/tls.key
            {{- if .Values.tlsClientAuth }}
            - --tls-ca=/etc/coord/tls/ca.crt
            {{- end }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: COORD_SERVERS
              value: $(POD_NAME).{{ $domain }}:2181
            {{- if .Values.initSecret }}
            # Only client commands read this variable.
            - name: COORD_PROFILE
              value: /etc/coord/init/profile.toml
            {{- end }}
            {{- range .Values.env }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: client, containerPort: 2181}
            - {name: peer, containerPort: 2281}
            - {name: http, containerPort: 2381}
          # Ten minutes to load the tree.
          startupProbe:
            httpGet: {path: /health/live, port: http}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /health/live, port: http}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /health/ready, port: http}
            {{- if gt (int .Values.initialMembers) 1 }}
            # Not minReadySeconds: evictions ignore it, and so do Kubernetes 1.33's updates of parallel pods.
            initialDelaySeconds: {{ .Values.readinessDelaySeconds }}
            {{- end }}
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{ include "coord.resources" . }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: data, mountPath: /data}
            # The server creates its operator socket here.
            - {name: tmp, mountPath: /tmp}
            {{- range $volume, $secret := $secrets }}
            {{- if $secret }}
            - {name: {{ $volume }}, mountPath: /etc/coord/{{ $volume }}, readOnly: true}
            {{- end }}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- range $volume, $secret := $secrets }}
        {{- if $secret }}
        - name: {{ $volume }}
          secret: {secretName: {{ quote $secret }}, defaultMode: 0440}
        {{- end }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.storage.size }}

# Required: the image that you have built, with its tag.
image: ""
imagePullSecrets: []

# Number of pods. Pods beyond the founders wait for `coord member add`.
replicas: 3
# Number of pods that form the new cluster: 1, 3, 5 or 7. It cannot be changed later.
founders: 3

# Names of existing Secrets. Members authenticate each other with at least one of the first two.
peerSecret: ""      # key: peers
peerTlsSecret: ""   # keys: tls.crt, tls.key, ca.crt
tlsSecret: ""       # TLS for clients; keys: tls.crt, tls.key
# Whether all clients need TLS and a certificate of the ca.crt in tlsSecret. Otherwise plain text is also accepted.
tlsClientAuth: false

# More settings, as in a pod: [{name: COORD_TIMING_ELECTION, value: "1.0"}]
env: []

storage:
  size: 8Gi
  className: ""

# Additional processes for clients in each pod. Request a core, and memory for a copy of the tree, for each.
readers: 0

resources:
  requests:
    cpu: 250m
    memory: 256Mi

clusterDomain: cluster.local
# "[::]" in an IPv6 cluster.
listenAddress: 0.0.0.0

podAnnotations: {}
nodeSelector: {}
tolerations: []
# By default, pods prefer different nodes.
affinity: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  # Otherwise each start changes all files, and the server takes its data directory for a copy.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

# The image of all pods. An empty tag means the chart's appVersion.
image:
  repository: yadkv
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The log filter: error, warn, info, debug or trace, optionally per module.
log: info

# Serves plain text, so that anyone who reaches a port can read and write all data. An existing plain
# release needs it until tls.transition is over.
insecure: false

tls:
  # If it is empty, a job creates a CA and the secrets RELEASE-ca, RELEASE-node and RELEASE-admin once,
  # where RELEASE is the base name of the objects. Otherwise, it names the servers' secret with ca.crt,
  # tls.crt and tls.key, as cert-manager creates it. The certificate must allow server and client use.
  # It must name *.RELEASE-pd.NAMESPACE.svc, *.RELEASE-store.NAMESPACE.svc and RELEASE.NAMESPACE.svc,
  # and also localhost and 127.0.0.1 for commands in a pod. It is reloaded without a restart.
  secret: ""
  # The common name of the certificate in your own secret. It may do everything, so give each
  # application a certificate with another name.
  nodeNames: []
  # The principal that is the first admin of a new cluster, which enforces access control from its
  # start. The policy of an existing cluster does not change.
  admin: admin
  # Adds TLS to a plain release in three upgrades: "dial-plain", then "dial-tls", and "off" without
  # `insecure` once all clients have moved.
  transition: "off"

networkPolicy:
  enabled: true
  # The peers that reach the ports of PD, the stores and the fronts. Add an ipBlock for clients that
  # are outside Kubernetes or on a node's network.
  clients:
    - namespaceSelector: {}
  # The peers that reach the stores' status ports, and the metrics on the ports of PD and the fronts.
  monitoring:
    - namespaceSelector: {}

# "required" never puts two PD members, or two stores, on one node. "preferred" allows it, for small
# test clusters.
antiAffinity: required

# The placement drivers.
pd:
  # This cannot change after the first start, because each member persists the initial member list.
  replicas: 3
  # Makes a member with an empty volume join the others, instead of forming a new cluster. Set it to
  # recover a lost PD, as the manual describes, and keep it set afterwards.
  join: false
  # Passed as --set NAME=VALUE; `yadkv pd --print-default-config` shows all names. Values are text.
  settings:
    bootstrap.stores: "3"
    pd.memory: 128MiB
    schedule.replicas: "3"
  # More flags.
  extraArgs: []
  extraVolumes: []
  extraVolumeMounts: []
  # A graceful stop takes at most 10 s.
  terminationGracePeriodSeconds: 30
  # A rolling update continues once the restarted pod has been ready for this long.
  minReadySeconds: 10
  resources:
    requests:
      cpu: 250m
      memory: 256Mi
    limits:
      memory: 512Mi
  storage:
    size: 10Gi
    # The cluster's default class if it is empty.
    className: ""
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}

# The storage nodes.
store:
  # If this is lowered, `helm upgrade` first removes the stores of the pods with the highest ordinals.
  replicas: 3
  # Labels each store with its node's zone, which needs Kubernetes 1.35, and also with the node's name
  # if antiAffinity is "preferred". The setting store.labels replaces these labels.
  locationLabels: true
  # See `yadkv store --print-default-config`. The memory limit must be well above store.memory, and
  # the volume larger than store.log_size.
  settings:
    store.log_size: 16GiB
    store.memory: 1GiB
  extraArgs: []
  extraVolumes: []
  extraVolumeMounts: []
  terminationGracePeriodSeconds: 60
  minReadySeconds: 15
  resources:
    requests:
      cpu: "1"
      memory: 1536Mi
    limits:
      memory: 2Gi
  storage:
    # A StatefulSet's claims cannot change, so follow the manual to grow the volumes.
    size: 100Gi
    className: ""
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}

# The fronts, which serve etcd's API from one keyspace.
etcd:
  # There are none by default. Two or three survive a failure, and need no quorum.
  replicas: 0
  keyspace: etcd
  # A TLS secret of their own, which must name *.RELEASE-etcd.NAMESPACE.svc, and the name in its
  # certificate. Without one, they use the servers' secret, which must then have that DNS name too,
  # and which may do everything in the cluster.
  tls:
    secret: ""
    name: ""
  # See `yadkv etcd --print-default-config`. The memory limit must be well above the sum of these.
  # tls.client_auth may be set here too.
  settings:
    etcd.cache: 256MiB
    etcd.memory: 1GiB
    etcd.unsent: 512MiB
  extraArgs: []
  extraVolumes: []
  extraVolumeMounts: []
  terminationGracePeriodSeconds: 30
  minReadySeconds: 10
  resources:
    requests:
      cpu: 500m
      memory: 1536Mi
    limits:
      memory: 3Gi
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}

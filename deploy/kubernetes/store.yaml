# Generated from deploy/helm/yadkv; see deploy/README.md.
---
# A node drain evicts one store at a time, so every region keeps its quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: yadkv-store
  labels:
    app.kubernetes.io/name: yadkv
    app.kubernetes.io/instance: yadkv
    app.kubernetes.io/component: store
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: yadkv
      app.kubernetes.io/instance: yadkv
      app.kubernetes.io/component: store
---
# Clients and peers reach each store by its DNS name. A store that is not ready needs one too, to
# catch up.
apiVersion: v1
kind: Service
metadata:
  name: yadkv-store
  labels:
    app.kubernetes.io/name: yadkv
    app.kubernetes.io/instance: yadkv
    app.kubernetes.io/component: store
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: yadkv
    app.kubernetes.io/instance: yadkv
    app.kubernetes.io/component: store
  ports:
    - name: store
      port: 20160
      targetPort: store
    - name: status
      port: 20180
      targetPort: status
---
# The storage nodes. To scale out, raise `replicas`. Before `replicas` is lowered, the stores of the
# pods with the highest ordinals must be removed. `helm upgrade` does that. Otherwise, run
# `yadkv ctl store remove ID`, and wait until `yadkv ctl store` shows each as Tombstone.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: yadkv-store
  labels:
    app.kubernetes.io/name: yadkv
    app.kubernetes.io/instance: yadkv
    app.kubernetes.io/component: store
spec:
  replicas: 3
  serviceName: yadkv-store
  # Pods start in parallel, because the bootstrap waits for several stores.
  podManagementPolicy: Parallel
  # A store transfers its leaders before it stops. The update continues when it is ready again.
  updateStrategy:
    type: RollingUpdate
    # Without a partition, a pod that is deleted during an update may return with the old template.
    rollingUpdate:
      partition: 0
  minReadySeconds: 15
  selector:
    matchLabels:
      app.kubernetes.io/name: yadkv
      app.kubernetes.io/instance: yadkv
      app.kubernetes.io/component: store
  template:
    metadata:
      labels:
        app.kubernetes.io/name: yadkv
        app.kubernetes.io/instance: yadkv
        app.kubernetes.io/component: store
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "20180"
        prometheus.io/scheme: https
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: yadkv-tmp,yadkv-location
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      # A graceful stop takes at most 10 s. The rest is a margin for a slow disk.
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: yadkv
                  app.kubernetes.io/instance: yadkv
                  app.kubernetes.io/component: store
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: yadkv
              app.kubernetes.io/instance: yadkv
              app.kubernetes.io/component: store
      volumes:
        - name: certificates
          secret:
            secretName: yadkv-node
            # 0440
            defaultMode: 288
        - name: yadkv-tmp
          emptyDir: {}
        - name: yadkv-location
          emptyDir: {}
      initContainers:
        - name: hold
          image: yadkv:0.5.0
          imagePullPolicy: IfNotPresent
          command:
            - bash
            - -c
            - |
              #!/bin/bash
              # Keeps the server from starting if HELD_PODS, a list with commas, names this pod. An init container
              # has no probes, so commands that are run in it may take any time.
              set -eu
              if [[ ",${HELD_PODS:-}," =~ [,[:space:]]"$POD_NAME"[,[:space:]] ]]; then
                  echo "$POD_NAME is held. To start it, take it out of the hold ConfigMap, and delete the pod."
                  # The status is a failure, so that the server does not start in a pod that is being deleted.
                  trap 'exit 1' TERM
                  while true; do
                      sleep 1
                  done
              fi
            - hold.sh
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: YADKV_LOG
              value: "info"
            # For commands that are run in the pod.
            - name: YADKV_TLS_CA
              value: /etc/yadkv/tls/ca.crt
            - name: YADKV_TLS_CERT
              value: /etc/yadkv/tls/tls.crt
            - name: YADKV_TLS_KEY
              value: /etc/yadkv/tls/tls.key
            - name: HELD_PODS
              valueFrom:
                configMapKeyRef:
                  name: yadkv-hold
                  key: pods
                  optional: true
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: "1"
              memory: 1536Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop:
                - ALL
          volumeMounts:
            - name: data
              mountPath: /data
            - name: yadkv-tmp
              mountPath: /tmp
            - name: yadkv-location
              mountPath: /run/yadkv
            - name: certificates
              mountPath: /etc/yadkv/tls
              readOnly: true
        - name: prepare
          image: yadkv:0.5.0
          imagePullPolicy: IfNotPresent
          command:
            - bash
            - -c
            - |
              #!/bin/bash
              # Writes the store's location labels, and makes way for a new store if the volume has a removed one.
              set -euo pipefail
              labels=()
              if [ -n "${NODE_ZONE:-}" ]; then
                  labels+=("zone=$NODE_ZONE")
              fi
              if [ -n "${NODE_NAME:-}" ]; then
                  labels+=("host=$NODE_NAME")
              fi
              IFS=,
              echo "The location labels are: ${labels[*]:-none}"
              printf '[store]\nlabels = "%s"\n' "${labels[*]}" > "$LOCATION_FILE"
              # A store must also start while PD is down, so a failure below leaves the directory as it is.
              if [ ! -d "$DATA_DIR" ] || ! stores=$(timeout 5 yadkv ctl store); then
                  exit 0
              fi
              states=$(awk -v own="$ADDRESS" '$3 == own { print $2 }' <<< "$stores" | sort -u)
              if [ "$states" != Tombstone ]; then
                  exit 0
              fi
              # The volume may have come from another pod, so only the id in the directory proves whose it is.
              if ! id=$(yadkv store dump --data-dir "$DATA_DIR" | awk 'NR == 1 { print $2 }'); then
                  exit 0
              fi
              state=$(awk -v id="$id" '$1 == id { print $2 }' <<< "$stores")
              if [ "$state" = Tombstone ]; then
                  # The directory is never deleted: a store that was declared lost may have the last copy of a range.
                  mv --no-target-directory --backup=numbered "$DATA_DIR" "$DATA_DIR.removed-$id"
                  echo "Store $id was removed, so a new store starts. Its files are now in $DATA_DIR.removed-$id."
              fi
            - prepare-store.sh
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: YADKV_LOG
              value: "info"
            # For commands that are run in the pod.
            - name: YADKV_TLS_CA
              value: /etc/yadkv/tls/ca.crt
            - name: YADKV_TLS_CERT
              value: /etc/yadkv/tls/tls.crt
            - name: YADKV_TLS_KEY
              value: /etc/yadkv/tls/tls.key
            - name: YADKV_PD
              value: yadkv-pd-0.yadkv-pd.$(POD_NAMESPACE).svc:2379,yadkv-pd-1.yadkv-pd.$(POD_NAMESPACE).svc:2379,yadkv-pd-2.yadkv-pd.$(POD_NAMESPACE).svc:2379
            - name: ADDRESS
              value: $(POD_NAME).yadkv-store.$(POD_NAMESPACE).svc:20160
            - name: DATA_DIR
              value: /data/store
            - name: LOCATION_FILE
              value: /run/yadkv/location.toml
            # Kubernetes 1.35 and later copy this label from the node. Without it, the variable is empty.
            - name: NODE_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: "1"
              memory: 1536Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop:
                - ALL
          volumeMounts:
            - name: data
              mountPath: /data
            - name: yadkv-tmp
              mountPath: /tmp
            - name: yadkv-location
              mountPath: /run/yadkv
            - name: certificates
              mountPath: /etc/yadkv/tls
              readOnly: true
      containers:
        - name: store
          image: yadkv:0.5.0
          imagePullPolicy: IfNotPresent
          args:
            - store
            - --tls-ca=/etc/yadkv/tls/ca.crt
            - --tls-cert=/etc/yadkv/tls/tls.crt
            - --tls-key=/etc/yadkv/tls/tls.key
            # Kubernetes and Prometheus have no certificate.
            - --set=tls.client_auth=except-probes
            - "--set=tls.node_names=[\"yadkv-node\"]"
            - --addr=0.0.0.0:20160
            - --data-dir=/data/store
            - --pd=yadkv-pd-0.yadkv-pd.$(POD_NAMESPACE).svc:2379,yadkv-pd-1.yadkv-pd.$(POD_NAMESPACE).svc:2379,yadkv-pd-2.yadkv-pd.$(POD_NAMESPACE).svc:2379
            - --config=/run/yadkv/location.toml
            - --set=store.advertise_addr=$(POD_NAME).yadkv-store.$(POD_NAMESPACE).svc:20160
            - --set=store.status_addr=0.0.0.0:20180
            - --set=store.log_size=16GiB
            - --set=store.memory=1GiB
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: YADKV_LOG
              value: "info"
            # For commands that are run in the pod.
            - name: YADKV_TLS_CA
              value: /etc/yadkv/tls/ca.crt
            - name: YADKV_TLS_CERT
              value: /etc/yadkv/tls/tls.crt
            - name: YADKV_TLS_KEY
              value: /etc/yadkv/tls/tls.key
          ports:
            - name: store
              containerPort: 20160
            - name: status
              containerPort: 20180
          # Recovery after a crash may take minutes. The other probes wait for this one.
          startupProbe:
            httpGet:
              path: /live
              port: status
              scheme: HTTPS
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 120
          livenessProbe:
            httpGet:
              path: /live
              port: status
              scheme: HTTPS
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A store may be unready for minutes while it catches up. That only makes updates and evictions wait.
          readinessProbe:
            httpGet:
              path: /ready
              port: status
              scheme: HTTPS
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 3
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: "1"
              memory: 1536Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop:
                - ALL
          volumeMounts:
            - name: data
              mountPath: /data
            - name: yadkv-tmp
              mountPath: /tmp
            - name: yadkv-location
              mountPath: /run/yadkv
            - name: certificates
              mountPath: /etc/yadkv/tls
              readOnly: true
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes:
          - ReadWriteOnce
        resources:
          requests:
            storage: 100Gi

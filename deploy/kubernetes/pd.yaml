# Generated from deploy/helm/yadkv; see deploy/README.md.
---
# A node drain evicts one member at a time, which preserves the quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: yadkv-pd
  labels:
    app.kubernetes.io/name: yadkv
    app.kubernetes.io/instance: yadkv
    app.kubernetes.io/component: pd
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: yadkv
      app.kubernetes.io/instance: yadkv
      app.kubernetes.io/component: pd
---
# Members that are not ready also get a DNS name, because they must find each other to elect a
# leader.
apiVersion: v1
kind: Service
metadata:
  name: yadkv-pd
  labels:
    app.kubernetes.io/name: yadkv
    app.kubernetes.io/instance: yadkv
    app.kubernetes.io/component: pd
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: yadkv
    app.kubernetes.io/instance: yadkv
    app.kubernetes.io/component: pd
  ports:
    - name: pd
      port: 2379
      targetPort: pd
---
# The service for clients, through which they discover members, regions and stores.
apiVersion: v1
kind: Service
metadata:
  name: yadkv
  labels:
    app.kubernetes.io/name: yadkv
    app.kubernetes.io/instance: yadkv
    app.kubernetes.io/component: pd
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: yadkv
    app.kubernetes.io/instance: yadkv
    app.kubernetes.io/component: pd
  ports:
    - name: pd
      port: 2379
      targetPort: pd
---
# The placement driver. `replicas` cannot change after the first start, because each member persists
# the initial member list.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: yadkv-pd
  labels:
    app.kubernetes.io/name: yadkv
    app.kubernetes.io/instance: yadkv
    app.kubernetes.io/component: pd
spec:
  replicas: 3
  serviceName: yadkv-pd
  # Pods start in parallel, because a member is ready only once a quorum has elected a leader.
  podManagementPolicy: Parallel
  # A rolling update continues once the restarted pod has been ready for `minReadySeconds`.
  updateStrategy:
    type: RollingUpdate
    # Without a partition, a pod that is deleted during an update may return with the old template.
    rollingUpdate:
      partition: 0
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: yadkv
      app.kubernetes.io/instance: yadkv
      app.kubernetes.io/component: pd
  template:
    metadata:
      labels:
        app.kubernetes.io/name: yadkv
        app.kubernetes.io/instance: yadkv
        app.kubernetes.io/component: pd
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "2379"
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
      terminationGracePeriodSeconds: 30
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: yadkv
                  app.kubernetes.io/instance: yadkv
                  app.kubernetes.io/component: pd
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: yadkv
              app.kubernetes.io/instance: yadkv
              app.kubernetes.io/component: pd
      volumes:
        - name: certificates
          secret:
            secretName: yadkv-node
            # 0440
            defaultMode: 288
        - name: yadkv-tmp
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
              memory: 512Mi
            requests:
              cpu: 250m
              memory: 256Mi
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
            - name: certificates
              mountPath: /etc/yadkv/tls
              readOnly: true
      containers:
        - name: pd
          image: yadkv:0.5.0
          imagePullPolicy: IfNotPresent
          args:
            - pd
            - --tls-ca=/etc/yadkv/tls/ca.crt
            - --tls-cert=/etc/yadkv/tls/tls.crt
            - --tls-key=/etc/yadkv/tls/tls.key
            # Kubernetes and Prometheus have no certificate.
            - --set=tls.client_auth=except-probes
            - "--set=tls.node_names=[\"yadkv-node\"]"
            - "--set=bootstrap.admins=[\"admin\"]"
            - --addr=0.0.0.0:2379
            - --data-dir=/data/pd
            - --pd=yadkv-pd-0.yadkv-pd.$(POD_NAMESPACE).svc:2379,yadkv-pd-1.yadkv-pd.$(POD_NAMESPACE).svc:2379,yadkv-pd-2.yadkv-pd.$(POD_NAMESPACE).svc:2379
            - --set=pd.advertise_addr=$(POD_NAME).yadkv-pd.$(POD_NAMESPACE).svc:2379
            - --set=bootstrap.stores=3
            - --set=pd.memory=128MiB
            - --set=schedule.replicas=3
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
            - name: pd
              containerPort: 2379
          # Recovery after a crash may be slow. The other probes wait for this one.
          startupProbe:
            httpGet:
              path: /live
              port: pd
              scheme: HTTPS
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 60
          livenessProbe:
            httpGet:
              path: /live
              port: pd
              scheme: HTTPS
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /ready
              port: pd
              scheme: HTTPS
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 3
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 250m
              memory: 256Mi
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
            storage: 10Gi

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
# The storage nodes. To scale out, raise `replicas`. To scale in, run `yadkv ctl store remove ID`
# for the pod with the highest ordinal, wait until it is gone from `yadkv ctl store`, and then lower
# `replicas`.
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
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # A graceful stop takes at most 10 s. The rest is a margin for a slow disk.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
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
      containers:
        - name: store
          image: yadkv:0.3.0
          imagePullPolicy: IfNotPresent
          args:
            - store
            - --addr=0.0.0.0:20160
            - --data-dir=/data/store
            - --pd=yadkv-pd-0.yadkv-pd.$(POD_NAMESPACE).svc:2379,yadkv-pd-1.yadkv-pd.$(POD_NAMESPACE).svc:2379,yadkv-pd-2.yadkv-pd.$(POD_NAMESPACE).svc:2379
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
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 120
          livenessProbe:
            httpGet:
              path: /live
              port: status
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /ready
              port: status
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

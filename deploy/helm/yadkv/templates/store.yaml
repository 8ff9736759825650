{{- $name := include "yadkv.name" . -}}
{{- $part := dict "root" . "component" "store" "values" .Values.store -}}
# Clients and peers reach each store by its DNS name. A store that is not ready needs one too, to
# catch up.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-store
  labels:
    {{- include "yadkv.labels" $part | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "yadkv.selector" $part | nindent 4 }}
  ports:
    - name: store
      port: 20160
      targetPort: store
    - name: status
      port: 20180
      targetPort: status
---
# A node drain evicts one store at a time, so every region keeps its quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}-store
  labels:
    {{- include "yadkv.labels" $part | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "yadkv.selector" $part | nindent 6 }}
---
# The storage nodes. To scale out, raise `replicas`. To scale in, run `yadkv ctl store remove ID`
# for the pod with the highest ordinal, wait until it is gone from `yadkv ctl store`, and then lower
# `replicas`.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-store
  labels:
    {{- include "yadkv.labels" $part | nindent 4 }}
spec:
  replicas: {{ .Values.store.replicas }}
  serviceName: {{ $name }}-store
  # Pods start in parallel, because the bootstrap waits for several stores.
  podManagementPolicy: Parallel
  # A store transfers its leaders before it stops. The update continues when it is ready again.
  updateStrategy:
    type: RollingUpdate
  minReadySeconds: {{ .Values.store.minReadySeconds }}
  selector:
    matchLabels:
      {{- include "yadkv.selector" $part | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "yadkv.selector" $part | nindent 8 }}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "20180"
        {{- if .Values.tls.secret }}
        prometheus.io/scheme: https
        {{- end }}
        {{- with .Values.store.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "yadkv.pod" $part | nindent 6 }}
      containers:
        - name: store
          image: {{ include "yadkv.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - store
            - --addr=0.0.0.0:20160
            - --data-dir=/data/store
            - --pd={{ include "yadkv.pd" . }}
            - --set=store.advertise_addr=$(POD_NAME).{{ $name }}-store.$(POD_NAMESPACE).svc:20160
            - --set=store.status_addr=0.0.0.0:20180
            {{- include "yadkv.settings" $part | nindent 12 }}
          env:
            {{- include "yadkv.environment" $part | nindent 12 }}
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
              {{- include "yadkv.scheme" . | nindent 14 }}
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 120
          livenessProbe:
            httpGet:
              path: /live
              port: status
              {{- include "yadkv.scheme" . | nindent 14 }}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /ready
              port: status
              {{- include "yadkv.scheme" . | nindent 14 }}
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 3
          {{- include "yadkv.container" $part | nindent 10 }}
  volumeClaimTemplates:
    {{- include "yadkv.claims" $part | nindent 4 }}

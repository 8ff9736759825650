{{- if .Values.etcd.replicas -}}
{{- $name := include "yadkv.name" . -}}
{{- /* The helpers see the fronts' own certificate in place of the cluster's. */ -}}
{{- $all := deepCopy .Values -}}
{{- if .Values.etcd.tls.secret -}}
{{- if not (include "yadkv.secret" .) }}
{{- fail "etcd.tls.secret needs TLS in the cluster: remove insecure, or set tls.secret" }}
{{- end -}}
{{- $_ := set $all.tls "secret" .Values.etcd.tls.secret -}}
{{- with include "yadkv.nodeNames" . | fromJsonArray -}}
{{- $own := required "etcd.tls.name must be the name in the fronts' certificate" $.Values.etcd.tls.name -}}
{{- $_ := set $all.tls "nodeNames" (append . $own) -}}
{{- end -}}
{{- end -}}
{{- $root := dict "Values" $all "Chart" .Chart "Release" .Release -}}
{{- $part := dict "root" $root "component" "etcd" "values" .Values.etcd -}}
# Applications and the other fronts reach each front by its DNS name. A front needs one before it is
# ready, because it becomes ready by reaching the leader.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-etcd
  labels:
    {{- include "yadkv.labels" $part | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "yadkv.selector" $part | nindent 4 }}
  ports:
    - name: etcd
      port: 12379
      targetPort: etcd
---
# A node drain evicts one front at a time, because each takes a while to load its index again.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}-etcd
  labels:
    {{- include "yadkv.labels" $part | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "yadkv.selector" $part | nindent 6 }}
---
# The etcd fronts. They have no volumes, and are a StatefulSet only for their names.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-etcd
  labels:
    {{- include "yadkv.labels" $part | nindent 4 }}
spec:
  replicas: {{ .Values.etcd.replicas }}
  serviceName: {{ $name }}-etcd
  podManagementPolicy: Parallel
  # The leader hands over before it stops. The update continues when the front is ready again.
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      partition: 0
  minReadySeconds: {{ .Values.etcd.minReadySeconds }}
  selector:
    matchLabels:
      {{- include "yadkv.selector" $part | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "yadkv.selector" $part | nindent 8 }}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "12379"
        {{- if include "yadkv.secret" . }}
        prometheus.io/scheme: https
        {{- end }}
        {{- include "yadkv.annotations" $part | nindent 8 }}
    spec:
      {{- include "yadkv.pod" $part | nindent 6 }}
      containers:
        - name: etcd
          image: {{ include "yadkv.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - etcd
            {{- include "yadkv.tlsArguments" $part | nindent 12 }}
            - --addr=0.0.0.0:12379
            - --pd={{ include "yadkv.pd" . }}
            - --keyspace={{ .Values.etcd.keyspace }}
            - --set=etcd.advertise_addr=$(POD_NAME).{{ $name }}-etcd.$(POD_NAMESPACE).svc:12379
            {{- include "yadkv.settings" $part | nindent 12 }}
          env:
            {{- include "yadkv.environment" $part | nindent 12 }}
          ports:
            - name: etcd
              containerPort: 12379
          # A front listens only once it has reached the cluster and has loaded its index.
          startupProbe:
            {{- include "yadkv.frontProbe" (dict "part" $part "path" "/livez") | nindent 12 }}
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 120
          livenessProbe:
            {{- include "yadkv.frontProbe" (dict "part" $part "path" "/livez") | nindent 12 }}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            {{- include "yadkv.frontProbe" (dict "part" $part "path" "/readyz") | nindent 12 }}
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 3
          {{- include "yadkv.container" $part | nindent 10 }}
{{- end }}

{{- if .Values.networkPolicy.enabled -}}
{{- $part := dict "root" . "component" "network" -}}
# The servers admit each other, their clients and Prometheus. The kubelet's probes come from the node,
# which no policy blocks.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "yadkv.name" . }}
  labels:
    {{- include "yadkv.labels" $part | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: {{ .Chart.Name }}
      app.kubernetes.io/instance: {{ .Release.Name }}
  policyTypes:
    - Ingress
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: {{ .Chart.Name }}
              app.kubernetes.io/instance: {{ .Release.Name }}
    - from:
        {{- toYaml (required "set networkPolicy.clients" .Values.networkPolicy.clients) | nindent 8 }}
      ports:
        - port: 2379
        - port: 20160
        - port: 12379
    - from:
        {{- toYaml (required "set networkPolicy.monitoring" .Values.networkPolicy.monitoring) | nindent 8 }}
      ports:
        - port: 2379
        - port: 20180
        - port: 12379
{{- end }}

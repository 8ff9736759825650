{{- $name := include "yadkv.name" . -}}
{{- $job := printf "%s-certificates" $name -}}
{{- $part := dict "root" . "component" "certificates" "values" .Values.pd -}}
{{- $hosts := list "localhost" "127.0.0.1" $name (printf "%s.$(POD_NAMESPACE)" $name) -}}
{{- range list $name (printf "*.%s-pd" $name) (printf "*.%s-store" $name) (printf "*.%s-etcd" $name) -}}
{{- $hosts = concat $hosts (list (printf "%s.$(POD_NAMESPACE).svc" .) (printf "%s.$(POD_NAMESPACE).svc.cluster.local" .)) -}}
{{- end -}}
{{- if include "yadkv.ownCertificates" . -}}
{{- if not (and (lookup "v1" "Secret" .Release.Namespace (printf "%s-node" $name)) (lookup "v1" "Secret" .Release.Namespace (printf "%s-admin" $name))) -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $job }}
  labels:
    {{- include "yadkv.labels" $part | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "0"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
---
# The job can read only its own secrets, and can change none.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $job }}
  labels:
    {{- include "yadkv.labels" $part | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "0"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
rules:
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ $name }}-ca, {{ $name }}-node, {{ $name }}-admin]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $job }}
  labels:
    {{- include "yadkv.labels" $part | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $job }}
subjects:
  - kind: ServiceAccount
    name: {{ $job }}
    namespace: {{ .Release.Namespace }}
---
# Creates the secrets with the CA, the servers' certificate and an admin's, unless they exist.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $job }}
  labels:
    {{- include "yadkv.labels" $part | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 3
  # A job cannot change, so it must be gone before the manifests are applied with another image.
  ttlSecondsAfterFinished: 300
  template:
    metadata:
      labels:
        {{- include "yadkv.selector" $part | nindent 8 }}
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $job }}
      {{- include "yadkv.podBasics" $part | nindent 6 }}
      volumes:
        # The keys never reach the node's disk.
        - name: keys
          emptyDir:
            medium: Memory
      containers:
        - name: certificates
          {{- include "yadkv.script" (dict "root" . "file" "create-certificates.sh") | nindent 10 }}
          env:
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: RELEASE
              value: {{ $name }}
            - name: ADMIN
              value: {{ .Values.tls.admin | quote }}
            - name: HOSTS
              value: {{ join "," $hosts | quote }}
            - name: ACCOUNT_DIR
              value: /var/run/secrets/kubernetes.io/serviceaccount
            - name: KEY_DIR
              value: /keys
          resources:
            requests:
              cpu: 50m
              memory: 64Mi
            limits:
              memory: 256Mi
          {{- include "yadkv.confinement" . | nindent 10 }}
          volumeMounts:
            - name: keys
              mountPath: /keys
{{- end }}
{{- end }}

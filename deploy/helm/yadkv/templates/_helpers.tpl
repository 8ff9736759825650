{{/* The base name of all objects: the release name, plus the chart name unless it contains that. */}}
{{- define "yadkv.name" -}}
{{- if contains .Chart.Name .Release.Name -}}
{{- .Release.Name | trunc 48 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name .Chart.Name | trunc 48 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}

{{/* The selector labels, which must never change. Takes {root, component}. */}}
{{- define "yadkv.selector" -}}
app.kubernetes.io/name: {{ .root.Chart.Name }}
app.kubernetes.io/instance: {{ .root.Release.Name }}
app.kubernetes.io/component: {{ .component }}
{{- end -}}

{{/* The object labels. Pods do not get them, so that a new chart version does not restart pods. */}}
{{- define "yadkv.labels" -}}
{{ include "yadkv.selector" . }}
app.kubernetes.io/version: {{ .root.Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .root.Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .root.Chart.Name .root.Chart.Version | replace "+" "_" }}
{{- end -}}

{{/* The addresses of all PD members, from the headless service. */}}
{{- define "yadkv.pd" -}}
{{- $name := include "yadkv.name" . -}}
{{- $members := list -}}
{{- range $number := until (int .Values.pd.replicas) -}}
{{- $members = append $members (printf "%s-pd-%d.%s-pd.$(POD_NAMESPACE).svc:2379" $name $number $name) -}}
{{- end -}}
{{- join "," $members -}}
{{- end -}}

{{/* Whether the chart's job creates the certificates, as "true" or nothing. Takes the root. */}}
{{- define "yadkv.ownCertificates" -}}
{{- if and (not .Values.tls.secret) (or (not .Values.insecure) (ne .Values.tls.transition "off")) -}}
true
{{- end -}}
{{- end -}}

{{/* The name of the servers' TLS secret, which is empty in plain text. Takes the root. */}}
{{- define "yadkv.secret" -}}
{{- if include "yadkv.ownCertificates" . -}}
{{ include "yadkv.name" . }}-node
{{- else -}}
{{ .Values.tls.secret }}
{{- end -}}
{{- end -}}

{{/* The servers' tls.node_names as JSON. Takes the root. */}}
{{- define "yadkv.nodeNames" -}}
{{- $names := .Values.tls.nodeNames -}}
{{- if and (include "yadkv.ownCertificates" .) (eq .Values.tls.transition "off") -}}
{{- $names = append $names "yadkv-node" | uniq -}}
{{- end -}}
{{- toJson $names -}}
{{- end -}}

{{- define "yadkv.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end -}}

{{/* The part that all pods have in common. Takes {root, component, values}. */}}
{{- define "yadkv.podBasics" -}}
automountServiceAccountToken: {{ eq .component "certificates" }}
enableServiceLinks: false
{{- with .root.Values.imagePullSecrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- with .values.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* The part of a pod that all servers have in common. Takes {root, component, values}. */}}
{{- define "yadkv.pod" -}}
{{ include "yadkv.podBasics" . }}
# A graceful stop takes at most 10 s. The rest is a margin for a slow disk.
terminationGracePeriodSeconds: {{ .values.terminationGracePeriodSeconds }}
affinity:
  podAntiAffinity:
    {{- if eq .root.Values.antiAffinity "required" }}
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels:
            {{- include "yadkv.selector" . | nindent 12 }}
    {{- else }}
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels:
              {{- include "yadkv.selector" . | nindent 14 }}
    {{- end }}
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels:
        {{- include "yadkv.selector" . | nindent 8 }}
volumes:
  {{- if include "yadkv.secret" .root }}
  {{- include "yadkv.certificates" .root | nindent 2 }}
  {{- end }}
  - name: yadkv-tmp
    emptyDir: {}
  {{- if eq .component "store" }}
  - name: yadkv-location
    emptyDir: {}
  {{- end }}
  {{- with .values.extraVolumes }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end -}}

{{/* The user's pod annotations, and one without which the autoscaler would never evict the pod. Takes {values}. */}}
{{- define "yadkv.annotations" -}}
{{- $own := dict "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" "yadkv-tmp,yadkv-location" -}}
{{- range $name, $value := .values.podAnnotations -}}
{{- if hasKey $own $name -}}
{{- $value = printf "%s,%s" (get $own $name) $value -}}
{{- end -}}
{{- $_ := set $own $name $value -}}
{{- end -}}
{{- toYaml $own -}}
{{- end -}}

{{/* The volume with the TLS secret. Takes the root. */}}
{{- define "yadkv.certificates" -}}
- name: certificates
  secret:
    secretName: {{ include "yadkv.secret" . }}
    # 0440
    defaultMode: 288
{{- end -}}

{{- define "yadkv.certificatesMount" -}}
- name: certificates
  mountPath: /etc/yadkv/tls
  readOnly: true
{{- end -}}

{{/* The image and the command of a container that runs a file from scripts/. Takes {root, file}. */}}
{{- define "yadkv.script" -}}
image: {{ include "yadkv.image" .root }}
imagePullPolicy: {{ .root.Values.image.pullPolicy }}
command:
  - bash
  - -c
  - |
    {{- .root.Files.Get (printf "scripts/%s" .file) | trim | nindent 4 }}
  - {{ .file }}
{{- end -}}

{{/*
The init container in which a held pod waits. The list is in a ConfigMap that the chart does not own,
because a change to the pod template would restart the other pods. Takes {root, component, values}.
*/}}
{{- define "yadkv.hold" -}}
- name: hold
  {{- include "yadkv.script" (dict "root" .root "file" "hold.sh") | nindent 2 }}
  env:
    {{- include "yadkv.environment" . | nindent 4 }}
    - name: HELD_PODS
      valueFrom:
        configMapKeyRef:
          name: {{ include "yadkv.name" .root }}-hold
          key: pods
          optional: true
  {{- include "yadkv.container" . | nindent 2 }}
{{- end -}}

{{/*
The variables from which a store gets its location labels. PD refuses a store with a label that is not
in schedule.levels. Takes the root.
*/}}
{{- define "yadkv.location" -}}
{{- $levels := get .Values.pd.settings "schedule.levels" | default "zone host" -}}
{{- if .Values.store.locationLabels }}
{{- if regexMatch "\\bzone\\b" $levels }}
# Kubernetes 1.35 and later copy this label from the node. Without it, the variable is empty.
- name: NODE_ZONE
  valueFrom:
    fieldRef:
      fieldPath: metadata.labels['topology.kubernetes.io/zone']
{{- end }}
{{- if and (eq .Values.antiAffinity "preferred") (regexMatch "\\bhost\\b" $levels) }}
# Stores may share a node, which PD cannot tell from their addresses.
- name: NODE_NAME
  valueFrom:
    fieldRef:
      fieldPath: spec.nodeName
{{- end }}
{{- end }}
{{- end -}}

{{/*
The arguments for TLS. They follow the command, where the overlay in deploy/kubernetes-insecure
removes them. Takes {root, component}.
*/}}
{{- define "yadkv.tlsArguments" -}}
{{- if include "yadkv.secret" .root }}
- --tls-ca=/etc/yadkv/tls/ca.crt
- --tls-cert=/etc/yadkv/tls/tls.crt
- --tls-key=/etc/yadkv/tls/tls.key
# Kubernetes and Prometheus have no certificate.
- --set=tls.client_auth=except-probes
{{- end }}
{{- if ne .root.Values.tls.transition "off" }}
- --set=tls.transition={{ .root.Values.tls.transition }}
{{- end }}
{{- $nodeNames := include "yadkv.nodeNames" .root }}
{{- if ne $nodeNames "[]" }}
- {{ printf "--set=tls.node_names=%s" $nodeNames | quote }}
{{- if eq .component "pd" }}
- {{ printf "--set=bootstrap.admins=%s" (list .root.Values.tls.admin | toJson) | quote }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The action of a front's probe. Takes {part, path}. */}}
{{- define "yadkv.frontProbe" -}}
{{- if and (include "yadkv.secret" .part.root) (eq (get (.part.values.settings | default dict) "tls.client_auth") "required") -}}
exec:
  # It presents the front's own certificate.
  command: [healthcheck, "12379", {{ .path }}]
{{- else -}}
httpGet:
  path: {{ .path }}
  port: etcd
  {{- include "yadkv.scheme" .part.root | nindent 2 }}
{{- end -}}
{{- end -}}

{{/* The trailing arguments of every server. Takes {values}. */}}
{{- define "yadkv.settings" -}}
{{- range $setting, $value := .values.settings }}
- --set={{ $setting }}={{ $value }}
{{- end }}
{{- with .values.extraArgs }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{- define "yadkv.environment" -}}
- name: POD_NAME
  valueFrom:
    fieldRef:
      fieldPath: metadata.name
- name: POD_NAMESPACE
  valueFrom:
    fieldRef:
      fieldPath: metadata.namespace
- name: YADKV_LOG
  value: {{ .root.Values.log | quote }}
{{- if .root.Values.insecure }}
- name: YADKV_INSECURE
  value: "1"
{{- end }}
{{- if include "yadkv.secret" .root }}
# For commands that are run in the pod.
- name: YADKV_TLS_CA
  value: /etc/yadkv/tls/ca.crt
- name: YADKV_TLS_CERT
  value: /etc/yadkv/tls/tls.crt
- name: YADKV_TLS_KEY
  value: /etc/yadkv/tls/tls.key
{{- end }}
{{- end -}}

{{/* The scheme of the probes, which is empty without TLS. Takes the root. */}}
{{- define "yadkv.scheme" -}}
{{- if include "yadkv.secret" . }}
scheme: HTTPS
{{- end }}
{{- end -}}

{{- define "yadkv.confinement" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop:
      - ALL
{{- end -}}

{{/* The part that all containers of a server's pod have in common. Takes {root, component, values}. */}}
{{- define "yadkv.container" -}}
{{- $mountsTmp := false -}}
{{- range .values.extraVolumeMounts -}}
{{- if eq (clean .mountPath) "/tmp" -}}
{{- $mountsTmp = true -}}
{{- end -}}
{{- end -}}
resources:
  {{- toYaml .values.resources | nindent 2 }}
{{ include "yadkv.confinement" . }}
volumeMounts:
  {{- if ne .component "etcd" }}
  - name: data
    mountPath: /data
  {{- end }}
  {{- if not $mountsTmp }}
  - name: yadkv-tmp
    mountPath: /tmp
  {{- end }}
  {{- if eq .component "store" }}
  - name: yadkv-location
    mountPath: /run/yadkv
  {{- end }}
  {{- if include "yadkv.secret" .root }}
  {{- include "yadkv.certificatesMount" . | nindent 2 }}
  {{- end }}
  {{- with .values.extraVolumeMounts }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end -}}

{{- define "yadkv.claims" -}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata:
    name: data
  spec:
    accessModes:
      - ReadWriteOnce
    {{- with .values.storage.className }}
    storageClassName: {{ . | quote }}
    {{- end }}
    resources:
      requests:
        storage: {{ .values.storage.size }}
{{- end -}}

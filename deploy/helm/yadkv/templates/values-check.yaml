{{- /* `helm upgrade --reuse-values` keeps the defaults of the first chart, and adds none of the later values. */ -}}
{{- if or (not (hasKey .Values "networkPolicy")) (kindIs "invalid" .Values.tls.admin) -}}
{{- fail "these values come from a chart before 0.5.0: upgrade once with --reset-then-reuse-values, or with your own values file. That adds a NetworkPolicy, so set networkPolicy.clients for clients that are not pods" -}}
{{- end -}}

{{- /* The name of a StatefulSet and a hash of up to 10 characters form a label of its pods, which has at most 63. */ -}}
{{- if and .Release.IsInstall (gt (len (include "yadkv.name" .)) 46) -}}
{{- fail "the release's name is too long for the stores' StatefulSet: use at most 40 characters, or 46 if it contains yadkv" -}}
{{- end -}}

{{- $secret := include "yadkv.secret" . -}}
{{- $transition := .Values.tls.transition -}}
{{- if and .Values.tls.nodeNames (or (not $secret) (ne $transition "off")) -}}
{{- fail "set tls.nodeNames only with TLS, and once tls.transition is off" -}}
{{- end -}}
{{- if and (ne $transition "off") (not .Values.insecure) -}}
{{- fail "the servers accept plain text during tls.transition: set insecure=true until it is off" -}}
{{- end -}}
{{- if and .Release.IsInstall .Values.tls.secret (not .Values.tls.nodeNames) (not .Values.insecure) -}}
{{- fail "without tls.nodeNames, every certificate of the CA could do everything: set it to the name in the certificate of tls.secret" -}}
{{- end -}}

{{- /* A restarted pod could not talk to the others, and the clients would be lost. */ -}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-pd" (include "yadkv.name" .)) -}}
{{- if $live -}}
{{- $liveSecret := "" -}}
{{- range $live.spec.template.spec.volumes -}}
{{- if eq .name "certificates" -}}
{{- $liveSecret = .secret.secretName -}}
{{- end -}}
{{- end -}}
{{- $liveArguments := join " " (first $live.spec.template.spec.containers).args -}}
{{- $stages := dict "plain" 0 "dial-plain" 1 "dial-tls" 2 "off" 3 -}}
{{- $liveStage := regexFind "tls.transition=[a-z-]+" $liveArguments | trimPrefix "tls.transition=" | default (empty $liveSecret | ternary "plain" "off") -}}
{{- $stage := empty $secret | ternary "plain" $transition -}}
{{- if not (has (sub (get $stages $stage) (get $stages $liveStage) | int) (list -1 0 1)) -}}
{{- if eq $liveStage "plain" -}}
{{- fail "this release runs without TLS, and its clients would be locked out. Upgrade with --set insecure=true to keep plain text. Then follow \"Securing a running cluster\" in the manual" -}}
{{- end -}}
{{- fail (printf "this release has TLS with tls.transition=%s, and these values would skip a step between plain text, dial-plain, dial-tls and off. Keep its values with --reuse-values, and take one step at a time" $liveStage) -}}
{{- end -}}
{{- if and (contains "tls.node_names=" $liveArguments) (eq $stage "off") (eq (include "yadkv.nodeNames" .) "[]") -}}
{{- fail "this release has tls.nodeNames, without which its servers cannot enforce a policy: keep that value" -}}
{{- end -}}
{{- if and $liveSecret (ne $liveSecret $secret) (include "yadkv.ownCertificates" .) -}}
{{- fail (printf "this release has its own certificates: set tls.secret=%s" $liveSecret) -}}
{{- end -}}
{{- end -}}

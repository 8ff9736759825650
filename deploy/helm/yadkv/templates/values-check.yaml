{{- /* `helm upgrade --reuse-values` keeps the defaults of the first chart, so its stores would lose their labels. */ -}}
{{- if not (and (hasKey .Values "etcd") (hasKey .Values.store "locationLabels")) -}}
{{- fail "these values come from a chart before 0.4.0: upgrade once with --reset-then-reuse-values, or with your own values file" -}}
{{- end -}}

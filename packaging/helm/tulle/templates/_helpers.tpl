{{- define "tulle.image" -}}
{{- if .Values.image.repository -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- else -}}
tulle:{{ .Values.image.tag | default "latest" }}
{{- end -}}
{{- end -}}

{{- define "tulle.pullPolicy" -}}
{{ .Values.image.pullPolicy | default (empty .Values.image.repository | ternary "Never" "IfNotPresent") }}
{{- end -}}

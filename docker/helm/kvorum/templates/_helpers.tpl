{{/*
Helm's usual name, with two exceptions that keep it apart from a parent's and from another alias's: a subchart always appends its
name, and a long name is refused, not cut.
*/}}
{{- define "kvorum.fullname" -}}
{{- $name := .Values.nameOverride | default .Chart.Name -}}
{{- $isNamed := and .Chart.IsRoot (contains $name .Release.Name) -}}
{{ .Values.fullnameOverride | default (ternary .Release.Name (printf "%s-%s" .Release.Name $name) $isNamed) }}
{{- end }}

{{- define "kvorum.selector" -}}
app.kubernetes.io/name: {{ .Values.nameOverride | default .Chart.Name | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "kvorum.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end }}

{{/* The name of a member ends with this. */}}
{{- define "kvorum.domain" -}}
{{ include "kvorum.fullname" $ }}.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "kvorum.initialCluster" -}}
{{- range $at := until (int .Values.replicas) -}}
{{- $member := printf "%s-%d" (include "kvorum.fullname" $) $at -}}
{{ if $at }},{{ end }}{{ $member }}={{ include "kvorum.scheme" $ }}://{{ $member }}.{{ include "kvorum.domain" $ }}:2380
{{- end -}}
{{- end }}

{{/* The secret with the certificate for server, peer or client. The argument is a list of the root and that word. */}}
{{- define "kvorum.tlsSecret" -}}
{{ get (first .).Values.tls (printf "%sSecret" (last .)) | default (printf "%s-%s-tls" (include "kvorum.fullname" (first .)) (last .)) }}
{{- end }}

{{- define "kvorum.pod" -}}
automountServiceAccountToken: false
# The variables for a service named kvorum or etcd would be taken for settings.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
serviceAccountName: {{ .Values.serviceAccountName | quote }}
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- end }}

{{- define "kvorum.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

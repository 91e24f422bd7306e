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

{{/* The rest of a member's claim, after its name. The argument is a list of the root and further annotations. */}}
{{- define "kvorum.claim" -}}
{{- $annotations := last . }}
{{- $ := first . }}
  # The data has the members' URLs with their scheme, and outlives the release.
  annotations: {{ merge (dict "kvorum/tls-enabled" (toString $.Values.tls.enabled)) $annotations | toJson }}
spec:
  accessModes: [ReadWriteOnce]
  {{- with coalesce $.Values.storage.className $.Values.global.storageClass $.Values.global.defaultStorageClass }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests: {storage: {{ $.Values.storage.size }}}
{{- end }}

{{/* The arguments of a restore that choose its data. */}}
{{- define "kvorum.restoreTarget" -}}
{{- range .Values.restore.extraArgs }}
{{- if regexMatch "^(--to-|s3://|/)" (toString .) }} {{ . }}{{ end }}
{{- end }}
{{- end }}

{{/*
The members' --initial-root-password-file, with which they serve nobody until authentication is on. A release that runs without it does
not get it here: its cluster may be open, and a restarted member would not be ready before the job has run, which `--wait` starts after the
rollout. It gets the setting from a hook that follows that job: see users.yaml.
*/}}
{{- define "kvorum.rootPasswordFile" -}}
{{- $stored := lookup "v1" "ConfigMap" .Release.Namespace (include "kvorum.fullname" .) -}}
{{- $before := dig "data" "ETCD_INITIAL_ROOT_PASSWORD_FILE" "" $stored -}}
{{- if and .Values.auth.rootSecret (or (not $stored) $before) }}{{ include "kvorum.rootPasswordPath" . }}{{ end -}}
{{- end }}

{{- define "kvorum.rootPasswordPath" -}}
/etc/kvorum/root/password
{{- end }}

{{/* The members' --v2-bridge-prefix, as far as the values show it. An argument overrides the variable, and the last one counts. */}}
{{- define "kvorum.bridgePrefix" -}}
{{- $prefix := "" -}}
{{- range .Values.extraEnv -}}
{{- if eq .name "ETCD_V2_BRIDGE_PREFIX" }}{{ $prefix = .value | default "" | toString }}{{ end -}}
{{- end -}}
{{- $previous := "" -}}
{{- range $argument := .Values.extraArgs | default list | toStrings -}}
{{- if regexMatch "^--?v2-bridge-prefix$" $previous -}}
{{- $prefix = $argument -}}
{{- else if regexMatch "^--?v2-bridge-prefix=" $argument -}}
{{- $prefix = (splitn "=" 2 $argument)._1 -}}
{{- end -}}
{{- $previous = $argument -}}
{{- end -}}
{{- /* Only the kubelet knows the value of a $(VARIABLE). */ -}}
{{- if not (contains "$" $prefix) }}{{ $prefix }}{{ end -}}
{{- end }}

{{- define "kvorum.pod" -}}
automountServiceAccountToken: false
# The variables for a service named kvorum or etcd would be taken for settings.
enableServiceLinks: false
securityContext:
  {{- /* Helm ignores a null in a parent chart's values.yaml, so "" removes a field. */}}
  {{- range $field, $value := .Values.podSecurityContext }}
  {{- if ne (toJson $value) `""` }}
  {{ $field }}: {{ toJson $value }}
  {{- end }}
  {{- end }}
priorityClassName: {{ .Values.priorityClassName | quote }}
serviceAccountName: {{ .Values.serviceAccountName | quote }}
imagePullSecrets:
  {{- range concat .Values.image.pullSecrets (.Values.global.imagePullSecrets | default list) }}
  - {{ kindIs "string" . | ternary (dict "name" .) . | toJson }}
  {{- end }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- end }}

{{- define "kvorum.container" -}}
{{- $repository := .Values.image.repository }}
{{- with .Values.global.imageRegistry }}
{{- $repository = printf "%s/%s" (trimSuffix "/" .) (regexReplaceAll "^([^/]*[.:][^/]*|localhost)/" $repository "") }}
{{- end -}}
image: "{{ $repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- $fullname := include "kvorum.fullname" . }}
{{- /*
Certificates for ten years. The CA is kept, so that a certificate can be issued again without the others: when its secret is missing,
or its names have changed. The secrets are hooks, rendered only when they are issued. So no rollback reinstates a replaced key, and
they outlive the release as the volumes do, also when the values name them as the user's own.
*/}}
{{- if and .Values.tls.enabled (not .Values.tls.serverSecret) }}
{{- $caName := printf "%s-ca" $fullname }}
{{- $stored := (lookup "v1" "Secret" .Release.Namespace $caName).data }}
{{- $ca := "" }}
{{- with $stored }}
{{- $ca = buildCustomCert (get . "tls.crt") (get . "tls.key") }}
{{- else }}
{{- $ca = genCA $caName 3650 }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $caName }}
  labels: {{- include "kvorum.selector" $ | nindent 4 }}
  annotations: {helm.sh/hook: "pre-install,pre-upgrade"}
data: {tls.crt: {{ b64enc $ca.Cert }}, tls.key: {{ b64enc $ca.Key }}}
{{- end }}

{{- $names := list "localhost" $fullname (printf "%s-client" $fullname) }}
{{- range $service := list "%s-client" "%s" "*.%s" }}
{{- range $suffix := list "" ".svc" ".svc.cluster.local" }}
{{- $names = append $names (printf "%s.%s%s" (printf $service $fullname) $.Release.Namespace $suffix) }}
{{- end }}
{{- end }}
{{- $addresses := list "127.0.0.1" }}
{{- range .Values.tls.extraNames }}
{{- if regexMatch "^[0-9.]+$|:" . }}
{{- $addresses = append $addresses . }}
{{- else }}
{{- $names = append $names . }}
{{- end }}
{{- end }}
{{- $subjects := dict
  "server" (dict "addresses" $addresses "names" $names)
  "peer" (dict "addresses" list "names" (list (printf "*.%s" (include "kvorum.domain" .))))
  "client" (dict "addresses" list "names" list) }}

{{- range $use, $subject := $subjects }}
{{- $name := include "kvorum.tlsSecret" (list $ $use) }}
{{- $old := lookup "v1" "Secret" $.Release.Namespace $name }}
{{- if and $old (not $stored) }}
{{- fail (printf "the secret %s exists, but its CA %s does not. Restore that secret. Or, for a new CA, delete the secrets %[3]s-server-tls, %[3]s-peer-tls and %[3]s-client-tls: all clients then need the new files" $name $caName $fullname) }}
{{- end }}
{{- $checksum := list $ca.Cert $subject | toJson | sha256sum }}
{{- if ne $checksum (dig "metadata" "annotations" "checksum/ca-and-names" "" $old) }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}
  labels: {{- include "kvorum.selector" $ | nindent 4 }}
  annotations: {helm.sh/hook: "pre-install,pre-upgrade", checksum/ca-and-names: {{ quote $checksum }}}
{{- $new := genSignedCert (printf "kvorum-%s" $use) $subject.addresses $subject.names 3650 $ca }}
data: {tls.crt: {{ b64enc $new.Cert }}, tls.key: {{ b64enc $new.Key }}, ca.crt: {{ b64enc $ca.Cert }}}
{{- end }}
{{- end }}
{{- end }}

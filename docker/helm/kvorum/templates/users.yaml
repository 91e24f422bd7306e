{{- $fullname := include "kvorum.fullname" . }}
{{- /* The image has no shell, so each command is a container. Each can be repeated. */}}
{{- if and .Values.auth.rootSecret (not .Values.restore.enabled) }}
{{- $add := list "user" "add" "--if-not-exists" "--new-user-password=$(NEW_PASSWORD)" "--" }}
{{- $steps := list
  (dict "args" (append $add "root") "secret" .Values.auth.rootSecret)
  (dict "args" (list "role" "add" "--if-not-exists" "root"))
  (dict "args" (list "user" "grant-role" "root" "root")) }}
{{- range .Values.auth.users }}
{{- $steps = concat $steps (list
  (dict "args" (append $add .name) "secret" .secret)
  (dict "args" (list "role" "add" "--if-not-exists" "--" .name))
  (dict "args" (list "role" "grant-permission" "--prefix" "--" .name .access (replace "$" "$$" .prefix)))
  (dict "args" (list "user" "grant-role" "--" .name .name))) }}
{{- end }}
{{- $grants := list }}
{{- with .Values.auth.v2AnonymousPrefixes }}
{{- $grants = list (dict "args" (list "role" "add" "--if-not-exists" "v2-anonymous")) }}
{{- range . }}
{{- $grants = append $grants (dict "args" (list "role" "grant-permission" "--prefix" "--" "v2-anonymous" "readwrite" (replace "$" "$$" .))) }}
{{- end }}
{{- end }}
{{- $steps = append (concat $steps $grants) (dict "args" (list "auth" "enable")) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $fullname }}-users
  labels: {{- include "kvorum.selector" $ | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    # After the certificates.
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 20
  template:
    metadata:
      labels: {{ toJson $.Values.podLabels }}
      annotations: {{ toJson $.Values.podAnnotations }}
    spec:
      {{- include "kvorum.pod" $ | nindent 6 }}
      restartPolicy: OnFailure
      initContainers:
        {{- range $at, $step := $steps }}
      {{- if eq (add1 $at) (len $steps) }}
      containers:
      {{- end }}
        - name: step-{{ $at }}
          {{- include "kvorum.container" $ | nindent 10 }}
          {{- include "kvorum.jobCommand" $ | nindent 10 }}
          args: {{ toJson $step.args }}
          resources: {{ toJson $.Values.auth.resources }}
          env:
            {{- include "kvorum.jobVariable" $ | nindent 12 }}
            - {name: ETCDCTL_ENDPOINTS, value: "{{ include "kvorum.scheme" $ }}://{{ $fullname }}-client.{{ $.Release.Namespace }}.svc:2379"}
            - {name: ETCDCTL_COMMAND_TIMEOUT, value: 1m}
            - {name: ETCDCTL_USER, value: root}
            - name: ETCDCTL_PASSWORD
              valueFrom:
                secretKeyRef: {name: {{ quote $.Values.auth.rootSecret }}, key: password}
            {{- with $step.secret }}
            - name: NEW_PASSWORD
              valueFrom:
                secretKeyRef: {name: {{ quote . }}, key: password}
            {{- end }}
            {{- if $.Values.tls.enabled }}
            - {name: ETCDCTL_CACERT, value: /etc/kvorum/client/ca.crt}
            - {name: ETCDCTL_CERT, value: /etc/kvorum/client/tls.crt}
            - {name: ETCDCTL_KEY, value: /etc/kvorum/client/tls.key}
            {{- end }}
          volumeMounts:
            - {name: job, mountPath: /job/{{ include "kvorum.currentJob" $ }}, readOnly: true}
            {{- if $.Values.tls.enabled }}
            - {name: client, mountPath: /etc/kvorum/client, readOnly: true}
            {{- end }}
        {{- end }}
      volumes:
        - {name: job, emptyDir: {}}
        {{- if $.Values.tls.enabled }}
        - name: client
          secret: {secretName: {{ include "kvorum.tlsSecret" (list $ "client") }}, defaultMode: 288}
        {{- end }}
{{- end }}
{{- /*
Members read this when their container starts, so it needs no rollout. A hook outlives its release, so one without auth.rootSecret empties it.
*/}}
{{- $storedFile := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-auth-enabled" $fullname) | dig "data" "file" "" }}
{{- $members := lookup "apps/v1" "StatefulSet" .Release.Namespace $fullname }}
{{- if and $storedFile $members (not (contains "KVORUM_DEFAULT_INITIAL_ROOT_PASSWORD_FILE" (toJson $members.spec))) }}
{{- $storedFile = "" }}
---
# A rollback runs no hook, and authentication may have been disabled since. A restarted member would then never be ready.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $fullname }}-auth-enabled
  labels: {{- include "kvorum.selector" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation
data:
  file: ""
{{- end }}
{{- $needsFile := and .Values.auth.rootSecret (not (include "kvorum.rootPasswordFile" .)) }}
{{- $file := ternary (include "kvorum.rootPasswordPath" .) "" (not (empty $needsFile)) }}
{{- if and (ne $file $storedFile) (not .Values.restore.enabled) }}
---
# A release that got auth.rootSecret by an upgrade requires authentication from here on, also after the loss of all volumes.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $fullname }}-auth-enabled
  labels: {{- include "kvorum.selector" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    # Only after the job has enabled authentication.
    helm.sh/hook-weight: "2"
    helm.sh/hook-delete-policy: before-hook-creation
data:
  file: {{ quote $file }}
{{- end }}

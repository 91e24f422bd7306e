{{- $fullname := include "kvorum.fullname" . }}
{{- /* The job for a member. The argument is a list of the root, the member's name and the job's id. */}}
{{- define "kvorum.restoreSpec" }}
{{- $member := index . 1 }}
{{- $id := last . }}
{{- $ := first . }}
  backoffLimit: 2
  template:
    metadata:
      labels: {{ toJson $.Values.podLabels }}
      annotations: {{ toJson $.Values.podAnnotations }}
    spec:
      {{- include "kvorum.pod" $ | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: restore
          {{- include "kvorum.container" $ | nindent 10 }}
          {{- include "kvorum.jobCommand" $ | nindent 10 }}
          args:
            - snapshot
            - restore
            - {{ printf "--archive-dir=%s" $.Values.backup.location | quote }}
            - --data-dir=/var/lib/kvorum/data
            - --name={{ $member }}
            - --initial-cluster={{ include "kvorum.initialCluster" $ }}
            - --initial-cluster-token={{ include "kvorum.domain" $ }}
            - --initial-advertise-peer-urls={{ include "kvorum.scheme" $ }}://{{ $member }}.{{ include "kvorum.domain" $ }}:2380
            {{- if $.Values.restore.identitySecret }}
            - --identity=/etc/kvorum/age/identity
            {{- end }}
            {{- with $.Values.maxLevel }}
            - --max-level={{ . }}
            {{- end }}
            {{- range $.Values.restore.extraArgs }}
            - {{ quote . }}
            {{- end }}
          {{- with $.Values.backup.credentialsSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          env:
            {{- include "kvorum.jobVariable" $ | nindent 12 }}
            {{- if $.Values.backup.caSecret }}
            - {name: AWS_CA_BUNDLE, value: /etc/kvorum/s3/ca.crt}
            {{- end }}
            {{- range $.Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          resources: {{ toJson $.Values.resources }}
          volumeMounts:
            - {name: job, mountPath: /job/{{ $id }}, readOnly: true}
            - {name: data, mountPath: /var/lib/kvorum}
            - {name: tmp, mountPath: /tmp}
            {{- if $.Values.backup.caSecret }}
            - {name: s3, mountPath: /etc/kvorum/s3, readOnly: true}
            {{- end }}
            {{- if $.Values.restore.identitySecret }}
            - {name: age, mountPath: /etc/kvorum/age, readOnly: true}
            {{- end }}
      volumes:
        - {name: job, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
        - name: data
          persistentVolumeClaim: {claimName: data-{{ $member }}}
        {{- with $.Values.backup.caSecret }}
        - name: s3
          secret: {secretName: {{ quote . }}}
        {{- end }}
        {{- with $.Values.restore.identitySecret }}
        - name: age
          secret: {secretName: {{ quote . }}, defaultMode: 288}
        {{- end }}
{{- end }}

{{- if .Values.restore.enabled }}
{{- $id := include "kvorum.currentJob" . }}
{{- range $at := until (int .Values.replicas) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  # A job cannot be changed, so another spec makes another one. Its name has at most 63 characters.
  name: {{ trunc 44 $fullname }}-{{ $at }}-{{ $id }}
  labels: {{- include "kvorum.selector" $ | nindent 4 }}
spec: {{- include "kvorum.restoreSpec" (list $ (printf "%s-%d" $fullname $at) $id) }}
{{- end }}
{{- end }}

{{- /* A StatefulSet without replicas creates no claims. Like its own, these stay when they leave the release. */}}
{{- range $at := until (ternary (int .Values.replicas) 0 .Values.restore.enabled) }}
{{- $claim := printf "data-%s-%d" $fullname $at }}
{{- $found := lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim }}
{{- if dig "metadata" "deletionTimestamp" "" $found }}
{{- fail (printf "the claim %s is being deleted: stop the pod that uses it, and wait until it is gone" $claim) }}
{{- else if not $found }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $claim }}
  labels: {{- include "kvorum.selector" $ | nindent 4 }}
  {{- include "kvorum.claim" (list $ (dict "helm.sh/resource-policy" "keep" "argocd.argoproj.io/sync-options" "Prune=false")) }}
{{- end }}
{{- end }}

{{/*
Helm leaves the jobs of a failed upgrade behind, and one that is still waiting would run whenever it can. So a job's program can start
only while the release's ConfigMap has the job's id in CURRENT_JOB, which every later upgrade and rollback replaces.

Kubernetes cannot compare values, and the image has no shell. Instead, the path of the program leads through /job/$(CURRENT_JOB), and
only /job/ID exists in the container. An outdated job therefore fails, and releases its claim, where a required key would let it wait.
*/}}
{{- define "kvorum.currentJob" -}}
{{- if .Values.restore.enabled -}}
restore-{{ cat (include "kvorum.restoreBegan" .) (include "kvorum.restoreSpec" (list . "member" "id")) | sha256sum | trunc 8 }}
{{- else if .Values.auth.rootSecret -}}
users-{{ toJson .Values.auth | sha256sum | trunc 8 }}
{{- else -}}
none
{{- end -}}
{{- end }}

{{/*
The revision of the release that turned the restore on. A repeated command finds its jobs again, but a later restore with the same
values does not take the finished jobs of an earlier one for its own.
*/}}
{{- define "kvorum.restoreBegan" -}}
{{- if .Values.restore.enabled -}}
{{- $stored := lookup "v1" "ConfigMap" .Release.Namespace (include "kvorum.fullname" .) -}}
{{ dig "metadata" "annotations" "kvorum/restore-began" "" $stored | default .Release.Revision }}
{{- end -}}
{{- end }}

{{- define "kvorum.jobCommand" -}}
command: ["/job/$(CURRENT_JOB)/../../usr/local/bin/kvorumctl"]
{{- end }}

{{- define "kvorum.jobVariable" -}}
- name: CURRENT_JOB
  valueFrom:
    configMapKeyRef: {name: {{ include "kvorum.fullname" . | quote }}, key: CURRENT_JOB, optional: true}
{{- end }}

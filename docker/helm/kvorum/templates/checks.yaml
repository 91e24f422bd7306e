{{- $fullname := include "kvorum.fullname" . }}
{{- /* A service's name is a DNS label, and a pod has a label with the StatefulSet's name and 11 more characters. */}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,51}$" $fullname) }}
{{- fail (printf "the name %s must start with a letter, and have at most 52 lower-case letters, digits and hyphens: set fullnameOverride" $fullname) }}
{{- end }}
{{- if not (or .Values.tls.enabled .Values.peerNetworkTrusted) }}
{{- fail "without TLS, whoever reaches port 2380 can replace members: set peerNetworkTrusted=true if nobody else does" }}
{{- end }}
{{- if and .Values.auth.users (not .Values.auth.rootSecret) }}
{{- fail "auth.users needs auth.rootSecret" }}
{{- end }}
{{- if and .Values.auth.v2AnonymousPrefixes (not .Values.auth.rootSecret) }}
{{- fail "auth.v2AnonymousPrefixes needs auth.rootSecret" }}
{{- end }}
{{- $bridge := include "kvorum.bridgePrefix" . }}
{{- if and $bridge .Values.auth.v2AnonymousPrefixes }}
{{- /* One is enough: while the bridge is being turned on, the members without it need the others. */}}
{{- $opensBridgedKeys := false }}
{{- range .Values.auth.v2AnonymousPrefixes }}
{{- $opensBridgedKeys = or $opensBridgedKeys (hasPrefix $bridge .) (hasPrefix . $bridge) }}
{{- end }}
{{- if not $opensBridgedKeys }}
{{- fail (printf "auth.v2AnonymousPrefixes would open nothing: with --v2-bridge-prefix=%s, it must name the bridged keys, which begin with %[1]s" $bridge) }}
{{- end }}
{{- end }}
{{- if and .Values.restore.enabled (not .Values.backup.location) }}
{{- fail "restore.enabled needs backup.location" }}
{{- end }}
{{- $secrets := list .Values.tls.serverSecret .Values.tls.peerSecret .Values.tls.clientSecret | compact | len }}
{{- if has $secrets (list 1 2) }}
{{- fail "set all of tls.serverSecret, tls.peerSecret and tls.clientSecret, or none" }}
{{- end }}
{{- if and .Values.tls.extraNames (or .Values.tls.serverSecret (not .Values.tls.enabled)) }}
{{- fail "tls.extraNames is only for the server certificate that the chart creates" }}
{{- end }}
{{- if and (ne .Values.tls.peerCommonName "kvorum-peer") (not .Values.tls.peerSecret) }}
{{- fail "tls.peerCommonName needs tls.peerSecret: the certificate that the chart creates has the name kvorum-peer" }}
{{- end }}
{{- if pick .Values.podLabels "app.kubernetes.io/name" "app.kubernetes.io/instance" }}
{{- fail "podLabels cannot have app.kubernetes.io/name or app.kubernetes.io/instance: they select the members" }}
{{- end }}
{{- $flags := list }}
{{- range .Values.extraArgs }}
{{- $flags = append $flags (regexFind "^-[^=]*" (toString .) | trimAll "-") }}
{{- end }}
{{- range .Values.extraEnv }}
{{- $flags = append $flags (regexFind "^(ETCD|KVORUM_DEFAULT)_.*" .name | trimPrefix "ETCD_" | trimPrefix "KVORUM_DEFAULT_" | lower | replace "_" "-") }}
{{- end }}
{{- if has "force-new-cluster" $flags }}
{{- fail "--force-new-cluster in extraArgs or extraEnv would make each member a cluster of its own: use forceNewClusterOn, or `kvorum recover` (docs/reference/recovery.md)" }}
{{- end }}
{{- range list "name" "data-dir" "initial-cluster" "initial-advertise-peer-urls" "auto-rejoin" }}
{{- if has . $flags }}
{{- fail (printf "the chart sets --%s: another value in extraArgs or extraEnv could found another cluster" .) }}
{{- end }}
{{- end }}
{{- with .Values.forceNewClusterOn }}
{{- if or $.Values.restore.enabled (not (regexMatch (printf "^%s-[0-%d]$" $fullname (sub $.Values.replicas 1)) (toString .))) }}
{{- fail (printf "forceNewClusterOn must be a member's name, such as %s-0, and excludes restore.enabled" $fullname) }}
{{- end }}
{{- end }}

{{- /* The rest compares with the cluster, which `helm template` and `helm rollback` do not do. */}}
{{- $stored := lookup "v1" "ConfigMap" .Release.Namespace $fullname }}
{{- $forced := dig "data" "ETCD_FORCE_NEW_CLUSTER" "" $stored | eq "true" }}
{{- $earlier := dig "metadata" "annotations" "kvorum/earlier-restore-target" "" $stored }}
{{- if and .Values.restore.enabled $earlier (eq $earlier (include "kvorum.restoreTarget" .)) }}
{{- fail (printf "restore.extraArgs still has the target of an earlier restore (%s), which would drop every write since: set it anew. To use this target again, first upgrade without it" (trim $earlier)) }}
{{- end }}
{{- /* CURRENT_JOB stops only the jobs that have not started yet. */}}
{{- $job := dig "data" "CURRENT_JOB" "" $stored }}
{{- if and (hasPrefix "restore-" $job) (ne $job (include "kvorum.currentJob" .)) }}
{{- range $at := until 5 }}
{{- $name := printf "%s-%d-%s" (trunc 44 $fullname) $at $job }}
{{- if lookup "batch/v1" "Job" $.Release.Namespace $name | dig "status" "ready" 0 }}
{{- fail (printf "the job %s is still restoring a volume: wait until it has ended, or delete it with `kubectl delete job --cascade=foreground`" $name) }}
{{- end }}
{{- end }}
{{- end }}
{{- $ready := lookup "apps/v1" "StatefulSet" .Release.Namespace $fullname | dig "status" "readyReplicas" 0 }}
{{- /* 5 is the schema's maximum of replicas. */}}
{{- range $at := until 5 }}
{{- $member := printf "%s-%d" $fullname $at }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace $member }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s" $member) }}
{{- $tls := dig "metadata" "annotations" "kvorum/tls-enabled" "" $claim }}
{{- if and $tls (ne $tls (toString $.Values.tls.enabled)) }}
{{- fail (printf "tls.enabled cannot change: the volume data-%s is from tls.enabled=%s, and the members would no longer reach each other" $member $tls) }}
{{- end }}
{{- if ge $at (int $.Values.replicas) }}
{{- /* A removed member is never ready. One that is only down is not either, so deleting its claim confirms the removal. */}}
{{- range dig "status" "conditions" list $pod }}
{{- if and (eq .type "Ready") (eq .status "True") }}
{{- fail (printf "%s is still a member: before you lower replicas, remove it with `kvorumctl member remove`, and wait until its pod is not ready" $member) }}
{{- end }}
{{- end }}
{{- with $claim.metadata }}
{{- if not .deletionTimestamp }}
{{- fail (printf "%s still has a volume, and may count for the majority: raise replicas, or remove it with `kvorumctl member remove` and set the volume of %s aside (docs/operations/helm.md, Set a volume aside)" $member .name) }}
{{- end }}
{{- end }}
{{- else if and $forced $ready (not $.Values.forceNewClusterOn) (not $pod) }}
{{- with $claim.metadata }}
{{- if not .deletionTimestamp }}
{{- fail (printf "%s may have data of the old cluster, and could continue that one: check the data of the member that runs, and then set the volume of %s aside (docs/operations/helm.md, Set a volume aside)" $member .name) }}
{{- end }}
{{- end }}
{{- else if and $pod $.Values.tls.enabled }}
{{- $same := false }}
{{- range $container := $pod.spec.containers }}
{{- if has (printf "--peer-cert-allowed-cn=%s" $.Values.tls.peerCommonName) (default list $container.args) }}
{{- range $pod.spec.volumes }}
{{- $same = or $same (and (eq .name "peer") (eq (dig "secret" "secretName" "" .) (include "kvorum.tlsSecret" (list $ "peer")))) }}
{{- end }}
{{- end }}
{{- end }}
{{- if not $same }}
{{- fail (printf "tls.peerSecret and tls.peerCommonName cannot change while %s runs: old and new members would reject each other. Stop all with `kubectl delete statefulset %s --cascade=foreground`, which keeps the volumes" $member $fullname) }}
{{- end }}
{{- end }}
{{- end }}

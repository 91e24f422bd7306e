{{- $fullname := include "kvorum.fullname" . }}
# The list is not part of the pods' template, so that a change of `replicas` restarts no member.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ quote $fullname }}
  labels: {{- include "kvorum.selector" . | nindent 4 }}
  annotations:
    # A target that stays in the values after its restore must not be taken for that of the next one.
    kvorum/earlier-restore-target: {{ ternary "" (include "kvorum.restoreTarget" .) .Values.restore.enabled | quote }}
    kvorum/restore-began: {{ include "kvorum.restoreBegan" . | quote }}
    # Without it, the chart 0.10.0 would take a rollback by `helm upgrade` for an upgrade from 0.9.0, and refuse.
    kvorum/v2-follows-v3: "true"
# Each key is always present. Without server-side apply, Helm would never remove one that a failed upgrade has added.
data:
  ETCD_INITIAL_CLUSTER: {{ include "kvorum.initialCluster" . | quote }}
  ETCD_INITIAL_CLUSTER_STATE: {{ .Values.initialClusterState }}
  ETCD_FORCE_NEW_CLUSTER: {{ empty .Values.forceNewClusterOn | not | quote }}
  ETCD_INITIAL_ROOT_PASSWORD_FILE: {{ include "kvorum.rootPasswordFile" . | quote }}
  CURRENT_JOB: {{ include "kvorum.currentJob" . }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ quote $fullname }}
  labels: {{- include "kvorum.selector" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "kvorum.selector" . | nindent 6 }}
---
{{- $scheme := include "kvorum.scheme" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $fullname }}
  labels: {{- include "kvorum.selector" . | nindent 4 }}
spec:
  serviceName: {{ quote $fullname }}
  {{- with .Values.forceNewClusterOn }}
  # No other member runs meanwhile.
  replicas: 1
  ordinals: {start: {{ splitList "-" . | last }}}
  {{- else }}
  replicas: {{ ternary 0 .Values.replicas .Values.restore.enabled }}
  ordinals: {start: 0}
  {{- end }}
  # All founders have to start before one of them is ready.
  podManagementPolicy: Parallel
  # Client libraries avoid a failed member for a while. Where Kubernetes ignores this pause beside `Parallel`, `preStop` makes it.
  minReadySeconds: 3
  selector:
    matchLabels: {{- include "kvorum.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{ merge (include "kvorum.selector" . | fromYaml) .Values.podLabels | toJson }}
      {{- /* Otherwise the autoscaler would keep the node because of the emptyDir. */}}
      {{- $evictable := dict "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" "tmp" }}
      annotations: {{ merge (dict) (default (dict) .Values.podAnnotations) $evictable | toJson }}
    spec:
      {{- include "kvorum.pod" . | nindent 6 }}
      # Time for a leader to hand over leadership.
      terminationGracePeriodSeconds: 30
      topologySpreadConstraints: {{ toJson .Values.topologySpreadConstraints }}
      {{- if .Values.affinity }}
      affinity: {{ toJson .Values.affinity }}
      {{- else }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "kvorum.selector" . | nindent 20 }}
      {{- end }}
      containers:
        - name: kvorum
          {{- include "kvorum.container" . | nindent 10 }}
          command: [/usr/local/bin/kvorum]
          args:
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/kvorum/data
            - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
            - --advertise-client-urls={{ $scheme }}://$(POD_NAME).{{ include "kvorum.domain" . }}:2379
            - --listen-peer-urls={{ $scheme }}://0.0.0.0:2380
            - --initial-advertise-peer-urls={{ $scheme }}://$(POD_NAME).{{ include "kvorum.domain" . }}:2380
            - --initial-cluster-token={{ include "kvorum.domain" . }}
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --auto-rejoin
            - --enable-v2=false
            {{- if .Values.tls.enabled }}
            - --cert-file=/etc/kvorum/server/tls.crt
            - --key-file=/etc/kvorum/server/tls.key
            {{- if .Values.tls.clientCertAuth }}
            - --client-cert-auth
            - --trusted-ca-file=/etc/kvorum/server/ca.crt
            {{- end }}
            - --peer-cert-file=/etc/kvorum/peer/tls.crt
            - --peer-key-file=/etc/kvorum/peer/tls.key
            - --peer-client-cert-auth
            - --peer-trusted-ca-file=/etc/kvorum/peer/ca.crt
            - {{ printf "--peer-cert-allowed-cn=%s" .Values.tls.peerCommonName | quote }}
            # The common name admits a member. Its address may not resolve to its name yet.
            - --peer-skip-client-san-verification
            {{- else }}
            - --peer-network-trusted
            {{- end }}
            {{- /* After `--reuse-values` from an older chart, there is no `compaction`. */}}
            {{- with $compaction := .Values.compaction }}
            {{- with .retention }}
            - --auto-compaction-mode={{ $compaction.mode | default "periodic" }}
            - {{ printf "--auto-compaction-retention=%v" (kindIs "string" . | ternary . (int64 .)) | quote }}
            {{- end }}
            {{- if .atQuota }}
            - --auto-compaction-at-quota
            {{- end }}
            {{- end }}
            {{- with .Values.backup }}
            {{- if .location }}
            - {{ printf "--archive-dir=%s" .location | quote }}
            - --snapshot-every={{ .every }}
            - --snapshot-keep={{ .keep }}
            - --backup-recipients={{ join "," .recipients }}
            {{- end }}
            {{- end }}
            {{- if .Values.audit.enabled }}
            - --audit-log-path=stdout
            - {{ printf "--audit-log-read-prefixes=%s" (join "," .Values.audit.readPrefixes | replace "$" "$$") | quote }}
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          {{- with .Values.backup.credentialsSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            # By key, so that a member does not start without the list: it would found a cluster of its own.
            {{- range list "ETCD_INITIAL_CLUSTER" "ETCD_INITIAL_CLUSTER_STATE" }}
            - name: {{ . }}
              valueFrom:
                configMapKeyRef: {name: {{ quote $fullname }}, key: {{ . }}}
            {{- end }}
            {{- if .Values.forceNewClusterOn }}
            # Read at each start of the container, so it ends before the others return, and not only when this pod is replaced.
            - name: ETCD_FORCE_NEW_CLUSTER
              valueFrom:
                configMapKeyRef: {name: {{ quote $fullname }}, key: ETCD_FORCE_NEW_CLUSTER, optional: true}
            {{- end }}
            {{- if .Values.auth.rootSecret }}
            - name: ETCD_INITIAL_ROOT_PASSWORD_FILE
              valueFrom:
                configMapKeyRef: {name: {{ quote $fullname }}, key: ETCD_INITIAL_ROOT_PASSWORD_FILE, optional: true}
            # It counts while the previous variable is empty.
            - name: KVORUM_DEFAULT_INITIAL_ROOT_PASSWORD_FILE
              valueFrom:
                configMapKeyRef: {name: "{{ $fullname }}-auth-enabled", key: file, optional: true}
            {{- end }}
            {{- with .Values.maxLevel }}
            - {name: ETCD_MAX_LEVEL, value: {{ quote . }}}
            {{- end }}
            {{- if .Values.backup.caSecret }}
            - {name: AWS_CA_BUNDLE, value: /etc/kvorum/s3/ca.crt}
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          {{- if semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version }}
          # The service stops sending new connections before the member stops taking them.
          lifecycle:
            preStop: {sleep: {seconds: 3}}
          {{- end }}
          # It answers from the start of the process, also while the member waits or catches up.
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            timeoutSeconds: 15
            failureThreshold: 8
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 15
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kvorum}
            - {name: tmp, mountPath: /tmp}
            {{- if .Values.auth.rootSecret }}
            - {name: root, mountPath: /etc/kvorum/root, readOnly: true}
            {{- end }}
            {{- if .Values.backup.caSecret }}
            - {name: s3, mountPath: /etc/kvorum/s3, readOnly: true}
            {{- end }}
            {{- if .Values.tls.enabled }}
            - {name: server, mountPath: /etc/kvorum/server, readOnly: true}
            - {name: peer, mountPath: /etc/kvorum/peer, readOnly: true}
            {{- end }}
      volumes:
        # The tools unpack snapshots in /tmp, which may be larger than the memory.
        - {name: tmp, emptyDir: {}}
        {{- if .Values.auth.rootSecret }}
        # A member whose data has users also starts without the secret.
        - name: root
          secret: {secretName: {{ quote .Values.auth.rootSecret }}, defaultMode: 288, optional: true}
        {{- end }}
        {{- with .Values.backup.caSecret }}
        - name: s3
          secret: {secretName: {{ quote . }}}
        {{- end }}
        {{- if .Values.tls.enabled }}
        # 288 is 0440, which not every reader of YAML takes for octal.
        - name: server
          secret: {secretName: {{ include "kvorum.tlsSecret" (list . "server") }}, defaultMode: 288}
        - name: peer
          secret: {secretName: {{ include "kvorum.tlsSecret" (list . "peer") }}, defaultMode: 288}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        {{- include "kvorum.claim" (list . dict) | nindent 6 }}

# Three members in Kubernetes: `kubectl apply --filename docker/kubernetes/stateful-set.yaml`, then
#
#   kubectl exec kvorum-0 -- kvorum health --endpoint http://127.0.0.1:2379
#
# Clients use http://kvorum-client.NAMESPACE.svc:2379. Build the image with docker/Dockerfile. For TLS, mount
# certificates from a secret and use https in the URLs.
apiVersion: v1
kind: Service
metadata:
  name: kvorum
  labels: {app: kvorum}
spec:
  # Members must resolve each other's names before they are ready, because they become ready only as a cluster.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: kvorum}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
---
apiVersion: v1
kind: Service
metadata:
  name: kvorum-client
  labels: {app: kvorum}
spec:
  selector: {app: kvorum}
  ports:
    - {name: client, port: 2379}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvorum
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: kvorum}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvorum
  labels: {app: kvorum}
spec:
  serviceName: kvorum
  replicas: 3
  # All founders have to start before one of them is ready.
  podManagementPolicy: Parallel
  # Client libraries avoid a failed member for a while. Where Kubernetes ignores this pause beside `Parallel`, `preStop` makes it.
  minReadySeconds: 3
  selector:
    matchLabels: {app: kvorum}
  template:
    metadata:
      labels: {app: kvorum}
      annotations:
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: tmp
        prometheus.io/scrape: "true"
        prometheus.io/port: "2381"
    spec:
      # Time for a leader to hand over leadership.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: kvorum}
      containers:
        - name: kvorum
          image: kvorum
          imagePullPolicy: IfNotPresent
          args:
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/kvorum/data
            - --listen-client-urls=http://0.0.0.0:2379
            - --advertise-client-urls=http://$(POD_NAME).kvorum.$(POD_NAMESPACE).svc:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            - --initial-advertise-peer-urls=http://$(POD_NAME).kvorum:2380
            - --initial-cluster=kvorum-0=http://kvorum-0.kvorum:2380,kvorum-1=http://kvorum-1.kvorum:2380,kvorum-2=http://kvorum-2.kvorum:2380
            - --initial-cluster-token=kvorum
            # After the first start, change this to `existing`. To replace a member that has lost its volume, remove it from
            # the cluster, add it again, and delete the pod.
            - --initial-cluster-state=new
            - --listen-metrics-urls=http://0.0.0.0:2381
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # The service stops sending new connections before the member stops taking them. Before Kubernetes 1.30, remove this.
          lifecycle:
            preStop: {sleep: {seconds: 3}}
          startupProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            timeoutSeconds: 15
            failureThreshold: 8
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            timeoutSeconds: 15
            failureThreshold: 3
          resources:
            requests: {cpu: 200m, memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kvorum}
            - {name: tmp, mountPath: /tmp}
      volumes:
        # The tools unpack snapshots in /tmp, which may be larger than the memory.
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}

# A static pod that replaces the etcd of kubeadm, on a cluster with a single control-plane node. With several of them, each
# node would continue with data of its own. docs/operations/swap-platforms.md swaps any number of nodes in place.
#
# Replace 10.0.1.10 with the machine's address and control-plane with its name, and import the image into containerd. Then,
# as root:
#
# 1. Move /etc/kubernetes/manifests/etcd.yaml to another directory, and wait until etcd has stopped.
# 2. Convert its data into a new directory:
#
#      kvorumctl snapshot restore --from-data-dir /var/lib/etcd --data-dir /var/lib/kvorum-pod/data --name control-plane \
#        --initial-cluster control-plane=https://10.0.1.10:2380 --initial-advertise-peer-urls https://10.0.1.10:2380 \
#        --bump-revision=0 --keep-leases
#
# 3. Copy this file to /etc/kubernetes/manifests/etcd.yaml. It uses kubeadm's certificates.
#
# From then on, upgrade with `kubeadm upgrade apply --etcd-upgrade=false`. Otherwise kubeadm may start etcd again, with the
# data from before the conversion.
apiVersion: v1
kind: Pod
metadata:
  name: etcd
  namespace: kube-system
  labels: {component: etcd, tier: control-plane}
  annotations:
    kubeadm.kubernetes.io/etcd.advertise-client-urls: https://10.0.1.10:2379
spec:
  hostNetwork: true
  priorityClassName: system-node-critical
  terminationGracePeriodSeconds: 30
  securityContext:
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: etcd
      image: kvorum
      imagePullPolicy: IfNotPresent
      command:
        - kvorum
        - --advertise-client-urls=https://10.0.1.10:2379
        - --cert-file=/etc/kubernetes/pki/etcd/server.crt
        - --client-cert-auth=true
        - --data-dir=/var/lib/kvorum/data
        - --feature-gates=InitialCorruptCheck=true
        - --initial-advertise-peer-urls=https://10.0.1.10:2380
        - --initial-cluster=control-plane=https://10.0.1.10:2380
        - --key-file=/etc/kubernetes/pki/etcd/server.key
        - --listen-client-urls=https://127.0.0.1:2379,https://10.0.1.10:2379
        - --listen-metrics-urls=http://127.0.0.1:2381
        - --listen-peer-urls=https://10.0.1.10:2380
        - --name=control-plane
        - --peer-cert-file=/etc/kubernetes/pki/etcd/peer.crt
        - --peer-client-cert-auth=true
        - --peer-key-file=/etc/kubernetes/pki/etcd/peer.key
        - --peer-trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
        - --trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
        - --watch-progress-notify-interval=5s
      startupProbe:
        httpGet: {host: 127.0.0.1, path: /readyz, port: 2381}
        failureThreshold: 24
        timeoutSeconds: 15
      livenessProbe:
        httpGet: {host: 127.0.0.1, path: /livez, port: 2381}
        failureThreshold: 8
        timeoutSeconds: 15
      readinessProbe:
        httpGet: {host: 127.0.0.1, path: /readyz, port: 2381}
        failureThreshold: 3
        timeoutSeconds: 15
      resources:
        requests: {cpu: 100m, memory: 100Mi}
      securityContext:
        # Only root can read kubeadm's keys.
        runAsUser: 0
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: data, mountPath: /var/lib/kvorum}
        - {name: tmp, mountPath: /tmp}
        - {name: certificates, mountPath: /etc/kubernetes/pki/etcd, readOnly: true}
  volumes:
    # The tools unpack snapshots in /tmp, which may be larger than the memory.
    - {name: tmp, emptyDir: {}}
    - name: data
      # Not that of the Debian package, which belongs to another user.
      hostPath: {path: /var/lib/kvorum-pod, type: DirectoryOrCreate}
    - name: certificates
      hostPath: {path: /etc/kubernetes/pki/etcd, type: Directory}

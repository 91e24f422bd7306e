# Turns on TLS for compose.yaml. docker/secure-cluster adds this file: see docs/operations/compose.md#turn-on-tls.
#
# Members prove who they are with certificates, and clients with passwords. The peer port is 2382, so that a cluster with
# data can also keep its plain port 2380 while it changes over.

x-tls: &tls
  ETCD_INITIAL_CLUSTER: infra0=https://infra0:2382,infra1=https://infra1:2382,infra2=https://infra2:2382
  ETCD_LISTEN_PEER_URLS: https://0.0.0.0:2382
  ETCD_CERT_FILE: /certs/server.pem
  ETCD_KEY_FILE: /certs/server-key.pem
  ETCD_PEER_CERT_FILE: /certs/peer.pem
  ETCD_PEER_KEY_FILE: /certs/peer-key.pem
  ETCD_PEER_TRUSTED_CA_FILE: /certs/ca.pem
  ETCD_PEER_CLIENT_CERT_AUTH: "true"
  ETCD_PEER_CERT_ALLOWED_CN: peer
  # For kvorumctl in the members' containers.
  ETCDCTL_CACERT: /certs/ca.pem

services:
  infra0:
    environment:
      <<: *tls
      ETCD_INITIAL_ADVERTISE_PEER_URLS: https://infra0:2382
      ETCD_LISTEN_CLIENT_URLS: https://0.0.0.0:2379
      ETCD_ADVERTISE_CLIENT_URLS: "https://${KVORUM_ADVERTISE_HOST:-172.30.79.10}:2379"
    volumes: ["certs:/certs:ro"]

  infra1:
    environment:
      <<: *tls
      ETCD_INITIAL_ADVERTISE_PEER_URLS: https://infra1:2382
      ETCD_LISTEN_CLIENT_URLS: https://0.0.0.0:2379,https://0.0.0.0:22379
      ETCD_ADVERTISE_CLIENT_URLS: "https://${KVORUM_ADVERTISE_HOST:-172.30.79.11}:22379"
    volumes: ["certs:/certs:ro"]

  infra2:
    environment:
      <<: *tls
      ETCD_INITIAL_ADVERTISE_PEER_URLS: https://infra2:2382
      ETCD_LISTEN_CLIENT_URLS: https://0.0.0.0:2379,https://0.0.0.0:32379
      ETCD_ADVERTISE_CLIENT_URLS: "https://${KVORUM_ADVERTISE_HOST:-172.30.79.12}:32379"
    volumes: ["certs:/certs:ro"]

  # Creates the certificates in the folder `certs`, and copies the members' files into their volume, with the hash of root's
  # password if that folder has one. It runs as root, because the folder belongs to you and the volume to the members' user.
  tls-init:
    image: "${KVORUM_IMAGE:-kvorum}"
    profiles: ["tls-init"]
    pull_policy: never
    user: "0"
    network_mode: none
    read_only: true
    cap_drop: ["ALL"]
    cap_add: ["CHOWN", "DAC_OVERRIDE"]
    security_opt: ["no-new-privileges:true"]
    command:
      - kvorumctl
      - tls
      - init
      - --dir=/certs
      - --member-dir=/var/lib/kvorum
      - "--hosts=infra0,infra1,infra2,172.30.79.10,172.30.79.11,172.30.79.12,${KVORUM_ADVERTISE_HOST:-localhost}"
    # At this path, an empty volume gets the members' user as its owner.
    volumes: ["./certs:/certs:z", "certs:/var/lib/kvorum"]

  prometheus:
    command: ["--config.file=/etc/prometheus/prometheus-tls.yaml", "--storage.tsdb.path=/prometheus/data"]
    volumes: ["./certs/ca.pem:/ca.pem:ro,z"]

volumes:
  certs:

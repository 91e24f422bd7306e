# Follows compose.tls.yaml while docker/secure-cluster changes a cluster to TLS. The members then also accept plain connections.

services:
  infra0:
    environment:
      ETCD_LISTEN_PEER_URLS: https://0.0.0.0:2382,http://0.0.0.0:2380
      ETCD_LISTEN_CLIENT_URLS: https://0.0.0.0:2379,http://0.0.0.0:2379
      ETCD_ADVERTISE_CLIENT_URLS: "http://${KVORUM_ADVERTISE_HOST:-172.30.79.10}:2379"

  infra1:
    environment:
      ETCD_LISTEN_PEER_URLS: https://0.0.0.0:2382,http://0.0.0.0:2380
      ETCD_LISTEN_CLIENT_URLS: https://0.0.0.0:2379,https://0.0.0.0:22379,http://0.0.0.0:2379,http://0.0.0.0:22379
      ETCD_ADVERTISE_CLIENT_URLS: "http://${KVORUM_ADVERTISE_HOST:-172.30.79.11}:22379"

  infra2:
    environment:
      ETCD_LISTEN_PEER_URLS: https://0.0.0.0:2382,http://0.0.0.0:2380
      ETCD_LISTEN_CLIENT_URLS: https://0.0.0.0:2379,https://0.0.0.0:32379,http://0.0.0.0:2379,http://0.0.0.0:32379
      ETCD_ADVERTISE_CLIENT_URLS: "http://${KVORUM_ADVERTISE_HOST:-172.30.79.12}:32379"

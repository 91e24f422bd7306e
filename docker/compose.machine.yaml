# One member of a cluster that has a machine for each member. `kvorumctl cluster init` gives every machine this file as compose.yaml,
# and writes its settings beside it. docs/operations/compose-machines.md has the steps. It needs Compose 2.23.1 or newer.
#
# Give the member its settings as variables, and never under `command:`, which `docker compose run member restore` replaces.

# The volumes keep their names if the folder is moved. The cluster on one machine is usually the project `kvorum`.
name: kvorum-machine

x-service: &service
  restart: unless-stopped
  # Peers compare a connection's source address with its certificate, and Docker's proxy would rewrite that address.
  network_mode: host
  security_opt: ["no-new-privileges:true"]
  logging:
    driver: json-file
    options: {max-size: 20m, max-file: "5"}

services:
  member:
    <<: *service
    image: "${KVORUM_IMAGE:-kvorum}"
    read_only: true
    cap_drop: ["ALL"]
    # Time for a leader to hand over leadership.
    stop_grace_period: 30s
    healthcheck:
      test: ["CMD", "/usr/local/bin/kvorum", "health", "--endpoint", "http://127.0.0.1:2381"]
      interval: 5s
      timeout: 6s
      start_period: 30s
      retries: 3
    environment:
      ETCD_NAME: "${KVORUM_NAME:?set it in .env to the name of this member, such as node1}"
      ETCD_INITIAL_ADVERTISE_PEER_URLS: "https://${KVORUM_ADVERTISE_HOST:?set it in .env to the IP address or host name of this machine}:2380"
      ETCD_ADVERTISE_CLIENT_URLS: "https://${KVORUM_ADVERTISE_HOST:-}:2379"
      ETCD_INITIAL_CLUSTER: "${KVORUM_INITIAL_CLUSTER:?set it in .env to NAME=https://ADDRESS:2380 for each member, separated by commas}"
      ETCD_INITIAL_CLUSTER_STATE: "${KVORUM_INITIAL_CLUSTER_STATE:-new}"
      # Each cluster needs its own token, and already has its own list.
      ETCD_INITIAL_CLUSTER_TOKEN: "${KVORUM_INITIAL_CLUSTER_TOKEN:-${KVORUM_INITIAL_CLUSTER:-}}"
      # A new or restored cluster may have no users, so only this machine reaches the keys until you set the variable.
      ETCD_LISTEN_CLIENT_URLS: "https://${KVORUM_BIND_ADDRESS:-127.0.0.1}:2379"
      ETCD_LISTEN_PEER_URLS: https://0.0.0.0:2380
      # These have only probes and metrics. Prometheus and restart-member use the second, also while the client port is closed.
      ETCD_LISTEN_METRICS_URLS: http://127.0.0.1:2381,https://0.0.0.0:2382
      # Members prove who they are with certificates, and clients with passwords.
      ETCD_CERT_FILE: /certs/server.pem
      ETCD_KEY_FILE: /certs/server-key.pem
      ETCD_PEER_CERT_FILE: /certs/peer.pem
      ETCD_PEER_KEY_FILE: /certs/peer-key.pem
      ETCD_PEER_TRUSTED_CA_FILE: /certs/ca.pem
      ETCD_PEER_CLIENT_CERT_AUTH: "true"
      ETCD_PEER_CERT_ALLOWED_CN: peer
      # Set it to true if the members reach each other through NAT.
      ETCD_PEER_SKIP_CLIENT_SAN_VERIFICATION: "${KVORUM_PEER_SKIP_CLIENT_SAN_VERIFICATION:-}"
      # The options of the cluster on one machine: docs/operations/compose.md#settings.
      ETCD_AUTO_REPLACE: "${KVORUM_AUTO_REJOIN:-true}"
      ETCD_AUTO_REJOIN: "${KVORUM_AUTO_REJOIN:-}"
      ETCD_AUTO_COMPACTION_RETENTION: "${KVORUM_AUTO_COMPACTION_RETENTION:-}"
      ETCD_AUTO_COMPACTION_AT_QUOTA: "${KVORUM_AUTO_COMPACTION_AT_QUOTA:-}"
      ETCD_MAX_LEVEL: "${KVORUM_MAX_LEVEL:-}"
      ETCD_ARCHIVE_DIR: "${KVORUM_ARCHIVE_DIR:-}"
      ETCD_SNAPSHOT_EVERY: "${KVORUM_SNAPSHOT_EVERY:-}"
      ETCD_SNAPSHOT_KEEP: "${KVORUM_SNAPSHOT_KEEP:-}"
      ETCD_BACKUP_RECIPIENTS: "${KVORUM_BACKUP_RECIPIENTS:-}"
      ETCD_AUDIT_LOG_PATH: "${KVORUM_AUDIT_LOG_PATH:-}"
      ETCD_AUDIT_LOG_READ_PREFIXES: "${KVORUM_AUDIT_LOG_READ_PREFIXES:-}"
      AWS_ACCESS_KEY_ID:
      AWS_SECRET_ACCESS_KEY:
      AWS_SESSION_TOKEN:
      AWS_REGION:
      AWS_ENDPOINT_URL:
      # For kvorumctl in this container, with v3 and with v2.
      ETCDCTL_CACERT: /certs/ca.pem
      ETCDCTL_CA_FILE: /certs/ca.pem
    volumes:
      - "data:/var/lib/kvorum"
      - "backups:/backups"
      # The tools unpack snapshots here. Those may be larger than the memory, so it is no tmpfs.
      - "tmp:/tmp"
      # The option `z` labels the files for SELinux, and has no effect elsewhere.
      - "./certs:/certs:ro,z"
      # Docker's copy would lack a machine that is appended later, when this member cannot restart without losing the quorum.
      - "/etc/hosts:/etc/hosts:ro"

  # Neither of these two asks for a password, so both stay on loopback, whatever KVORUM_BIND_ADDRESS is.
  prometheus:
    <<: *service
    image: "${PROMETHEUS_IMAGE:-docker.io/prom/prometheus:v3.5.0}"
    profiles: ["monitoring"]
    command: ["--config.file=/prometheus.yaml", "--storage.tsdb.path=/prometheus/data", "--web.listen-address=127.0.0.1:9090"]
    configs: [{source: prometheus, target: /prometheus.yaml}]
    # Compose recreates a container when a label changes, but not when the content of a config does.
    labels: {kvorum.members: "${KVORUM_INITIAL_CLUSTER:-}"}
    volumes:
      - "prometheus:/prometheus"
      - "./prometheus:/etc/prometheus:ro,z"
      - {type: bind, source: ./certs/ca.pem, target: /ca.pem, read_only: true, bind: {create_host_path: false}}

  grafana:
    <<: *service
    image: "${GRAFANA_IMAGE:-docker.io/grafana/grafana:12.1.0}"
    profiles: ["monitoring"]
    # The data source has this name.
    extra_hosts: ["prometheus:127.0.0.1"]
    environment:
      GF_SERVER_HTTP_ADDR: 127.0.0.1
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /var/lib/grafana/dashboards/kvorum.json
    volumes:
      - "grafana:/var/lib/grafana"
      - "./grafana/dashboards:/var/lib/grafana/dashboards:ro,z"
      - "./grafana/provisioning/dashboards:/etc/grafana/provisioning/dashboards:ro,z"
      - "./grafana/provisioning/datasources:/etc/grafana/provisioning/datasources:ro,z"

configs:
  # Neither Compose nor Prometheus can split the member list. So there is a target for each of the seven possible voters.
  # Target N skips N entries of the list, and takes the host of the next one. Targets beyond the list are dropped.
  prometheus:
    content: |
      global: {scrape_interval: 10s, evaluation_interval: 10s}
      rule_files: [/etc/prometheus/alerts.yaml]
      scrape_configs:
        - job_name: etcd
          scheme: https
          tls_config: {ca_file: /ca.pem}
          static_configs:
            - targets: ["0", "1", "2", "3", "4", "5", "6"]
              labels: {__tmp_members: "${KVORUM_INITIAL_CLUSTER:-}"}
          relabel_configs:
            - source_labels: [__address__, __tmp_members]
              regex: '(0|1[^,]+,|2([^,]+,){2}|3([^,]+,){3}|4([^,]+,){4}|5([^,]+,){5}|6([^,]+,){6})[^,]+//(?P<host>[^,]+):2380.*'
              target_label: __address__
              replacement: "$${host}:2382"
            - {source_labels: [__address__], regex: '\d', action: drop}

volumes:
  data:
  backups:
  tmp:
  prometheus:
  grafana:

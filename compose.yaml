# A cluster of three members. Start it with `docker compose up -d --build`. For later starts, leave out `--build`,
# because a new image restarts all members at once. Check it with:
#
#   etcdctl --endpoints=http://127.0.0.1:2379,http://127.0.0.1:22379,http://127.0.0.1:32379 endpoint status -w table
#
# The console is at http://127.0.0.1:2379/ui/. Members advertise their fixed addresses in the network of the containers,
# which other containers and this machine can both reach. docs/operations/compose.md#connect-clients says
# what to set with Docker Desktop or rootless Docker.
#
# The file works with Compose v2 and docker-compose 1.29. Set BUILDER_IMAGE and RUNTIME_IMAGE to use other base images.
# To use an image that you already have, name it in KVORUM_IMAGE, and run `docker compose up -d --no-build`.
#
# The members have no TLS and no users, so all ports are published on loopback only. KVORUM_BIND_ADDRESS=0.0.0.0 opens
# all but Grafana's to everybody who can reach this machine. docker/secure-cluster turns on TLS and users.
# docs/operations/compose.md has the steps for backups and upgrades.

x-member: &member
  image: "${KVORUM_IMAGE:-kvorum}"
  restart: unless-stopped
  # The member writes only to its volumes, and needs no root privileges. The one at /tmp is for the tools, which
  # unpack snapshots there. Those may be larger than the memory, so it is no tmpfs.
  read_only: true
  cap_drop: ["ALL"]
  security_opt: ["no-new-privileges:true"]
  # Time for a leader to hand over leadership.
  stop_grace_period: 30s
  healthcheck:
    # The metrics listener needs no certificate, even if the others do.
    test: ["CMD", "/usr/local/bin/kvorum", "health", "--endpoint", "http://127.0.0.1:2381"]
    interval: 2s
    timeout: 6s
    start_period: 30s
    retries: 3

x-cluster: &cluster
  ETCD_INITIAL_CLUSTER: infra0=http://infra0:2380,infra1=http://infra1:2380,infra2=http://infra2:2380
  ETCD_INITIAL_CLUSTER_STATE: "${KVORUM_INITIAL_CLUSTER_STATE:-new}"
  ETCD_INITIAL_CLUSTER_TOKEN: kvorum-compose
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  ETCD_LISTEN_METRICS_URLS: http://127.0.0.1:2381
  # A member that has lost its volume replaces itself, so the first start needs all three. With KVORUM_AUTO_REJOIN=false,
  # you replace such a member yourself. With KVORUM_AUTO_REJOIN=true, additional members can also join without `member add`.
  ETCD_AUTO_REPLACE: "${KVORUM_AUTO_REJOIN:-true}"
  # These are off unless you set the variables: docs/operations/compose.md#change-an-option.
  # Without compaction, v3's history grows until the NOSPACE alarm. A value such as 8h deletes older revisions.
  ETCD_AUTO_COMPACTION_RETENTION: "${KVORUM_AUTO_COMPACTION_RETENTION:-}"
  # With true, history that nears the quota is deleted before its retention ends.
  ETCD_AUTO_COMPACTION_AT_QUOTA: "${KVORUM_AUTO_COMPACTION_AT_QUOTA:-}"
  ETCD_MAX_LEVEL: "${KVORUM_MAX_LEVEL:-}"
  ETCD_ARCHIVE_DIR: "${KVORUM_ARCHIVE_DIR:-}"
  ETCD_SNAPSHOT_EVERY: "${KVORUM_SNAPSHOT_EVERY:-}"
  ETCD_SNAPSHOT_KEEP: "${KVORUM_SNAPSHOT_KEEP:-}"
  ETCD_BACKUP_RECIPIENTS: "${KVORUM_BACKUP_RECIPIENTS:-}"
  ETCD_AUTO_REJOIN: "${KVORUM_AUTO_REJOIN:-}"
  # The peer ports are not published, but containers in this network can reach them.
  ETCD_PEER_NETWORK_TRUSTED: "${KVORUM_AUTO_REJOIN:-}"
  ETCD_AUDIT_LOG_PATH: "${KVORUM_AUDIT_LOG_PATH:-}"
  ETCD_AUDIT_LOG_READ_PREFIXES: "${KVORUM_AUDIT_LOG_READ_PREFIXES:-}"
  AWS_ACCESS_KEY_ID:
  AWS_SECRET_ACCESS_KEY:
  AWS_SESSION_TOKEN:
  AWS_REGION:
  AWS_ENDPOINT_URL:

services:
  infra0:
    <<: *member
    # This service builds or pulls the image for all three. Several builds of it at the same time would collide, and a
    # pull by the others would fail before the first build.
    build:
      context: .
      dockerfile: docker/Dockerfile
      args:
        BUILDER_IMAGE: "${BUILDER_IMAGE:-docker.io/library/rust:1.100-bookworm}"
        RUNTIME_IMAGE: "${RUNTIME_IMAGE:-gcr.io/distroless/cc-debian13}"
    environment:
      <<: *cluster
      ETCD_NAME: infra0
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://infra0:2380
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
      ETCD_ADVERTISE_CLIENT_URLS: "http://${KVORUM_ADVERTISE_HOST:-172.30.79.10}:2379"
    networks: {default: {ipv4_address: "172.30.79.10"}}
    ports: ["${KVORUM_BIND_ADDRESS:-127.0.0.1}:2379:2379"]
    volumes: ["infra0:/var/lib/kvorum", "infra0-tmp:/tmp", "backups:/backups"]

  infra1:
    <<: *member
    depends_on: [infra0]
    pull_policy: never
    environment:
      <<: *cluster
      ETCD_NAME: infra1
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://infra1:2380
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379,http://0.0.0.0:22379
      ETCD_ADVERTISE_CLIENT_URLS: "http://${KVORUM_ADVERTISE_HOST:-172.30.79.11}:22379"
    networks: {default: {ipv4_address: "172.30.79.11"}}
    ports: ["${KVORUM_BIND_ADDRESS:-127.0.0.1}:22379:2379"]
    volumes: ["infra1:/var/lib/kvorum", "infra1-tmp:/tmp", "backups:/backups"]

  infra2:
    <<: *member
    depends_on: [infra0]
    pull_policy: never
    environment:
      <<: *cluster
      ETCD_NAME: infra2
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://infra2:2380
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379,http://0.0.0.0:32379
      ETCD_ADVERTISE_CLIENT_URLS: "http://${KVORUM_ADVERTISE_HOST:-172.30.79.12}:32379"
    networks: {default: {ipv4_address: "172.30.79.12"}}
    ports: ["${KVORUM_BIND_ADDRESS:-127.0.0.1}:32379:2379"]
    volumes: ["infra2:/var/lib/kvorum", "infra2-tmp:/tmp", "backups:/backups"]

  # `docker compose --profile monitoring up -d` also starts Prometheus with etcd's alerts (port 9090) and Grafana with
  # the dashboard (port 3000). The option `z` labels their files for SELinux, and has no effect elsewhere.
  prometheus:
    image: "${PROMETHEUS_IMAGE:-docker.io/prom/prometheus:v3.5.0}"
    profiles: ["monitoring"]
    restart: unless-stopped
    command: ["--config.file=/etc/prometheus/prometheus.yaml", "--storage.tsdb.path=/prometheus/data"]
    ports: ["${KVORUM_BIND_ADDRESS:-127.0.0.1}:9090:9090"]
    volumes: ["./docker/prometheus:/etc/prometheus:ro,z", "prometheus:/prometheus"]

  grafana:
    image: "${GRAFANA_IMAGE:-docker.io/grafana/grafana:13.2.3}"
    profiles: ["monitoring"]
    restart: unless-stopped
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /var/lib/grafana/dashboards/kvorum.json
    # Grafana's administrator starts with the password `admin`. Change it before you set this variable.
    ports: ["${KVORUM_GRAFANA_BIND_ADDRESS:-127.0.0.1}:3000:3000"]
    volumes:
      - "grafana:/var/lib/grafana"
      - "./docker/grafana/dashboards:/var/lib/grafana/dashboards:ro,z"
      # A mount of the whole folder would hide its other subfolders, and Grafana logs an error for each missing one.
      - "./docker/grafana/provisioning/dashboards:/etc/grafana/provisioning/dashboards:ro,z"
      - "./docker/grafana/provisioning/datasources:/etc/grafana/provisioning/datasources:ro,z"

networks:
  default:
    ipam:
      # Other containers get addresses from the upper half.
      config: [{subnet: 172.30.79.0/24, ip_range: 172.30.79.128/25}]

volumes:
  infra0:
  infra1:
  infra2:
  infra0-tmp:
  infra1-tmp:
  infra2-tmp:
  backups:
  prometheus:
  grafana:

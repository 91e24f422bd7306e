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
# Flags go into .env, such as ETCD_QUOTA_BACKEND_BYTES=8GiB. docs/operations/compose.md has the steps, also for backups and upgrades.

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

# A name without a value gets the one in .env, or stays unset. `env_file` would need that file to exist, and pass on all its secrets.
# The list has every flag except those for a member's identity, addresses, directories and certificates, which these files set.
x-flags: &flags {
  ETCD_ARCHIVE_DIR, ETCD_AUDIT_LOG_PATH, ETCD_AUDIT_LOG_READ_PREFIXES, ETCD_AUDIT_LOG_ROTATION_CONFIG_JSON, ETCD_AUTH_TOKEN,
  ETCD_AUTH_TOKEN_TTL, ETCD_AUTO_COMPACTION_AT_QUOTA, ETCD_AUTO_COMPACTION_MODE, ETCD_AUTO_COMPACTION_RETENTION, ETCD_AUTO_DISARM,
  ETCD_AUTO_REJOIN, ETCD_AUTO_REPLACE, ETCD_AUTO_TLS, ETCD_BACKEND_BATCH_INTERVAL, ETCD_BACKEND_BATCH_LIMIT,
  ETCD_BACKEND_BBOLT_FREELIST_TYPE, ETCD_BACKUP_RECIPIENTS, ETCD_BCRYPT_COST, ETCD_BOOTSTRAP_DEFRAG_THRESHOLD_MEGABYTES, ETCD_CIPHER_SUITES,
  ETCD_CLIENT_CERT_ALLOWED_CN, ETCD_CLIENT_CERT_ALLOWED_HOSTNAME, ETCD_CLIENT_CERT_AUTH, ETCD_CLIENT_CERT_FILE, ETCD_CLIENT_CRL_FILE,
  ETCD_CLIENT_KEY_FILE, ETCD_COMPACTION_BATCH_LIMIT, ETCD_COMPACTION_SLEEP_INTERVAL, ETCD_COMPACT_HASH_CHECK_TIME, ETCD_CORRUPT_CHECK_TIME,
  ETCD_CORS, ETCD_DATABASE_MEMORY, ETCD_DEBUG, ETCD_DISTRIBUTED_TRACING_ADDRESS, ETCD_DISTRIBUTED_TRACING_SAMPLING_RATE,
  ETCD_DISTRIBUTED_TRACING_SERVICE_NAME, ETCD_DOWNGRADE_CHECK_TIME, ETCD_ELECTION_TIMEOUT, ETCD_ENABLE_DISTRIBUTED_TRACING,
  ETCD_ENABLE_GRPC_GATEWAY, ETCD_ENABLE_LOG_ROTATION, ETCD_ENABLE_PPROF, ETCD_ENABLE_UI, ETCD_ENABLE_V2,
  ETCD_EXPERIMENTAL_BACKEND_BBOLT_FREELIST_TYPE, ETCD_EXPERIMENTAL_BOOTSTRAP_DEFRAG_THRESHOLD_MEGABYTES,
  ETCD_EXPERIMENTAL_COMPACTION_BATCH_LIMIT, ETCD_EXPERIMENTAL_COMPACTION_SLEEP_INTERVAL, ETCD_EXPERIMENTAL_COMPACT_HASH_CHECK_ENABLED,
  ETCD_EXPERIMENTAL_COMPACT_HASH_CHECK_TIME, ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME, ETCD_EXPERIMENTAL_DISTRIBUTED_TRACING_ADDRESS,
  ETCD_EXPERIMENTAL_DISTRIBUTED_TRACING_SAMPLING_RATE, ETCD_EXPERIMENTAL_DISTRIBUTED_TRACING_SERVICE_NAME,
  ETCD_EXPERIMENTAL_DOWNGRADE_CHECK_TIME, ETCD_EXPERIMENTAL_ENABLE_DISTRIBUTED_TRACING, ETCD_EXPERIMENTAL_ENABLE_LEASE_CHECKPOINT,
  ETCD_EXPERIMENTAL_ENABLE_LEASE_CHECKPOINT_PERSIST, ETCD_EXPERIMENTAL_ENABLE_V2V3, ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK,
  ETCD_EXPERIMENTAL_MAX_LEARNERS, ETCD_EXPERIMENTAL_MEMORY_MLOCK, ETCD_EXPERIMENTAL_PEER_SKIP_CLIENT_SAN_VERIFICATION,
  ETCD_EXPERIMENTAL_SNAPSHOT_CATCHUP_ENTRIES, ETCD_EXPERIMENTAL_SNAPSHOT_CATCH_UP_ENTRIES, ETCD_EXPERIMENTAL_STOP_GRPC_SERVICE_ON_DEFRAG,
  ETCD_EXPERIMENTAL_TXN_MODE_WRITE_WITH_SHARED_BUFFER, ETCD_EXPERIMENTAL_WARNING_APPLY_DURATION,
  ETCD_EXPERIMENTAL_WARNING_UNARY_REQUEST_DURATION, ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL, ETCD_FEATURE_GATES,
  ETCD_GRPC_KEEPALIVE_INTERVAL, ETCD_GRPC_KEEPALIVE_MIN_TIME, ETCD_GRPC_KEEPALIVE_TIMEOUT, ETCD_HEARTBEAT_INTERVAL, ETCD_HOST_WHITELIST,
  ETCD_INITIAL_ELECTION_TICK_ADVANCE, ETCD_INITIAL_ROOT_PASSWORD_FILE, ETCD_LENIENT_REQUESTS, ETCD_LOGGER,
  ETCD_LOG_FORMAT, ETCD_LOG_LEVEL, ETCD_LOG_OUTPUT, ETCD_LOG_OUTPUTS, ETCD_LOG_PACKAGE_LEVELS, ETCD_LOG_ROTATION_CONFIG_JSON,
  ETCD_MAX_CONCURRENT_STREAMS, ETCD_MAX_LEARNERS, ETCD_MAX_LEVEL, ETCD_MAX_REQUEST_BYTES, ETCD_MAX_SNAPSHOTS, ETCD_MAX_TXN_OPS,
  ETCD_MAX_WALS, ETCD_MEMORY_LIMIT, ETCD_MEMORY_MLOCK, ETCD_METRICS, ETCD_NEXT_CLUSTER_VERSION_COMPATIBLE, ETCD_PEER_AUTO_TLS,
  ETCD_PEER_CERT_ALLOWED_HOSTNAME, ETCD_PEER_CLIENT_CERT_FILE, ETCD_PEER_CLIENT_KEY_FILE, ETCD_PEER_CRL_FILE, ETCD_PEER_NETWORK_TRUSTED,
  ETCD_PEER_SKIP_CLIENT_SAN_VERIFICATION, ETCD_PRE_VOTE, ETCD_QUOTA_BACKEND_BYTES, ETCD_RAFT_READ_TIMEOUT, ETCD_RAFT_WRITE_TIMEOUT,
  ETCD_REFUSE_GROWTH, ETCD_REQUIRE_V2_ROOT, ETCD_RESPONSE_MEMORY, ETCD_SELF_SIGNED_CERT_VALIDITY, ETCD_SITE, ETCD_SNAPSHOT_CATCHUP_ENTRIES,
  ETCD_SNAPSHOT_COUNT, ETCD_SNAPSHOT_DIR, ETCD_SNAPSHOT_EVERY, ETCD_SNAPSHOT_KEEP, ETCD_SOCKET_REUSE_ADDRESS, ETCD_SOCKET_REUSE_PORT,
  ETCD_STANDBY_STALE_READS, ETCD_STRICT_RECONFIG_CHECK, ETCD_TLS_MAX_VERSION, ETCD_TLS_MIN_VERSION, ETCD_TRUSTED_CA_FILE,
  ETCD_UI_CERT_USERS, ETCD_UNSAFE_NO_FSYNC, ETCD_V2_BRIDGE_PREFIX, ETCD_V2_DEPRECATION, ETCD_WARNING_APPLY_DURATION,
  ETCD_WARNING_UNARY_REQUEST_DURATION, ETCD_WATCH_PROGRESS_NOTIFY_INTERVAL
  }

x-cluster: &cluster
  <<: *flags
  ETCD_INITIAL_CLUSTER: infra0=http://infra0:2380,infra1=http://infra1:2380,infra2=http://infra2:2380
  ETCD_INITIAL_CLUSTER_TOKEN: kvorum-compose
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  ETCD_LISTEN_METRICS_URLS: http://127.0.0.1:2381
  # A member uses KVORUM_DEFAULT_X unless it has ETCD_X.
  # A member that has lost its volume replaces itself. With KVORUM_AUTO_REJOIN=false,
  # you replace such a member yourself. With KVORUM_AUTO_REJOIN=true, additional members can also join without `member add`.
  KVORUM_DEFAULT_AUTO_REPLACE: "${KVORUM_AUTO_REJOIN:-true}"
  KVORUM_DEFAULT_AUTO_REJOIN: "${KVORUM_AUTO_REJOIN:-}"
  # The peer ports are not published, but containers in this network can reach them.
  KVORUM_DEFAULT_PEER_NETWORK_TRUSTED: "${KVORUM_AUTO_REJOIN:-}"
  # Here the KVORUM_ variable wins, because a shell that exports ETCD_INITIAL_CLUSTER_STATE=new must not cause an empty cluster.
  ETCD_INITIAL_CLUSTER_STATE: "${KVORUM_INITIAL_CLUSTER_STATE:-}"
  KVORUM_DEFAULT_INITIAL_CLUSTER_STATE: "${ETCD_INITIAL_CLUSTER_STATE:-}"
  # In .env, these flags may also begin with KVORUM_.
  KVORUM_DEFAULT_AUTO_COMPACTION_RETENTION: "${KVORUM_AUTO_COMPACTION_RETENTION:-}"
  KVORUM_DEFAULT_AUTO_COMPACTION_AT_QUOTA: "${KVORUM_AUTO_COMPACTION_AT_QUOTA:-}"
  KVORUM_DEFAULT_MAX_LEVEL: "${KVORUM_MAX_LEVEL:-}"
  KVORUM_DEFAULT_ARCHIVE_DIR: "${KVORUM_ARCHIVE_DIR:-}"
  KVORUM_DEFAULT_SNAPSHOT_EVERY: "${KVORUM_SNAPSHOT_EVERY:-}"
  KVORUM_DEFAULT_SNAPSHOT_KEEP: "${KVORUM_SNAPSHOT_KEEP:-}"
  KVORUM_DEFAULT_BACKUP_RECIPIENTS: "${KVORUM_BACKUP_RECIPIENTS:-}"
  KVORUM_DEFAULT_AUDIT_LOG_PATH: "${KVORUM_AUDIT_LOG_PATH:-}"
  KVORUM_DEFAULT_AUDIT_LOG_READ_PREFIXES: "${KVORUM_AUDIT_LOG_READ_PREFIXES:-}"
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

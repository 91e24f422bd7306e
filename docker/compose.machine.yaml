# One member of a cluster that has a machine for each member. `kvorumctl cluster init` gives every machine this file as compose.yaml,
# and writes its settings beside it, as compose.cluster.yaml. docs/operations/compose-machines.md has the steps. It needs Compose 2.24 or newer.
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
    image: "${KVORUM_IMAGE}"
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
    volumes:
      - "data:/var/lib/kvorum"
      - "backups:/backups"
      # The tools unpack snapshots here. Those may be larger than the memory, so it is no tmpfs.
      - "tmp:/tmp"
      - "certs:/certs:ro"
      # Docker's copy would lack a machine that is appended later, when this member cannot restart without losing the quorum.
      - "/etc/hosts:/etc/hosts:ro"

  # Neither of these two asks for a password, so both stay on loopback, whatever address the members have.
  prometheus:
    <<: *service
    image: "${PROMETHEUS_IMAGE:-docker.io/prom/prometheus:v3.5.0}"
    profiles: ["monitoring"]
    command: ["--config.file=/etc/prometheus/prometheus.yaml", "--storage.tsdb.path=/prometheus/data", "--web.listen-address=127.0.0.1:9090"]
    volumes:
      - "prometheus:/prometheus"
      # The option `z` labels the files for SELinux, and has no effect elsewhere.
      - "./prometheus:/etc/prometheus:ro,z"

  grafana:
    <<: *service
    image: "${GRAFANA_IMAGE:-docker.io/grafana/grafana:13.2.3}"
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

volumes:
  data:
  backups:
  tmp:
  # It is external, so that `docker compose down -v` leaves a member that can start.
  certs: {name: kvorum-machine-certs, external: true}
  prometheus:
  grafana:

# shellcheck shell=bash disable=SC2153,SC2154,SC2164
# How the script `machine` reaches a member under Compose.
#
# The image has no shell, and the user need not be root. So files are read and written with `docker cp`. A change creates a second
# container, and the first one stays until the change is confirmed.
@FACTS@
CERTS_VOLUME=kvorum-machine-certs

run_kvorumctl() { docker run --rm --interactive --network none --env KVORUM_START_TIMEOUT "$IMAGE" kvorumctl "$@"; }
compose() { (cd "$home"; with_variables docker compose "$@"); }

# containers SERVICE [OPTION...] prints the newest first.
containers() {
  docker ps --all --filter "label=com.docker.compose.project=$PROJECT" --filter "label=com.docker.compose.service=$1" \
    --filter label=com.docker.compose.oneoff=False --format '{{.ID}}' "${@:2}"
}
current() { { containers member --filter status=running; containers member; } | sed -n 1p; }
remove() { for id in "$@"; do docker stop "$id"; docker rm "$id"; done > /dev/null; }
is_running() { [[ -n $(containers member --filter status=running) ]]; }
has_ended() { ! is_running; }

# with_view COMMAND... sets `view` to a container that has the member's volumes.
with_view() {
  view="$(current)"
  if [[ -n $view ]]; then "$@"; return; fi
  view="kvorum-files-$$"
  docker compose run --no-deps -T --name $view member version > /dev/null
  "$@"
  docker rm $view > /dev/null
}

has_file() {
  error="$(docker cp "$view:$1" - 2>&1 > /dev/null)" && return
  [[ $error == *'Could not find the file'* || $error == *'No such container:path'* ]] || fail "cannot look for $1: $error"
  return 1
}

read_files() {
  ! has_file "$DATA_DIR/member/format" || echo data
  ! has_file "$DATA_DIR/member/fenced" || echo fenced
  docker cp "$view:/certs" "$work" > /dev/null
  for name in member restored installed served; do [[ ! -f $work/certs/$name ]] || echo "$name $(< "$work/certs/$name")"; done
}

inspect_member() {
  docker compose version > /dev/null || fail "It needs Docker with Compose 2.24 or newer."
  docker version --format 'architecture {{.Server.Arch}}' || fail "This login cannot reach Docker. Add it to the group docker, or set sudo to true."
  image="$(docker image inspect --format 'image {{.Id}} {{.Architecture}} {{.Created}}' "$IMAGE" 2> /dev/null)" && echo "$image"
  # A container whose start has failed stays in the status `created`.
  [[ -n $(containers grafana --filter status=created) ]] ||
    containers prometheus --filter status=running --format 'monitoring {{.Label "kvorum.files"}}'
  for id in $(containers member); do docker inspect --format 'container {{.State.Status}} {{.Image}} {{json .Config.Env}}' "$id"; done
  if [[ -z $(current) ]]; then
    docker volume inspect $CERTS_VOLUME > /dev/null 2>&1 || return 0
    [[ $image == image* ]] || { echo data; return; }
  fi
  with_view read_files
}

version() { docker run --rm --network none "$IMAGE" version; }
pull() { docker pull --quiet "$IMAGE"; }
check() { compose --progress quiet run --rm --no-deps -T member config check; }
run_restore() { mkdir -p "$work/input"; chmod -R a+rX "$work/input"; compose --progress quiet run --rm --no-deps -T -v "$work/input:/input:ro,z" member restore "$@"; }
export_dir() { with_view copy_out "$@"; }
copy_out() { docker cp "$view:$1/." "$2" > /dev/null; }
show_log() { docker logs --tail 10 "$(current)" 2>&1; docker inspect --format '{{if eq .State.Status "running"}}It still runs.{{else}}exit status {{.State.ExitCode}}, out of memory: {{.State.OOMKilled}}{{end}}' "$(current)"; }

# unpack DIR extracts its input in that directory of the volume for the certificates.
unpack() {
  id="$(docker create --volume $CERTS_VOLUME:/install "$IMAGE")"
  docker cp - "$id:/install/$1" > /dev/null || { docker rm --volumes "$id"; return 1; }
  docker rm --volumes "$id" > /dev/null
}
record() { mkdir -p "$work/records"; echo "$2" > "$work/records/$1"; tar -cf - -C "$work/records" "$1" | unpack .; }
install_certificates() { mkdir -p "$work/records/$1"; tar -cf - -C "$work/records" "$1" | unpack .; unpack "$1" < lib/certs.tar; }

# A member reads this file only when its process starts. A variable would stay with the container.
allow_bootstrap() { record bootstrap.yaml 'initial-cluster-state: new'; variables+=(KVORUM_INITIAL_CLUSTER_STATE= KVORUM_CONFIG_FILE=/certs/bootstrap.yaml); }
forbid_bootstrap() { record bootstrap.yaml 'initial-cluster-state: existing'; }

# shellcheck disable=SC2046
keep_previous() { previous="$(containers member | sed -n '$p')"; remove $(containers member | sed '$d'); }
has_previous() { [[ -n $(containers member) ]]; }
restore_previous() { keep_previous; }
install_settings() { compose --progress quiet up --no-start --no-deps --no-recreate --scale member=$((${#previous} ? 2 : 1)) member; stop; }
start_process() { docker start "$(containers member | sed -n 1p)" > /dev/null; }
stop() { for id in $(containers member); do docker stop "$id" > /dev/null; done; }

drop_previous() {
  kept="$(current)"
  # shellcheck disable=SC2046
  remove $(containers member | sed "/$kept/d")
  docker rename "$kept" "$PROJECT-member-1" 2> /dev/null || true
}

monitor() {
  chmod -R a+rX "$home"/{prometheus,grafana}
  compose --progress quiet up --detach --no-deps --force-recreate prometheus grafana
  echo "Grafana listens on 127.0.0.1:3000, and Prometheus on 127.0.0.1:9090."
}

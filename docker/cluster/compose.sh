# shellcheck shell=bash disable=SC2034,SC2154
# How the script `member` reaches a member under Compose. The functions for its process are those of restart-member.
#
# The image has no shell, and the user need not be root. So files are read and written with `docker cp`, in a stopped
# container that has the member's volumes.

PROGRAM='the image'
STOP_COMMAND="(cd $(printf %q "$PWD") && docker compose stop member)"
STOP_AND_START="(cd $(printf %q "$PWD") && docker compose stop member && $LOCKOUT_AGREEMENT./member)"
# It is external to the project, so that `docker compose down -v` leaves a member that can start.
CERTS_VOLUME=kvorum-machine-certs
FILES_CONTAINER=kvorum-machine-files
CONTAINER_USER=65532
# A member reads this file only when its process starts. A variable would stay with the container.
BOOTSTRAP_FILE=bootstrap.yaml
# Compose would warn of the container for the files.
export COMPOSE_IGNORE_ORPHANS=true

require_platform() {
  docker compose version > /dev/null || fail "this folder needs Docker with Compose 2.23.1 or newer"
  docker version > /dev/null || fail "this user cannot reach Docker. Add it to the group docker, or run the script as root."
}

remove_files_container() { docker rm --force --volumes $FILES_CONTAINER > /dev/null 2>&1 || true; }

open_machine() {
  local output
  docker volume create $CERTS_VOLUME > /dev/null
  remove_files_container
  output="$(docker compose run --no-deps -T --name $FILES_CONTAINER -v $CERTS_VOLUME:/install -v /input member version 2>&1 < /dev/null)" ||
    fail "Docker cannot run the member. Load the image or create the directory that it names below, or correct cluster.yaml:"$'\n'"$output"
  # An earlier run may have been killed.
  forbid_bootstrap
}

close_machine() {
  forbid_bootstrap 2> /dev/null
  remove_files_container
}

has_file() {
  local error
  error="$(docker cp "$FILES_CONTAINER:$1" - 2>&1 > /dev/null)" && return 0
  [[ $error == *@(Could not find the file|No such container:path)* ]] || fail "cannot look for $1: $error"
  return 1
}

# copy_in PATH NAME DIR copies a file or a folder into DIR of the container, for the member's user.
copy_in() {
  local links result=0
  links="$(mktemp -d)"
  ln -s "$(realpath "$1")" "$links/$2"
  tar --create --dereference --owner=$CONTAINER_USER --group=$CONTAINER_USER --numeric-owner --directory "$links" -- "$2" |
    docker cp - "$FILES_CONTAINER:$3" > /dev/null || result=$?
  rm -r "$links"
  return $result
}

install_files() {
  # The member may be reading these very files.
  [[ $(read_record "$2.installed") != yes ]] || return 0
  copy_in "$1" "$2" /install
  write_record "$2.installed" yes
}

read_record() { if has_file "/install/$1"; then docker cp "$FILES_CONTAINER:/install/$1" - | tar --extract --to-stdout; fi; }

write_record() {
  local file result=0
  file="$(mktemp)"
  echo "$2" > "$file"
  copy_in "$file" "$1" /install || result=$?
  rm "$file"
  return $result
}

allow_bootstrap() {
  write_record $BOOTSTRAP_FILE 'initial-cluster-state: new'
  export KVORUM_INITIAL_CLUSTER_STATE='' KVORUM_CONFIG_FILE=/certs/$BOOTSTRAP_FILE
}

# The member needs this file for each start, so it is not replaced without a reason.
forbid_bootstrap() {
  local line='initial-cluster-state: existing'
  [[ $(read_record $BOOTSTRAP_FILE) == "$line" ]] || write_record $BOOTSTRAP_FILE "$line"
}

# A restore stops with these settings installed, so they must not open a client port that has no users.
install_settings() {
  # Such a container protects any data, and can go on as it was if the restore fails.
  [[ -z $(previous_setting ETCD_INITIAL_ROOT_PASSWORD_FILE) ]] || return 0
  local recreate=(compose_uninterrupted up --no-start --no-deps --force-recreate member)
  if $waits_for_users; then "${recreate[@]}"; else KVORUM_BIND_ADDRESS=127.0.0.1 "${recreate[@]}"; fi
  find_container
}

resume_member() {
  find_container
  docker start "$container"
}

# Makes a file or a folder readable for `run_restore`, and prints its path there.
import_path() {
  local name="${#arguments[@]}-${1%/}"
  name="${name%%-*}-${name##*/}"
  copy_in "$1" "$name" /input || fail "cannot copy $1 into Docker's storage. Nothing was changed."
  echo "/input/$name"
}

run_restore() {
  local input
  input="$(docker inspect --format '{{range .Mounts}}{{if eq .Destination "/input"}}{{.Name}}{{end}}{{end}}' $FILES_CONTAINER)"
  docker compose run --rm --no-deps -T -v "$input:/input:ro" member restore "$@"
}

export_dir() { docker cp "$FILES_CONTAINER:$1/." "$2" > /dev/null; }

start_monitoring() {
  chmod -R a+rX prometheus grafana certs/ca.pem
  docker compose up -d --no-deps --force-recreate prometheus grafana
  say "Grafana listens on 127.0.0.1:3000, and Prometheus on 127.0.0.1:9090"
}

# shellcheck shell=bash disable=SC2034,SC2154
# How the script `member` reaches a member that the Debian package runs under systemd.
#
# The package's own files stay as they are. A drop-in makes the unit read the settings of the folder after them.

PROGRAM='the installed package'
STOP_COMMAND='systemctl stop kvorum'
STOP_AND_START="$STOP_COMMAND && $LOCKOUT_AGREEMENT$(printf %q "$PWD/member")"
UNIT=kvorum.service
PACKAGE_SETTINGS=/etc/kvorum/kvorum.conf
SETTINGS=/etc/kvorum/cluster.conf
INSTALL_DIR=/etc/kvorum/cluster
DROP_IN=/etc/systemd/system/$UNIT.d/cluster.conf
# systemd reads this file only when the process starts.
BOOTSTRAP_FILE=/run/kvorum-bootstrap.conf

unit_property() { systemctl show --value --property="$1" $UNIT; }

require_platform() {
  ((EUID == 0)) || fail "this folder is for systemd, so run the script as root"
  if ! type -P kvorum > /dev/null || [[ $(unit_property LoadState) != loaded ]]; then
    fail "the package kvorum is not installed, or systemd does not run. Install it with \`dpkg -i kvorum_*.deb\`."
  fi
  ! systemctl --quiet is-active etcd.service ||
    fail "etcd runs on this machine, and starting Kvorum would stop it. To take over its data, see docs/operations/swap-debian.md."
}

open_machine() { rm -f $BOOTSTRAP_FILE; }
close_machine() { rm -f $BOOTSTRAP_FILE; }

# kvorumctl quotes each value so that bash and systemd read the same.
# shellcheck source=/dev/null
setting() { (source ./cluster.conf; echo "${!1:-}"); }
load_settings() { :; }
previous_settings() { [[ ! -f $SETTINGS ]] || sed -n 's/^\([A-Z0-9_]*\)="\(.*\)"$/\1=\2/p' $SETTINGS; }

is_running() { [[ $(unit_property SubState) == @(start|running) ]]; }

# Runs a command with the variables that the unit will have.
# shellcheck source=/dev/null
with_settings() {
  (
    set -a
    [[ ! -f $PACKAGE_SETTINGS ]] || source $PACKAGE_SETTINGS
    source ./cluster.conf
    cd /
    exec "$@"
  )
}

run_kvorum() { with_settings runuser -u kvorum -- kvorum "$@"; }

# replace_file PATH MODE replaces a file by the standard input, durably and at once.
replace_file() {
  install -D -m "$2" /dev/null "$1.new"
  cat > "$1.new"
  sync "$1.new"
  mv "$1.new" "$1"
}

has_file() { [[ -e $1 ]]; }
read_record() { [[ ! -f $INSTALL_DIR/$1 ]] || cat "$INSTALL_DIR/$1"; }
write_record() { replace_file "$INSTALL_DIR/$1" 0600 <<< "$2"; }

install_files() {
  local dir
  for dir in "${OTHER_DIRS[@]}"; do
    [[ -d $dir || ! -d $(dirname "$dir") ]] || install -d -o kvorum -g kvorum -m 0700 "$dir"
  done
  install -d -m 0755 $INSTALL_DIR
  [[ ! -d $INSTALL_DIR/$2 ]] || return 0
  install -d -o kvorum -g kvorum -m 0700 $INSTALL_DIR/new
  install -o kvorum -g kvorum -m 0600 "$1"/* $INSTALL_DIR/new
  sync $INSTALL_DIR/new/*
  mv $INSTALL_DIR/new "$INSTALL_DIR/$2"
}

allow_bootstrap() { echo ETCD_INITIAL_CLUSTER_STATE=new > $BOOTSTRAP_FILE; }

# A restore stops with these settings installed, so they must not open a client port that has no users.
install_settings() {
  if $waits_for_users; then write_settings ''; else write_settings "$LOOPBACK_CLIENT_URL"; fi
}

# write_settings CLIENT-URL installs the settings, with another client URL unless that is empty.
write_settings() {
  local dir
  { cat cluster.conf; [[ -z $1 ]] || echo "ETCD_LISTEN_CLIENT_URLS=\"$1\""; } | replace_file $SETTINGS 0600
  {
    echo "# The script \`member\` of \`kvorumctl cluster\` writes this file."
    printf '%s\n' '[Unit]' "RequiresMountsFor=\"$DATA_DIR\"" '[Service]' EnvironmentFile= "EnvironmentFile=-$PACKAGE_SETTINGS" \
      "EnvironmentFile=$SETTINGS" "EnvironmentFile=-$BOOTSTRAP_FILE"
    for dir in "${OTHER_DIRS[@]}"; do echo "ReadWritePaths=\"-$dir\""; done
  } | replace_file $DROP_IN 0644
  systemctl daemon-reload
}

# A blocking start would return only when the member has a quorum.
restart_unit() {
  local previous end=$((SECONDS + START_SECONDS))
  systemctl --quiet is-enabled $UNIT || systemctl --quiet enable $UNIT
  systemctl reset-failed $UNIT 2> /dev/null || true
  previous="$(unit_property InvocationID)"
  systemctl restart --no-block $UNIT
  while [[ $(unit_property InvocationID) == @("$previous"|) ]]; do
    ((SECONDS < end)) || fail "systemd has not started $UNIT. \`systemctl status kvorum\` shows why."
    sleep 0.5
  done
}

start_member() { write_settings ''; restart_unit; }
start_member_on_loopback() { write_settings "$LOOPBACK_CLIENT_URL"; restart_unit; }
stop_member() { systemctl stop $UNIT; }
discard_command() { printf 'mv %q %q' "$DATA_DIR/member" "$DATA_DIR/removed-$(date +%s)"; }
resume_member() { systemctl start --no-block $UNIT; }
show_log() { journalctl --no-pager --lines 10 --unit $UNIT; }

import_path() { echo "$1"; }
# If it finds systemctl, the restore takes the installed settings, which a dry run has not replaced by the folder's.
run_restore() { with_settings env PATH=/nonexistent "$(type -P kvorum)" restore "$@"; }
export_dir() { cp -r --preserve=mode,timestamps "$1/." "$2"; }

start_monitoring() {
  fail "under systemd, let your own Prometheus scrape port $OTHERS_PROBE_PORT of each member over HTTPS: see docs/operations/monitoring.md"
}

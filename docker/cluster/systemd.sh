# shellcheck shell=bash disable=SC2154,SC2164
# How the script `machine` reaches a member that the Debian package runs under systemd.
#
# The package's own files stay as they are. A drop-in makes the unit read the settings of the folder after them.
@FACTS@
UNIT=kvorum.service
SETTINGS=/etc/kvorum/cluster.conf
DROP_IN=/etc/systemd/system/$UNIT.d/cluster.conf
INSTALL_DIR=/etc/kvorum/cluster
PREVIOUS=$INSTALL_DIR/previous
# systemd reads this file only when the process starts.
BOOTSTRAP_FILE=/run/kvorum-bootstrap.conf
# A new package is unpacked here, so that its program can check the settings while the old one runs.
PACKAGES=/var/cache/kvorum
installed="$(type -P kvorum || true)"
program="${package:+$PACKAGES/$package/usr/bin/kvorum}"
program="${program:-$installed}"

run_kvorumctl() {
  kvorumctl cluster apply --help > /dev/null 2>&1 || { echo "member: install the package kvorum, in version 0.10.0 or newer" >&2; return 1; }
  kvorumctl "$@"
}
property() { systemctl show --value --property="$1" $UNIT; }
is_running() { [[ $(property SubState) =~ ^(start|running)$ ]]; }
has_ended() { [[ $(property SubState) =~ ^(auto-restart|failed) ]]; }

inspect_member() {
  ((EUID == 0)) || fail "It needs root. Log in as root, or set sudo to true."
  ! systemctl --quiet is-active etcd.service || fail "etcd runs there, and starting Kvorum would stop it. To take over its data, see docs/operations/swap-debian.md."
  [[ ! -x $program || $(property LoadState) != loaded ]] || echo program
  ! is_running || echo running
  pid="$(property MainPID)"
  cmp -s "$program" "$installed" && { [[ ! -e /proc/${pid:-0}/exe ]] || cmp -s "$program" "/proc/$pid/exe"; } || echo other-program
  ! has_previous || echo previous
  [[ ! -e $DATA_DIR/member/format ]] || echo data
  [[ ! -e $DATA_DIR/member/fenced ]] || echo fenced
  for file in /etc/kvorum/{kvorum,cluster}.conf "$INSTALL_DIR"/{member,restored,installed,served}; do [[ ! -f $file ]] || { sed "s/^/${file##*/} /" "$file"; echo; }; done
}

version() { "$program" version; }
check() { runuser="$(type -P runuser)"; cd /var/lib/kvorum; with_variables "$runuser" -u kvorum -- "$program" config check; }
# If it finds systemctl, the restore takes the installed settings, which a dry run has not replaced by the folder's.
run_restore() { (cd /var/lib/kvorum; with_variables /usr/bin/env PATH=/nonexistent "$program" restore "$@"); }
export_dir() { cp -Rp "$1/." "$2"; }
show_log() { journalctl --no-pager --lines 10 --unit $UNIT; }
monitor() { fail "Under systemd, let your own Prometheus scrape port 2382 of each member over HTTPS: see docs/operations/monitoring.md."; }

install_package() { DEBIAN_FRONTEND=noninteractive dpkg --force-confold --install "$PACKAGES/$package/kvorum.deb"; }

# install_dependencies SECONDS waits so long for the lock of dpkg, even if nothing is missing. needrestart would restart other services.
install_dependencies() {
  # shellcheck disable=SC2016 # dpkg-deb expands them.
  mapfile -t needed < <(dpkg-deb --show --showformat 'dpkg\n${Pre-Depends}\n${Depends}\n' "$PACKAGES/$package/kvorum.deb" | grep .)
  DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get --quiet --yes --no-remove --no-install-recommends \
    -o DPkg::Lock::Timeout="$1" -o DPkg::Options::=--force-confold satisfy "${needed[@]}"
}

# unpack_package FILE SECONDS
unpack_package() {
  rm -rf "${PACKAGES:?}/$package"
  mkdir -p "$PACKAGES/$package"
  cp "$1" "$PACKAGES/$package/kvorum.deb"
  [[ $(dpkg-deb --field "$1" Package) == kvorum ]] || fail "This is not the package kvorum."
  install_dependencies "$2"
  [[ -n $installed && $(property LoadState) == loaded ]] || install_package
  dpkg-deb --extract "$1" "$PACKAGES/$package/new"
  mv "$PACKAGES/$package"/{new/usr,usr}
}

# replace_file PATH OPTION... replaces a file by the input, durably and at once. The options are those of `install`.
replace_file() { install -D "${@:2}" /dev/null "$1.new"; cat > "$1.new" || { rm "$1.new"; return 1; }; sync "$1.new"; mv "$1.new" "$1"; }
use_program() { printf '%s\n' ExecStart= "ExecStart=$1 \$DAEMON_ARGS" >> "$2"; sync "$2"; }
record() { replace_file "$INSTALL_DIR/$1" -m 0600 <<< "$2"; }

install_certificates() {
  for other in "${OTHER_DIRS[@]}"; do [[ -d $other || ! -d $(dirname "$other") ]] || install -d -o kvorum -g kvorum -m 0700 "$other"; done
  for file in certs/*; do replace_file "$INSTALL_DIR/$1/${file##*/}" -o kvorum -g kvorum -m 0600 < "$file"; done
}

allow_bootstrap() { echo ETCD_INITIAL_CLUSTER_STATE=new > $BOOTSTRAP_FILE; }
forbid_bootstrap() { rm -f $BOOTSTRAP_FILE; }

has_previous() { [[ -d $PREVIOUS ]]; }

keep_previous() {
  [[ -f $SETTINGS && ! -d $PREVIOUS ]] || return 0
  replace_file $PREVIOUS.new/settings -m 0600 < $SETTINGS
  replace_file $PREVIOUS.new/drop-in -m 0644 < $DROP_IN
  mv $PREVIOUS.new $PREVIOUS
}

# Links need no space on a full disk.
restore_previous() { systemctl stop $UNIT; ln -f $PREVIOUS/settings $SETTINGS; ln -f $PREVIOUS/drop-in $DROP_IN; systemctl daemon-reload; rm -r $PREVIOUS; }

install_settings() {
  # The old package may exist nowhere else, so the previous settings name a copy of its program.
  if has_previous && ! cmp -s "$program" "$installed" && ! grep -q ^ExecStart $PREVIOUS/drop-in; then
    replace_file $PACKAGES/previous-kvorum -m 0755 < "$installed"
    use_program $PACKAGES/previous-kvorum $PREVIOUS/drop-in
  fi
  changes="$(printf '%s\n' "${variables[@]}" | grep '^ETCD_INITIAL_CLUSTER=')"
  replace_file $SETTINGS -m 0600 < <(cat cluster.conf; echo "$changes")
  replace_file $DROP_IN -m 0644 < lib/drop-in.conf
  systemctl daemon-reload
  systemctl stop $UNIT
  cmp -s "$program" "$installed" || install_package || {
    # dpkg ends with status 2 if another program has its lock. A stopped member must not wait for that, so it gets the unpacked
    # program. The inspection still finds another one installed, and the run restarts the member when the lock is free.
    (($? == 2)) && ! cmp -s "$program" "$installed" || return 1
    use_program "$program" $DROP_IN
    systemctl daemon-reload
  }
}

drop_previous() {
  rm -rf $PREVIOUS
  [[ -z $package ]] || grep -q ^ExecStart $DROP_IN || find $PACKAGES -mindepth 1 -maxdepth 1 ! -name "$package" -exec rm -r {} +
}

# A blocking start would return only when the member has a quorum.
start_process() { systemctl --quiet enable $UNIT; systemctl reset-failed $UNIT 2> /dev/null || true; systemctl start --no-block $UNIT; }
stop() { systemctl stop $UNIT; systemctl --quiet disable $UNIT; }

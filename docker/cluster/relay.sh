# shellcheck shell=bash
# Carries out the requests of kvorumctl, which may run in a container that has neither ssh nor Docker. It decides nothing.
# The script that reads this file defines `remote LOGIN COMMAND`. This file must run in bash 3.2, and with the tools of BSD and BusyBox.
#
# A request is a line whose fields each begin with the character MARK. Its reply is the output, and then MARK with the exit status.
# Only standard output is data. Each line of standard error begins with ERROR_MARK, because ssh, sudo and bash can warn at any time.
MARK=$'\037'
ERROR_MARK=$'\036'

# A machine runs this while a run lasts. The lock is on /run, which every login can open. It is taken exclusively, and then shared
# with the steps, so the next run also waits for a step that has outlived this one. A reboot can leave a work directory behind.
# shellcheck disable=SC2016
LOCK='{
  type flock curl tar sha256sum > /dev/null && exec 9< /run || exit
  flock -n 9 && flock -s 9 || { echo busy; exit 1; }
  find "${TMPDIR:-/var/tmp}" -maxdepth 1 -name "kvorum-apply-run.*" -mtime +0 -exec rm -rf {} + 2> /dev/null
  work="$(mktemp -d "${TMPDIR:-/var/tmp}/kvorum-apply-run.XXXXXX")" || exit
  trap "exec 9<&-; flock \"\$work\" rm -rf \"\$work\"" EXIT
  printf "%s\n" "home $PWD" "work $work" "locked $$"
  while read -r -t 30; do :; done
  exit
}'

mark_errors() { while IFS= read -r error || [[ -n $error ]]; do printf '%s\n' "$ERROR_MARK$error"; done; }

lock() {
  while IFS= read -r line; do
    echo "$line"
    [[ $line != 'locked '* ]] || return 0
  done < <(
    exec 3<&- 4>&1 2> /dev/null
    { echo "$LOCK"; while kill -0 $$ && echo; do sleep 0.5; done; } | remote "$@" 2>&1 >&4 | mark_errors
  )
  return 1
}

handle() {
  case "$1" in
    lock) lock "$2" "$3" ;;
    run) printf '%s\n' "${@:4}" | remote "$2" "$3"; return "${PIPESTATUS[1]}" ;;
    send) COPYFILE_DISABLE=1 tar -chf - -C "$4" "./$5" | remote "$2" "$3" ;;
    measure) du -skL -- "$2" ;;
    save-image) docker save "$4" | remote "$2" "$3" ;;
    inspect-image) docker image inspect --format "$2" "$3" ;;
  esac
}

reply() {
  errors="$(exec 2>&1 >&4; handle "$@")"
  status=$?
  echo
  printf %s "$errors" | mark_errors
  echo "$MARK$status"
}

# relay COMMAND... serves the requests of that command, and exits with its status.
relay() {
  set +e -o pipefail
  relay_dir="$(mktemp -d /tmp/kvorum.XXXXXX)" && mkfifo "$relay_dir/replies" || exit
  trap 'rm -rf "$relay_dir"' EXIT
  # shellcheck disable=SC2094 # It is a pipe.
  exec 3< <("$@" < "$relay_dir/replies"; echo "${MARK}exit$MARK$?") 4> "$relay_dir/replies"
  while IFS= read -r -u 3 line; do
    IFS="$MARK" read -r -a request <<< "$line" || exit
    case "$line" in
      "${MARK}exit"*) exit "${request[2]}" ;;
      "${MARK}ask"*) printf %s "${request[2]}"; read -r answer && [[ -t 0 ]] || echo "$answer"; printf '%s\n' "$answer" "${MARK}0" >&4 ;;
      "$MARK"*) (reply "${request[@]:1}") >&4 2> /dev/null < /dev/null ;;
      *) printf '%s\n' "$line" ;;
    esac
  done
  exit 1
}

# shellcheck shell=bash disable=SC2154
# What `steps` and `cluster-steps` share. They set `pages` to the files of the manual in which `block` searches.

AWAIT_TIMEOUT=180

fail() { echo "${0##*/}: $*" >&2; exit 1; }

await() {
  local end=$((SECONDS + AWAIT_TIMEOUT))
  until "$@"; do
    ((SECONDS < end)) || fail "timed out: $*"
    sleep 1
  done
}

# Prints the code block with that NUMBER (default 1) below a HEADING of the guide.
block() {
  awk -v heading="$1" -v wanted="${2:-1}" '
    /^ *```/ { in_code = !in_code; number += in_code; next }
    !in_code && sub(/^#+ /, "") { current = $0; number = 0 }
    in_code && current == heading && number == wanted { print; found = 1 }
    END { exit !found }' "${pages[@]}" || fail "the guide has no block ${2:-1} below '$1'"
}

manual() {
  local commands
  commands="$(block "$@")" || exit
  bash -ec "$commands"
}

# shellcheck shell=bash
# Source this file in bash or zsh. The commands kvorumctl and etcdctl of that shell then log in as root, over v3 and v2.
# A script that runs etcd's own etcdctl with ETCDCTL_API=2 must source it too.
KVORUM_ADMIN_DIR="$(CDPATH='' cd -- "$(dirname -- "${BASH_SOURCE[0]:-$0}")" > /dev/null && pwd)"
ETCDCTL_ENDPOINTS=@ENDPOINTS@
ETCDCTL_CACERT="$KVORUM_ADMIN_DIR/ca.pem"
ETCDCTL_USER=root
# In a plain assignment, zsh would expand a password such as =ls.
ETCDCTL_PASSWORD="$(printf %s x@PASSWORD@)"
ETCDCTL_PASSWORD="${ETCDCTL_PASSWORD#x}"
# The client for v2 has other names.
ETCDCTL_CA_FILE="$ETCDCTL_CACERT"
ETCDCTL_USERNAME=root
export ETCDCTL_ENDPOINTS ETCDCTL_CACERT ETCDCTL_USER ETCDCTL_PASSWORD ETCDCTL_CA_FILE ETCDCTL_USERNAME
unset KVORUM_ADMIN_DIR
# These would take precedence, and could send the password to another cluster.
unset {KVORUMCTL,ETCDCTL}_{CONTEXT,DISCOVERY_SRV} KVORUMCTL_{ENDPOINTS,CACERT,CA_FILE,USER,USERNAME,PASSWORD,CERT,KEY,CERT_FILE,KEY_FILE}

# etcd's client for v2 takes the password only as a part of ETCDCTL_USERNAME. Its client for v3 prints every variable that it does not
# know, so the password must not be exported in that one.
function etcdctl {
  (
    if [[ ${ETCDCTL_API:-} != 2 ]]; then
      unset ETCDCTL_USERNAME ETCDCTL_CA_FILE ETCDCTL_CERT_FILE ETCDCTL_KEY_FILE
    elif [[ ${ETCDCTL_USERNAME:-:} != *:* && -n ${ETCDCTL_PASSWORD:-} ]]; then
      ETCDCTL_USERNAME="$ETCDCTL_USERNAME:$ETCDCTL_PASSWORD"
    fi
    command etcdctl "$@"
  )
}

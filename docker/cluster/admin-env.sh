# shellcheck shell=bash
# Source this file in bash or zsh. kvorumctl and etcdctl then call the cluster as root, over v3 or v2.
KVORUM_ADMIN_DIR="$(CDPATH='' cd -- "$(dirname -- "${BASH_SOURCE[0]:-$0}")" && pwd)"
ETCDCTL_ENDPOINTS=@ENDPOINTS@
ETCDCTL_CACERT="$KVORUM_ADMIN_DIR/ca.pem"
ETCDCTL_USER=root
ETCDCTL_PASSWORD=@PASSWORD@
# The client for v2 has other names.
ETCDCTL_CA_FILE="$ETCDCTL_CACERT"
ETCDCTL_USERNAME=root
export ETCDCTL_ENDPOINTS ETCDCTL_CACERT ETCDCTL_USER ETCDCTL_PASSWORD ETCDCTL_CA_FILE ETCDCTL_USERNAME
unset KVORUM_ADMIN_DIR
# These would take precedence, and could send the password to another cluster.
unset {KVORUMCTL,ETCDCTL}_{CONTEXT,DISCOVERY_SRV} KVORUMCTL_{ENDPOINTS,CACERT,CA_FILE,USER,USERNAME,PASSWORD,CERT,KEY,CERT_FILE,KEY_FILE}

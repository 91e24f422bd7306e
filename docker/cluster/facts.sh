# shellcheck shell=bash disable=SC2034
# What the script `member` needs to know beside the member's settings.

# A digest of the token, which tells clusters apart.
CLUSTER=@CLUSTER@
HOST=@HOST@
IS_BEHIND_NAT=@IS_BEHIND_NAT@
# A digest of the folder `certs`. Each version is installed under its own name, so a running member never sees half of a new one.
CERTS=@CERTS@
DATA_DIR=@DATA_DIR@
BACKUP_DIR=@BACKUP_DIR@
# The directories of the member that lie on other disks.
OTHER_DIRS=(@OTHER_DIRS@)

//! The Helm chart under a real kubelet, with TLS, operated with the commands of its guide.
//!
//! Each test starts a node of its own, which needs cgroup v1: elsewhere it fails and says so. To debug on a node that stays up,
//! start one with `tests/kubernetes/node up DIR`, and set `KVORUM_NODE` to that directory.

mod guide;
mod lost_majority;
mod node;
mod operation;
mod release;
mod restore;
mod upgrade;

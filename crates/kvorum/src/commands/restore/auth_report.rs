//! Tells the operator where the users of a backup differ from those that the member's settings suggest.

use restore::RestoredAuth;
use server::InitialRootPassword;
use server::passwords::matches_hash;
use types::v2auth::Rights;
use types::{Secret, V2_ANONYMOUS_ROLE};

/// The lines for the report of a restore. `password` is the content of `--initial-root-password-file`.
pub(super) fn lines(auth: &RestoredAuth, password: Option<&InitialRootPassword>) -> Vec<String> {
    let root =
        auth.root_hash.as_ref().zip(password).and_then(|(hash, password)| root_password_line(hash, password));
    let anonymous = auth.has_anonymous_permissions.then(|| {
        format!(
            "The role {V2_ANONYMOUS_ROLE} has permissions in the restored data, so a v2 client needs no password for those keys. \
             When the cluster serves, check them with `kvorumctl role get {V2_ANONYMOUS_ROLE}`."
        )
    });
    [guest_line(&auth.guest_rights), anonymous, root].into_iter().flatten().collect()
}

fn guest_line(rights: &Rights) -> Option<String> {
    let describe = |verb: &str, patterns: Option<&[String]>| {
        patterns.filter(|list| !list.is_empty()).map(|list| format!("{verb} {}", list.join(", ")))
    };
    let granted = [describe("read", rights.read.as_deref()), describe("write", rights.write.as_deref())];
    let granted =
        granted.into_iter().flatten().collect::<Vec<_>>().join(" and ").replace(char::is_control, " ");
    (!granted.is_empty()).then(|| {
        format!(
            "v2's guest may {granted} in the restored data, so a v2 client needs no password for that. If you do not want this, \
             revoke those rights as root when the cluster serves: see docs/operations/users.md."
        )
    })
}

/// The leader leaves data that has authentication alone, so root does not get the password in the file.
fn root_password_line(hash: &Secret, password: &InitialRootPassword) -> Option<String> {
    let is_same = match password {
        InitialRootPassword::Plain(plain) => matches_hash(plain, &String::from_utf8_lossy(hash.expose())),
        // The leader stores the file's hash unchanged.
        InitialRootPassword::Hash(own) => own.expose() == hash.expose(),
        InitialRootPassword::Unusable(_) => false,
    };
    let doubt = match password {
        InitialRootPassword::Plain(_) => "",
        InitialRootPassword::Hash(_) => {
            " Only their hashes could be compared, which also differ if the same password was hashed twice."
        }
        InitialRootPassword::Unusable(_) => {
            " They may be the same: the file is unusable, so they were not compared."
        }
    };
    (!is_same).then(|| {
        format!(
            "The backup's password of root replaces the one in --initial-root-password-file.{doubt} Log in with the \
             password that root had at the time of the backup."
        )
    })
}

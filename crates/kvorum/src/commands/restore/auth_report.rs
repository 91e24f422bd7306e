//! Tells the operator where the users of a backup differ from those that the member's settings suggest.

use restore::RestoredAuth;
use server::InitialRootPassword;
use server::passwords::matches_hash;
use types::Secret;
use types::v2auth::Rights;

/// The lines for the report of a restore. `password` is the content of `--initial-root-password-file`.
pub(super) fn lines(auth: &RestoredAuth, password: Option<&InitialRootPassword>) -> Vec<String> {
    let root = password.and_then(|password| root_password_line(&auth.root_hashes, password));
    guest_line(&auth.guest_rights).into_iter().chain(root).collect()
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

/// The leader leaves an API that has authentication alone, so its root does not get the password in the file.
fn root_password_line(hashes: &[(&str, Secret)], password: &InitialRootPassword) -> Option<String> {
    let is_same = |hash: &Secret| match password {
        InitialRootPassword::Plain(plain) => matches_hash(plain, &String::from_utf8_lossy(hash.expose())),
        // The leader stores the file's hash unchanged.
        InitialRootPassword::Hash(own) => own.expose() == hash.expose(),
        _ => false,
    };
    let apis: Vec<&str> = hashes.iter().filter(|(_, hash)| !is_same(hash)).map(|(api, _)| *api).collect();
    let doubt = match password {
        InitialRootPassword::Plain(_) => "",
        InitialRootPassword::Hash(_) => {
            " Only their hashes could be compared, which also differ if the same password was hashed twice."
        }
        _ => " They may be the same: the file is unusable, so they were not compared.",
    };
    (!apis.is_empty()).then(|| {
        format!(
            "The backup's password of root replaces the one in --initial-root-password-file for {}.{doubt} Log in with the \
             password that root had at the time of the backup.",
            apis.join(" and ")
        )
    })
}

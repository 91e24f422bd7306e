//! A session with the cluster, by the CA and root's password in the administrator's folder.

use std::collections::BTreeMap;

use super::credentials::{self, CA_CERT, CLIENT_FILES};
use super::directory::ClusterDir;
use crate::error::CliError;
use crate::session::Session;

/// Calls `endpoints` as root. Connection flags on the command line of `session` take precedence.
pub(super) async fn connect(
    session: &Session,
    dir: &ClusterDir,
    endpoints: Vec<String>,
) -> Result<Session, CliError> {
    let mut globals = session.globals.clone();
    let given = |flag: &str| session.explicit_flags.get(flag).cloned();
    globals.endpoints =
        given("endpoints").map_or(endpoints, |list| list.split(',').map(str::to_owned).collect());
    globals.cacert = Some(dir.admin().join(CA_CERT).display().to_string());
    // The members may still ask for it, although the description no longer does.
    let [cert, key] = CLIENT_FILES.map(|name| Some(dir.admin().join(name)).filter(|file| file.exists()));
    let [cert, key] = [cert, key].map(|file| file.map(|file| file.display().to_string()));
    (globals.cert, globals.key) = (given("cert").or(cert), given("key").or(key));
    (globals.user, globals.password) = match given("user") {
        Some(user) => (Some(user), given("password")),
        None => (Some("root".to_owned()), Some(credentials::read_password(&dir.admin())?)),
    };
    Session::open(session.name, globals, BTreeMap::new(), BTreeMap::new()).await
}

//! A session with the cluster, by the CA and root's password in the administrator's folder.

use std::collections::BTreeMap;

use super::credentials::{self, CA_CERT, CLIENT_FILES};
use super::description::Description;
use super::directory::ClusterDir;
use super::settings;
use crate::error::CliError;
use crate::session::Session;

/// Calls `endpoints` as root. Connection flags on the command line of `session` take precedence.
pub(super) async fn connect(
    session: &Session,
    dir: &ClusterDir,
    description: &Description,
    endpoints: Vec<String>,
) -> Result<Session, CliError> {
    let mut globals = session.globals.clone();
    let given = |flag: &str| session.explicit_flags.get(flag).cloned();
    globals.endpoints =
        given("endpoints").map_or(endpoints, |list| list.split(',').map(str::to_owned).collect());
    globals.cacert = Some(dir.admin().join(CA_CERT).display().to_string());
    let needs_cert = settings::needs_client_cert(description);
    let [cert, key] =
        CLIENT_FILES.map(|name| needs_cert.then(|| dir.admin().join(name).display().to_string()));
    (globals.cert, globals.key) = (given("cert").or(cert), given("key").or(key));
    (globals.user, globals.password) = match given("user") {
        Some(user) => (Some(user), given("password")),
        None => (Some("root".to_owned()), Some(credentials::read_password(&dir.admin())?)),
    };
    Session::open(session.name, globals, BTreeMap::new(), BTreeMap::new()).await
}

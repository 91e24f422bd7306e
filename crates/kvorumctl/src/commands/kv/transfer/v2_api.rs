//! The requests of `export` and `import` to the cluster's v2 API.

use std::cell::Cell;

use bytes::Bytes;
use client::{KeptConnection, Method};
use types::v2::code;

use super::v2_prefix;
use super::v2_tree::{
    Node, Tree, ancestors, base_name, directory_of, exceeds_path_limits, has_replacement, is_clean_path,
    parse_expiration,
};
use crate::commands::support::v2_auth::{V2Auth, basic_authorization};
use crate::commands::support::v2_client::tree::TreeReader;
use crate::commands::support::v2_client::{RequestBody, STATUS_NO_MEMORY, V2Client, V2Reply, key_target};
use crate::error::{CliError, CliResult};
use crate::go;
use crate::session::Session;

const STATUS_UNAUTHORIZED: u16 = 401;
/// The error code for a form that is malformed or too large. Ours are never malformed.
const INVALID_FORM: u16 = 210;
/// A node that does not exist. The answer to a read of it is small, and tells the index.
const PROBE_NAME: &str = "_kvorumctl-probe";
/// No node ever has this index.
const IMPOSSIBLE_INDEX: i64 = i64::MAX;

const USER_HINT: &str = "hint: --v2-user names a user of v2, and --api=v3 leaves v2 out";

/// The v2 API of a cluster that serves it.
pub(super) struct V2Api<'a> {
    session: &'a Session,
    /// `NAME:PASSWORD`.
    user: Option<String>,
    /// The index when the command began, if the user may ask for it.
    pub(super) start_index: Option<u64>,
    /// It is kept from one key of an export to the next.
    deadline_connection: Cell<KeptConnection>,
}

/// The nodes with a prefix, and the directories above them.
#[derive(Debug, Default)]
pub(super) struct Listing {
    pub(super) tree: Tree,
    pub(super) index: u64,
    /// Whether the member has left out hidden nodes, as etcd does.
    pub(super) lacks_hidden: bool,
    /// The paths of the nodes with bytes that v2's JSON cannot represent.
    pub(super) non_utf8: Vec<String>,
}

impl<'a> V2Api<'a> {
    /// v2's own users would refuse a user of v3 even where the guest may go on, so `--user` counts there only if it works for `prefix`.
    pub(super) async fn log_in(
        session: &'a Session,
        auth: V2Auth,
        v2_user: Option<&str>,
        prefix: &str,
    ) -> Result<Self, CliError> {
        let v3_user = session.credentials.as_ref().filter(|_| auth != V2Auth::Off);
        let user =
            v2_user.map(str::to_owned).or(v3_user.map(|user| format!("{}:{}", user.name, user.password)));
        let mut api = Self { session, user, start_index: None, deadline_connection: Cell::default() };
        let (probe, connection) = (probe_name(prefix), &mut KeptConnection::default());
        let mut answer = api.get(connection, &probe, "limit=1").await?;
        if answer.is_denial() && auth == V2Auth::Own && v2_user.is_none() && api.user.is_some() {
            let guest = Self { session, user: None, start_index: None, deadline_connection: Cell::default() };
            let of_guest = guest.get(connection, &probe, "limit=1").await?;
            if !of_guest.is_denial() {
                (api, answer) = (guest, of_guest);
            }
        }
        api.start_index = answer.known_index();
        Ok(api)
    }

    /// The end of the TTL of a bridged node, if it still has this index.
    ///
    /// The lease of a v3 client has no fixed end. v2 shows it as if it had just been renewed, so its end differs in each answer.
    pub(super) async fn read_deadline(&self, name: &str, index: u64) -> Result<Option<i64>, CliError> {
        if !is_clean_path(name.strip_suffix('/').unwrap_or(name)) || exceeds_path_limits(name) {
            return Ok(None);
        }
        let mut connection = self.deadline_connection.take();
        let first = self.find_node(&mut connection, name).await?;
        let second = self.find_node(&mut connection, name).await?;
        self.deadline_connection.set(connection);
        let is_fixed = first == second;
        let own = first.filter(|(found, node)| is_fixed && found == name && node.modified_index == index);
        Ok(own.and_then(|(_, node)| node.expiration))
    }

    /// Lists the nodes whose names begin with `prefix`. `None` if the user may not.
    pub(super) async fn list(&self, prefix: &str) -> Result<Option<Listing>, CliError> {
        let (directory, connection) = (directory_of(prefix), &mut KeptConnection::default());
        let mut listing = Listing::default();
        if !is_directory_name(directory) {
            return Ok(Some(listing));
        }
        let answer = self.get(connection, directory, "limit=1&hidden=true").await?;
        if answer.is_denial() {
            return Ok(None);
        }
        listing.index = answer.index.unwrap_or_default();
        for above in ancestors(directory) {
            if let Some((name, node)) = self.find_node(connection, above).await? {
                listing.tree.replace(name, node).map_err(CliError::general)?;
            }
        }
        if answer.is_missing() {
            return Ok(Some(listing));
        }
        let is_directory = answer.check(directory)?.node().is_dir;
        let mut subtrees = vec![directory.to_owned()];
        if prefix != directory && is_directory {
            // The prefix ends within a name, and most of the directory may not be needed.
            let answer = self.get(connection, directory, "hidden=true").await?;
            if answer.status != STATUS_NO_MEMORY {
                subtrees =
                    listing.add_directory(answer.check(directory)?, prefix).map_err(CliError::general)?;
            }
        }
        for name in subtrees {
            self.add_subtree(&mut listing, &name).await?;
        }
        Ok(Some(listing))
    }

    /// Reads the hidden nodes of `wanted` by their names, from a member that does not list them.
    pub(super) async fn add_hidden_nodes(&self, listing: &mut Listing, wanted: &Tree) -> CliResult {
        let (connection, mut last) = (&mut KeptConnection::default(), Vec::new());
        for name in wanted.nodes().keys() {
            let hidden: Vec<_> = ancestors(name)
                .chain([name.as_str()])
                .filter(|name| base_name(name).starts_with('_'))
                .collect();
            for name in hidden.iter().filter(|name| !last.contains(*name)) {
                if self.find_node(connection, name).await?.is_some() {
                    self.add_subtree(listing, name).await?;
                }
            }
            last = hidden;
        }
        Ok(())
    }

    /// Gives a listed file the exact bytes of its value, if they are not UTF-8, and `wanted` has the same.
    ///
    /// A read cannot show such bytes. But a write whose `prevIndex` cannot hold changes nothing, and its error names `prevValue` only if
    /// that differs too.
    pub(super) async fn resolve_binary_values(&self, listing: &mut Listing, wanted: &Tree) -> CliResult {
        let (connection, query) = (&mut KeptConnection::default(), format!("prevIndex={IMPOSSIBLE_INDEX}"));
        for (name, node) in wanted.nodes() {
            let binary = node.value.as_ref().filter(|value| std::str::from_utf8(value).is_err());
            let Some((value, listed)) = binary.zip(listing.tree.nodes().get(name)) else { continue };
            if !listed.value.as_deref().is_some_and(has_replacement) {
                continue;
            }
            let answer =
                self.send(connection, Method::PUT, name, &query, Some(("prevValue", value.clone()))).await?;
            let only_index = format!("[{IMPOSSIBLE_INDEX} != {}]", listed.modified_index);
            if answer.error_code() == Some(code::COMPARE_FAILED) && answer.body["cause"] == only_index {
                let exact = Node { value: Some(value.clone()), ..listed.clone() };
                listing.tree.replace(name.clone(), exact).map_err(CliError::general)?;
            }
        }
        Ok(())
    }

    async fn add_subtree(&self, listing: &mut Listing, name: &str) -> CliResult {
        let paths = [name.trim_end_matches('/').to_owned()];
        let found = TreeReader::new(self.session, self.user.as_deref()).read(&paths).await?;
        listing.lacks_hidden |= !found.includes_hidden;
        listing.non_utf8.extend(found.non_utf8_paths());
        for mut node in found.nodes {
            // A TTL can end too late for a timestamp, and must not stop the command.
            node.expiration.take_if(|time| parse_expiration(time).is_err());
            let (name, node) = Node::of_reply(node).map_err(CliError::general)?;
            listing.tree.replace(name, node).map_err(CliError::general)?;
        }
        Ok(())
    }

    /// The file or directory at the path of `name`, if there is one that the user may read.
    pub(super) async fn find_node(
        &self,
        connection: &mut KeptConnection,
        name: &str,
    ) -> Result<Option<(String, Node)>, CliError> {
        let answer = self.get(connection, name, "limit=1").await?;
        if answer.is_missing() || answer.is_denial() {
            return Ok(None);
        }
        Node::of_reply(answer.check(name)?.node().clone()).map(Some).map_err(CliError::general)
    }

    async fn get(
        &self,
        connection: &mut KeptConnection,
        name: &str,
        query: &str,
    ) -> Result<V2Reply, CliError> {
        self.send(connection, Method::GET, name, &format!("quorum=true&{query}"), None).await
    }

    /// `field` is the name and the value of the one parameter in the body.
    pub(super) async fn send(
        &self,
        connection: &mut KeptConnection,
        method: Method,
        name: &str,
        query: &str,
        field: Option<(&'static str, Bytes)>,
    ) -> Result<V2Reply, CliError> {
        let authorization = self.user.as_deref().map(basic_authorization);
        let client =
            V2Client { client: &self.session.client, authorization, timeout: self.session.timeout() };
        let body = field.map_or(RequestBody::Empty, |field| RequestBody::Form(vec![field]));
        Ok(client.send(connection, method, &key_target(name.trim_end_matches('/'), query), body).await?)
    }
}

impl Listing {
    /// Adds a directory without its content. Returns the names of its children that begin with `prefix`.
    fn add_directory(&mut self, answer: V2Reply, prefix: &str) -> Result<Vec<String>, String> {
        self.lacks_hidden |= answer.body["includesHidden"] != true;
        if directory_of(prefix) != "/" {
            let (name, node) = Node::of_reply(answer.node().clone())?;
            self.tree.replace(name, node)?;
        }
        let mut subtrees = Vec::new();
        for child in answer.nodes.into_iter().skip(1) {
            let (name, node) = Node::of_reply(child)?;
            if name.starts_with(prefix) && node.value.as_deref().is_some_and(|value| !has_replacement(value))
            {
                self.tree.replace(name, node)?;
            } else if name.starts_with(prefix) {
                subtrees.push(name);
            }
        }
        Ok(subtrees)
    }
}

impl V2Reply {
    fn is_denial(&self) -> bool {
        self.status == STATUS_UNAUTHORIZED
    }

    fn is_missing(&self) -> bool {
        matches!(self.error_code(), Some(code::KEY_NOT_FOUND | code::NOT_A_DIRECTORY))
    }

    /// Whether a member has refused a write to `name` for its size, or for that of its path.
    pub(super) fn exceeds_limit(&self, name: &str) -> bool {
        match self.error_code() {
            Some(code::INVALID_FIELD) => exceeds_path_limits(name),
            code => code == Some(INVALID_FORM),
        }
    }

    fn known_index(&self) -> Option<u64> {
        self.index.filter(|_| self.is_missing() || self.error_code().is_none())
    }

    fn check(self, name: &str) -> Result<Self, CliError> {
        if self.error_code().is_some() { Err(self.to_error(name)) } else { Ok(self) }
    }

    pub(super) fn to_error(&self, name: &str) -> CliError {
        let message = self.body["message"].as_str().unwrap_or(&self.plain_text);
        let words: Vec<_> = std::iter::once(message).chain(self.body["cause"].as_str()).collect();
        let (name, words) = (go::quote(name.as_bytes()), go::quote(words.join(": ").as_bytes()));
        let details = self.is_denial().then(|| USER_HINT.to_owned()).into_iter().collect();
        CliError {
            details,
            ..CliError::general(format!("v2 answers for {name} with status {}: {words}", self.status))
        }
    }
}

/// The error for a listing that the user may not read.
pub(super) fn denial(prefix: &str) -> CliError {
    let text = format!("this user may not list {} in v2", go::quote(directory_of(prefix).as_bytes()));
    CliError { details: vec![USER_HINT.to_owned()], ..CliError::general(text) }
}

/// A name that the user may read if the rights include `prefix`.
fn probe_name(prefix: &str) -> String {
    let prefix = v2_prefix(prefix);
    let directory = Some(directory_of(&prefix)).filter(|name| is_directory_name(name));
    format!("{}{PROBE_NAME}", directory.unwrap_or("/"))
}

/// Whether a directory can have this name. v2 would read `/a/../` as another one.
fn is_directory_name(name: &str) -> bool {
    name == "/" || name.strip_suffix('/').is_some_and(is_clean_path)
}

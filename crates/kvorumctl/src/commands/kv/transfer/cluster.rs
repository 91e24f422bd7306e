//! The cluster that a command works on: what it offers this user in each API, and its v3 keys at a revision.

use std::collections::VecDeque;

use bytes::Bytes;
use client::{ClientError, Code, Credentials};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{AuthStatusRequest, RangeRequest, RequestOp, TxnRequest};
use proto::mvccpb::KeyValue;

use super::v2_api::{Listing, V2Api, denial};
use super::{Api, SelectionArgs, markers_above};
use crate::commands::support::common::{is_compacted, key_range};
use crate::commands::support::pages::RangePager;
use crate::commands::support::v2_auth::V2Auth;
use crate::commands::support::v2_stats::has_v2_keys;
use crate::error::{CliError, CliResult};
use crate::go;
use crate::output::eprint_line;
use crate::session::Session;

/// The state of the cluster when the command has begun. An API that fails is an error only for a command that needs it.
pub(super) struct Cluster<'a> {
    session: &'a Session,
    /// The revision, unless v3 refuses the user or is not needed.
    revision: Option<Result<i64, ClientError>>,
    /// `None` if the cluster does not serve v2, or v2 is not selected.
    pub(super) v2: Result<Option<V2Api<'a>>, CliError>,
    /// The prefix of the v2 bridge, also if v2 is not selected.
    pub(super) bridge: Option<Vec<u8>>,
}

impl<'a> Cluster<'a> {
    /// `prefix` is that of the keys in the cluster.
    pub(super) async fn connect(
        session: &'a Session,
        args: &SelectionArgs,
        prefix: &str,
    ) -> Result<Self, CliError> {
        let mut cluster = Self { session, revision: None, v2: Ok(None), bridge: None };
        if args.includes(Api::V3) {
            cluster.fetch_revision(prefix).await?;
        }
        if args.includes(Api::V2) {
            cluster.v2 = cluster.connect_v2(args, prefix).await;
        } else {
            // An endpoint that serves only gRPC does not answer.
            let told = V2Auth::fetch_with_bridge_prefix(&session.client, session.timeout()).await;
            cluster.bridge = told.ok().and_then(|(_, bridge)| bridge);
        }
        if let Some(named) = args.named_bridge() {
            let own = cluster.bridge.get_or_insert_with(|| named.to_vec());
            if own.as_slice() != named {
                return Err(CliError::bad_arguments(format!(
                    "--v2-bridge-prefix differs from that of the cluster, which is {}",
                    go::quote(own)
                )));
            }
        }
        if cluster.bridge.is_some() && cluster.revision.is_none() {
            cluster.fetch_revision(prefix).await?;
        }
        Ok(cluster)
    }

    async fn fetch_revision(&mut self, prefix: &str) -> CliResult {
        match self.read_revision(prefix).await {
            Err(error) if error.code().is_none() => return Err(error.into()),
            revision => self.revision = Some(revision),
        }
        Ok(())
    }

    /// The revision of the last acknowledged write, also from a member that lags.
    async fn read_revision(&self, prefix: &str) -> Result<i64, ClientError> {
        let (client, timeout) = (&self.session.client, self.session.timeout());
        let (key, _) = key_range(Bytes::copy_from_slice(prefix.as_bytes()), true, false);
        let read = RangeRequest { key, count_only: true, ..RangeRequest::default() };
        let header = match client.call(read, timeout).await {
            // An empty transaction needs no permission, but is serializable. A nested one goes through the log, also at etcd.
            Err(error) if error.code() == Some(Code::PermissionDenied) => {
                let nested = RequestOp { request: Some(Request::RequestTxn(TxnRequest::default())) };
                client
                    .call(TxnRequest { success: vec![nested], ..TxnRequest::default() }, timeout)
                    .await?
                    .header
            }
            reply => reply?.header,
        };
        Ok(header.unwrap_or_default().revision)
    }

    /// The end of the v2 TTL that the lease of a bridged key stands for.
    pub(super) async fn read_deadline(&self, pair: &KeyValue) -> Result<Option<i64>, CliError> {
        let rest = self.bridge.as_deref().and_then(|bridge| pair.key.strip_prefix(bridge));
        match (&self.v2, rest.and_then(|rest| std::str::from_utf8(rest).ok())) {
            (Ok(Some(api)), Some(rest)) if pair.lease != 0 => {
                api.read_deadline(&format!("/{rest}"), pair.mod_revision as u64).await
            }
            _ => Ok(None),
        }
    }

    async fn connect_v2(
        &mut self,
        args: &SelectionArgs,
        prefix: &str,
    ) -> Result<Option<V2Api<'a>>, CliError> {
        let (auth, bridge) =
            V2Auth::fetch_with_bridge_prefix(&self.session.client, self.session.timeout()).await?;
        self.bridge = bridge;
        if auth == V2Auth::Unserved {
            return Ok(None);
        }
        V2Api::log_in(self.session, auth, args.v2_user.as_deref(), prefix).await.map(Some)
    }

    pub(super) fn revision(&self) -> Result<i64, CliError> {
        Ok(self.revision.clone().expect("v3 keys are selected only with v3 or with the bridge")?)
    }

    /// Why the user may not read the v3 keys with this prefix.
    pub(super) async fn read_refusal(&self, prefix: &Bytes) -> Result<Option<CliError>, CliError> {
        if let Err(refusal) = self.revision() {
            return Ok(Some(refusal));
        }
        let (key, range_end) = key_range(prefix.clone(), true, false);
        let request = RangeRequest { key, range_end, limit: 1, keys_only: true, ..RangeRequest::default() };
        match self.session.client.call(request, self.session.timeout()).await {
            Ok(_) => Ok(None),
            Err(error)
                if matches!(
                    error.code(),
                    Some(Code::PermissionDenied | Code::InvalidArgument | Code::Unauthenticated)
                ) =>
            {
                Ok(Some(error.into()))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Lists the v2 nodes with a prefix. Unless they are needed, `None` stands for a cluster without v2, or a user who may not.
    pub(super) async fn list_nodes(
        &self,
        prefix: &str,
        is_needed: bool,
    ) -> Result<Option<(&V2Api<'a>, Listing)>, CliError> {
        let api = match &self.v2 {
            Ok(Some(api)) => api,
            Ok(None) if is_needed => {
                let details = vec![
                    "hint: start the members with --enable-v2, or leave v2 out with --api=v3".to_owned(),
                ];
                return Err(CliError {
                    details,
                    ..CliError::general("v2 keys are selected, but the endpoint does not serve v2")
                });
            }
            Ok(None) => return Ok(None),
            Err(error) => return Err(error.clone()),
        };
        let listing = api.list(prefix).await?;
        if listing.is_none() && is_needed {
            return Err(denial(prefix));
        }
        if listing.is_none() && has_v2_keys(&self.session.client, self.session.timeout()).await {
            warn_left_out("the cluster's v2 keys", &denial(prefix));
        }
        Ok(listing.map(|listing| (api, listing)))
    }

    /// The selected v3 keys at a revision, or now, each prefix after the markers of the bridged directories above it.
    ///
    /// Those of the bridge are left out, with a warning, for a user who may not read them.
    pub(super) async fn read_keys(
        &self,
        args: &SelectionArgs,
        revision: Option<i64>,
    ) -> Result<ClusterKeys<'a>, CliError> {
        let mut prefixes = args.v3_prefixes(self.bridge.as_deref());
        let own = args.v3_prefixes(None);
        if args.api.is_none()
            && let Some(bridged) = prefixes.iter().find(|prefix| !own.contains(prefix))
            && let Some(refusal) = self.read_refusal(bridged).await?
        {
            warn_left_out(&format!("the keys of the v2 bridge at {}", go::quote(bridged)), &refusal);
            prefixes = own;
        }
        if revision.is_some() && self.bridge.is_none() {
            const NO_HISTORY: &str =
                "v2 keys have no history in the cluster, so they can only come from a backup";
            if args.api == Some(Api::V2) {
                return Err(CliError::bad_arguments(NO_HISTORY));
            }
            if !matches!(self.v2, Ok(None)) {
                eprint_line(&format!("note: {NO_HISTORY}"));
            }
        }
        let revision = revision.unwrap_or_default();
        let mut ranges = VecDeque::new();
        for prefix in &prefixes {
            ranges.extend(markers_above(prefix, self.bridge.as_deref()).into_iter().map(|key| (key, false)));
            ranges.push_back((prefix.clone(), true));
        }
        Ok(ClusterKeys { session: self.session, prefixes, ranges, pages: None, revision, cluster: 0 })
    }
}

/// The session for the requests of `export` and `import`.
///
/// While only v2 has users, the keys of the bridge are guarded by those, although they are copied through v3. So `--v2-user` then
/// counts in both APIs.
pub(super) async fn transfer_session(session: &Session, args: &SelectionArgs) -> Session {
    let mut client = session.copying_client(&session.client);
    if let Some((name, password)) = args.v2_user.as_deref().and_then(|user| user.split_once(':'))
        && let Ok((V2Auth::Own, Some(_))) = V2Auth::fetch_with_bridge_prefix(&client, session.timeout()).await
        && client.call(AuthStatusRequest {}, session.timeout()).await.is_ok_and(|status| !status.enabled)
    {
        client =
            client.with_credentials(Credentials { name: name.to_owned(), password: password.to_owned() });
    }
    Session { client, ..session.clone() }
}

/// Says that a command goes on without some keys.
pub(super) fn warn_left_out(keys: &str, cause: &CliError) {
    eprint_line(&format!("warning: {keys} are left out: {}", cause.text.as_deref().unwrap_or_default()));
    cause.details.iter().for_each(|detail| eprint_line(detail));
}

/// Reads the keys with some prefixes page by page, at a single revision.
pub(super) struct ClusterKeys<'a> {
    session: &'a Session,
    pub(super) prefixes: Vec<Bytes>,
    /// What is still to be read, beginning with the range of `pages`: a key, and whether it is a prefix.
    ranges: VecDeque<(Bytes, bool)>,
    pages: Option<RangePager>,
    /// Unless given, 0 before the first page.
    pub(super) revision: i64,
    pub(super) cluster: u64,
}

impl ClusterKeys<'_> {
    pub(super) async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, CliError> {
        while let Some((key, is_prefix)) = self.ranges.front() {
            let pages = self.pages.get_or_insert_with(|| {
                let range = key_range(key.clone(), *is_prefix, false);
                RangePager::new(&self.session.client, range, self.revision, self.session.timeout())
            });
            match pages.next().await {
                Ok(Some(page)) => {
                    (self.revision, self.cluster) = (pages.revision, pages.cluster);
                    return Ok(Some(page));
                }
                // The rights for a prefix need not include the directories above it.
                Err(error) if *is_prefix || error.code() != Some(Code::PermissionDenied) => {
                    return Err(explain_compaction(error));
                }
                Ok(None) | Err(_) => {}
            }
            self.ranges.pop_front();
            self.pages = None;
        }
        Ok(None)
    }
}

/// The next page of a listing that need not be from one revision, so that it can go on after a compaction.
pub(super) async fn next_page_across_compactions(
    pages: &mut RangePager,
) -> Result<Option<Vec<KeyValue>>, ClientError> {
    loop {
        match pages.next().await {
            Err(error) if pages.revision != 0 && is_compacted(&error) => pages.revision = 0,
            page => return page,
        }
    }
}

fn explain_compaction(error: ClientError) -> CliError {
    let hint = is_compacted(&error).then(|| "hint: a backup may still have that revision".to_owned());
    let mut failure = CliError::from(error);
    failure.details.extend(hint);
    failure
}

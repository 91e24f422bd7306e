//! The cluster that a command works on: what it offers this user in each API, and its v3 keys at a revision.

use bytes::Bytes;
use client::{ClientError, Code};
use proto::etcdserverpb::{RangeRequest, TxnRequest};
use proto::mvccpb::KeyValue;

use super::v2_api::{Listing, V2Api, denial};
use super::{Api, SelectionArgs};
use crate::commands::support::common::key_range;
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
    /// The prefix of the v2 bridge.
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
            cluster.fetch_revision().await?;
        }
        if args.includes(Api::V2) {
            cluster.v2 = cluster.connect_v2(args, prefix).await;
        }
        if cluster.bridge.is_some() && cluster.revision.is_none() {
            cluster.fetch_revision().await?;
        }
        Ok(cluster)
    }

    async fn fetch_revision(&mut self) -> CliResult {
        // An empty transaction is linearizable, and needs no permission.
        match self.session.client.call(TxnRequest::default(), self.session.timeout()).await {
            Err(error) if error.code().is_none() => return Err(error.into()),
            reply => self.revision = Some(reply.map(|reply| reply.header.unwrap_or_default().revision)),
        }
        Ok(())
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

    /// The selected v3 keys at a revision, or now. Those of the bridge are left out, with a warning, for a user who may not read them.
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
        Ok(ClusterKeys { session: self.session, prefixes, started: 0, pages: None, revision, cluster: 0 })
    }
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
    /// The number of prefixes that `pages` has got to.
    started: usize,
    pages: Option<RangePager>,
    /// Unless given, 0 before the first page.
    pub(super) revision: i64,
    pub(super) cluster: u64,
}

impl ClusterKeys<'_> {
    pub(super) async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, CliError> {
        loop {
            if let Some(pages) = &mut self.pages
                && let Some(page) = pages.next().await.map_err(explain_compaction)?
            {
                (self.revision, self.cluster) = (pages.revision, pages.cluster);
                return Ok(Some(page));
            }
            let Some(prefix) = self.prefixes.get(self.started) else { return Ok(None) };
            let range = key_range(prefix.clone(), true, false);
            self.pages =
                Some(RangePager::new(&self.session.client, range, self.revision, self.session.timeout()));
            self.started += 1;
        }
    }
}

pub(super) fn is_compacted(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(status) if status.message().ends_with("has been compacted"))
}

fn explain_compaction(error: ClientError) -> CliError {
    let hint = is_compacted(&error).then(|| "hint: a backup may still have that revision".to_owned());
    let mut failure = CliError::from(error);
    failure.details.extend(hint);
    failure
}

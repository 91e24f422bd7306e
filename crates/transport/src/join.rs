//! The messages with which a member without data finds out about the others, and asks the leader for a new identity.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tls::Client;
use types::{ClusterId, MemberId, MemberRecord};

use crate::fetch::{FetchError, FullResponse, MemberJson, request_url};

/// `GET` returns a [`JoinStatus`], and `POST` takes a [`JoinRequest`].
pub const JOIN_PATH: &str = "/kvorum/join";

/// What a process says about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct JoinStatus {
    /// It has no data, or only that of a founder which has never voted.
    pub is_empty: bool,
    /// It runs with `--auto-rejoin`.
    pub rejoins: bool,
    /// The peer URLs of the leader that it knows.
    pub leader_urls: Vec<String>,
}

/// Who wants to join.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinRequest {
    /// Its name.
    pub name: String,
    /// Its peer URLs.
    pub peer_urls: Vec<String>,
    /// Its `--initial-cluster-token`.
    pub token: String,
    /// Its `--site`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<types::SiteName>,
}

/// The new id of a member that was added as a learner, and all members; or why it was not added.
pub type JoinResult = Result<(MemberId, Vec<MemberRecord>), String>;

#[derive(Serialize, Deserialize)]
pub(crate) struct JoinResponse {
    pub(crate) id: u64,
    pub(crate) members: Vec<MemberJson>,
}

impl JoinStatus {
    /// Asks `url`. The cluster is the one that it has, or would found.
    pub async fn fetch(
        url: &str,
        tls: Option<&Client>,
        time_max: Duration,
    ) -> Result<(ClusterId, Self), FetchError> {
        parse(&request_url(url, JOIN_PATH, None, tls, time_max).await?)
    }
}

impl JoinRequest {
    /// Sends it to the leader at `url`. Returns the cluster, the new id, and all members.
    pub async fn send(
        &self,
        url: &str,
        tls: Option<&Client>,
        time_max: Duration,
    ) -> Result<(ClusterId, MemberId, Vec<MemberRecord>), FetchError> {
        let body = serde_json::to_vec(self)?.into();
        let (cluster, JoinResponse { id, members }) =
            parse(&request_url(url, JOIN_PATH, Some(body), tls, time_max).await?)?;
        Ok((cluster, MemberId(id), members.into_iter().map(MemberRecord::from).collect()))
    }
}

fn parse<T: serde::de::DeserializeOwned>(response: &FullResponse) -> Result<(ClusterId, T), FetchError> {
    match response.cluster.filter(|_| response.status == http::StatusCode::OK) {
        Some(cluster) => Ok((cluster, serde_json::from_slice(&response.body)?)),
        None => Err(response.to_refusal()),
    }
}

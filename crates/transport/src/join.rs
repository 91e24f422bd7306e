//! The messages with which a member without data asks the leader for a new identity.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tls::Client;
use types::{ClusterId, MemberId, MemberRecord};

use crate::Route;
use crate::fetch::{FetchError, MemberJson, request_url};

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

impl JoinRequest {
    /// Sends it to the leader at `url`. Returns the cluster, the new id, and all members.
    pub async fn send(
        &self,
        url: &str,
        tls: Option<&Client>,
        time_max: Duration,
    ) -> Result<(ClusterId, MemberId, Vec<MemberRecord>), FetchError> {
        let body = serde_json::to_vec(self)?.into();
        let response = request_url(url, Route::Join.path(), Some(body), tls, time_max).await?;
        let Some(cluster) = response.cluster.filter(|_| response.status == http::StatusCode::OK) else {
            return Err(response.to_refusal());
        };
        let JoinResponse { id, members } = serde_json::from_slice(&response.body)?;
        Ok((cluster, MemberId(id), members.into_iter().map(MemberRecord::from).collect()))
    }
}

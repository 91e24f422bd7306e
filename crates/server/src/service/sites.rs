//! The request that makes another site the active one. The leader then moves the votes (`tasks::sites`).

use std::time::{Duration, Instant};

use api::{ApiError, Caller, Header};
use command::{Command, CommandError, SiteChange};
use membership::{SiteRefusal, check_site_hashes, check_site_promotion};
use raft_node::ProposalKind;
use types::{Author, Revision, SiteName};

use crate::member::Member;
use crate::service::error::map_command_error;
use crate::tasks::corrupt_check::{collect_content_hashes, content_hash_timeout};
use crate::tasks::sites::survey;

/// The pause before the site is checked again.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A member that is unhealthy for less time causes no refusal.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);

impl Member {
    /// Makes `site` the active site, if all its members are current, and have the voters' data.
    pub(crate) async fn activate_site(
        &self,
        caller: &Caller,
        site: SiteName,
        accepts_fewer_failures: bool,
    ) -> Result<Result<Header, String>, ApiError> {
        let node = &*self.node;
        self.require_root_of_either_api(caller).await?;
        if self.read_index().await.is_err() {
            return Ok(Err(SiteRefusal::NoLeader.to_string()));
        }
        let (began, before) = (Instant::now(), node.shared.applied_index());
        let hash_timeout = content_hash_timeout(node);
        let mut healthy_at = began;
        loop {
            // The hashes come first, so that the members are known to be healthy after that wait.
            let index = node.content_hashes.wanted_index();
            let hashes = if index > before { Some(collect_content_hashes(node, index).await) } else { None };
            let survey = survey(node).await;
            if survey.sites.active.as_ref() == Some(&site) {
                return Ok(Ok(self.response_header(Revision::default())));
            }
            let checked = check_site_promotion(&survey, &site, accepts_fewer_failures).and_then(|()| {
                healthy_at = Instant::now();
                hashes.map(|hashes| check_site_hashes(&survey, &site, &hashes)).transpose()
            });
            match checked {
                Err(SiteRefusal::Unhealthy(..)) if healthy_at.elapsed() < HEALTH_TIMEOUT => {}
                Err(SiteRefusal::NoHash(_)) if began.elapsed() < hash_timeout => {}
                Err(refusal) => return Ok(Err(refusal.to_string())),
                Ok(None) => drop(
                    self.propose_with_record(
                        Command::CheckHash.encode(&Author::Member),
                        ProposalKind::Normal,
                        None,
                    )
                    .await?,
                ),
                Ok(Some(())) => {
                    let change = SiteChange::Activate(site.clone(), survey.sites.active);
                    let data = Command::Site(change).encode(&node.require_root(caller)?);
                    match self.propose(data, ProposalKind::Normal).await?.result {
                        // The sites have changed since the survey.
                        Err(CommandError::Member(_)) => {}
                        result => {
                            return map_command_error(result)
                                .map(|_| Ok(self.response_header(Revision::default())));
                        }
                    }
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

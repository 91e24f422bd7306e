//! The replicated record of the sites: its row, and the changes that the log can make to it.
//!
//! INVARIANT: no change, however late it is applied, leaves fewer voters than the active site has members.

use store::{Batch, Family, Store, append_checksum, strip_checksum};
use types::{MemberId, MemberSite, MembershipError, SiteName, Sites};

use crate::member_list::update_record;
use crate::{Damage, Members, OpenError};

/// It exists only while a member has a site.
const ROW: &[u8] = b"apply/sites";

impl Members {
    /// The sites of the members.
    pub fn sites(&self) -> Sites {
        self.member_list.read().sites.clone()
    }

    /// Whether a member may take this site. A voter cannot change it, because a mistyped flag would cost its vote.
    pub fn validate_site(&self, id: MemberId, site: Option<&MemberSite>) -> Result<(), MembershipError> {
        let list = self.member_list.read();
        let changes = list.sites.site_of(id).zip(site).is_some_and(|(old, new)| *old != new.name);
        if !list.require_member(id)?.learner && changes { Err(MembershipError::NotLearner) } else { Ok(()) }
    }

    /// Sets or clears the site of a member.
    pub fn apply_site(
        &self,
        id: MemberId,
        site: Option<MemberSite>,
        batch: &mut Batch<'_>,
    ) -> Result<(), MembershipError> {
        self.validate_site(id, site.as_ref())?;
        let sites = &mut self.member_list.write().sites;
        if let Some(site) = site {
            sites.members.insert(id, site);
            store_sites(sites, batch);
        } else {
            forget_site(sites, id, batch);
        }
        Ok(())
    }

    /// Makes `site` the active one, if it has a member, and `previous` is still active.
    pub fn apply_activation(
        &self,
        site: SiteName,
        previous: Option<&SiteName>,
        batch: &mut Batch<'_>,
    ) -> Result<(), MembershipError> {
        let sites = &mut self.member_list.write().sites;
        if sites.active.as_ref() != previous || sites.members.values().all(|known| known.name != site) {
            return Err(MembershipError::NotFound);
        }
        sites.active = Some(site);
        store_sites(sites, batch);
        Ok(())
    }

    /// Makes a voter of a standby site a learner, if enough voters are left.
    pub fn apply_demotion(&self, id: MemberId, batch: &mut Batch<'_>) -> Result<(), MembershipError> {
        let mut list = self.member_list.write();
        if list.require_member(id)?.learner || !list.sites.is_standby(id) {
            return Err(MembershipError::NotFound);
        }
        let wanted = list.sites.members.keys().filter(|member| !list.sites.is_standby(**member)).count();
        if wanted == 0 || list.records.values().filter(|member| !member.learner).count() <= wanted {
            return Err(MembershipError::LastVoter);
        }
        update_record(&mut list, id, batch, |record| record.learner = true);
        Ok(())
    }
}

pub(crate) fn load_sites(store: &Store) -> Result<Sites, OpenError> {
    let Some(row) = store.get(Family::Meta, ROW)? else { return Ok(Sites::default()) };
    let json = strip_checksum(ROW, &row).ok_or(Damage::Checksum);
    json.and_then(|json| serde_json::from_slice(json).map_err(|_| Damage::Text))
        .map_err(|damage| OpenError::Damaged { key: ROW.escape_ascii().to_string(), damage })
}

/// With the last member that has a site, the cluster becomes one without sites.
pub(crate) fn forget_site(sites: &mut Sites, id: MemberId, batch: &mut Batch<'_>) {
    match sites.members.remove(&id) {
        Some(_) if sites.members.is_empty() => {
            sites.active = None;
            batch.delete(Family::Meta, ROW);
        }
        Some(_) => store_sites(sites, batch),
        None => {}
    }
}

fn store_sites(sites: &Sites, batch: &mut Batch<'_>) {
    let json = serde_json::to_vec(sites).expect("it has only text and numbers");
    batch.put(Family::Meta, ROW, &append_checksum(ROW, json));
}

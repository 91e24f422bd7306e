//! The replicated record of the sites: its row, and the changes that the log can make to it.
//!
//! INVARIANT: no change, however late it is applied, leaves fewer voters than the active site has members.

use backend::{Batch, Family, Store, append_checksum, strip_checksum};
use types::{MemberId, MemberSite, MembershipError, SiteName, Sites};

use super::are_enough_voters;
use crate::member_list::update_record;
use crate::{Damage, Members, OpenError};

/// It exists only while a member has a site.
const ROW: &[u8] = b"apply/sites";

impl Members {
    /// The sites of the members.
    pub fn sites(&self) -> Sites {
        self.member_list.read().sites.clone()
    }

    /// Whether a member may take this site. A voter may not if the loss of its vote would leave too few, because a flag is
    /// easily mistyped, and is changed on one member at a time.
    pub fn validate_site(&self, id: MemberId, site: Option<&MemberSite>) -> Result<(), MembershipError> {
        let list = self.member_list.read();
        let (sites, site) = (&list.sites, site.map(|site| &site.name));
        let is_active = |member: MemberId| {
            member != id && sites.active.is_some() && sites.site_of(member) == sites.active.as_ref()
        };
        let loses_vote = !list.require_member(id)?.learner
            && ![None, sites.site_of(id), sites.active.as_ref()].contains(&site)
            && list.records.keys().any(|member| is_active(*member));
        let voters = list.records.values().filter(|member| !member.learner);
        let left = voters.clone().filter(|voter| is_active(voter.id)).count();
        if loses_vote && !are_enough_voters(left, voters.count()) {
            Err(MembershipError::LastVoter)
        } else {
            Ok(())
        }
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
        if list.records.values().filter(|member| !member.learner).count() <= wanted {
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

pub(crate) fn forget_site(sites: &mut Sites, id: MemberId, batch: &mut Batch<'_>) {
    if sites.members.remove(&id).is_some() {
        store_sites(sites, batch);
    }
}

/// A site ceases to be active with its last member. Otherwise the next one with that name would take all votes.
fn store_sites(sites: &mut Sites, batch: &mut Batch<'_>) {
    sites.active.take_if(|active| sites.members.values().all(|site| site.name != *active));
    if sites.members.is_empty() {
        return batch.delete(Family::Meta, ROW);
    }
    let json = serde_json::to_vec(sites).expect("it has only text and numbers");
    batch.put(Family::Meta, ROW, &append_checksum(ROW, json));
}

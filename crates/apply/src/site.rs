//! Applies the changes of sites.

use backend::Batch;
use command::SiteChange;
use membership::Members;
use types::MembershipError;

/// Applies `change` to `members` if it is allowed, and adds its rows to the batch. Checks no permission.
pub fn apply_site_change(
    members: &Members,
    change: SiteChange,
    batch: &mut Batch<'_>,
) -> Result<(), MembershipError> {
    match change {
        SiteChange::Set(id, site) => members.apply_site(id, site, batch),
        SiteChange::Activate(site, previous) => members.apply_activation(site, previous.as_ref(), batch),
        SiteChange::Demote(id) => members.apply_demotion(id, batch),
    }
}

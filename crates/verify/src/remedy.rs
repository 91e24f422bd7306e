//! Suggests commands to recover from damage, filled in with what is still known about the member.

use types::MemberRecord;

use crate::{Component, VerifyReport};

/// A suggestion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remedy {
    /// The condition under which it applies.
    pub when: String,
    /// The command.
    pub command: String,
    /// Further steps and consequences.
    pub then: String,
}

impl VerifyReport {
    /// The suggestions, best first. Empty if there is no damage.
    pub fn remedies(&self) -> Vec<Remedy> {
        if self.is_intact() {
            return Vec::new();
        }
        let own = self.local_member();
        let members = self.database.as_ref().map_or(&[][..], |database| &database.members);
        let mut remedies = Vec::new();
        if members.is_empty() || members.len() > 1 {
            let others: Vec<String> = members
                .iter()
                .filter(|member| own.is_none_or(|own| own.id != member.id))
                .flat_map(|member| member.client_urls.iter().map(ToString::to_string).take(1))
                .collect();
            let others =
                if others.is_empty() { "URLS-OF-OTHER-MEMBERS".to_owned() } else { others.join(",") };
            let member = own.map(|own| own.id.to_string()).or_else(|| self.member_id());
            let member = member.unwrap_or_else(|| "MEMBER-NAME".to_owned());
            remedies.push(Remedy {
                when: "a majority of the cluster works without this member".to_owned(),
                command: format!("kvorumctl member replace {member} --endpoints={others}"),
                then: "move this directory aside, and start the member with the printed settings: it gets all data from \
                    the others"
                    .to_owned(),
            });
        }
        // This loses the entries after the damage, and needs an intact database.
        let can_rescue = self.is_damaged(Component::Log)
            && !self.is_damaged(Component::Database)
            && self.database.is_some();
        if can_rescue {
            let up_to = self.last_salvageable_index();
            remedies.push(Remedy {
                when: "there is no such majority, and this member has the best copy of the data".to_owned(),
                command: format!(
                    "kvorumctl snapshot restore --from-data-dir {} --salvage {}",
                    self.folder.display(),
                    Self::restore_flags(own)
                ),
                then: format!("entries after {up_to} are lost, including acknowledged ones"),
            });
        }
        remedies.push(Remedy {
            when: "there is a snapshot, or an archive of --archive-dir".to_owned(),
            command: format!("kvorumctl snapshot restore SNAPSHOT {}", Self::restore_flags(own)),
            then: "changes after the snapshot are lost; with an archive, use --archive-dir DIR instead of SNAPSHOT to \
                restore all but the last half second"
                .to_owned(),
        });
        remedies
    }

    fn member_id(&self) -> Option<String> {
        self.log?.owner.map(|(_, member)| member.to_string())
    }

    fn local_member(&self) -> Option<&MemberRecord> {
        let (_, own) = self.log?.owner?;
        self.database.as_ref()?.members.iter().find(|member| member.id == own)
    }

    /// The last entry up to which the database and the WAL are complete.
    fn last_salvageable_index(&self) -> u64 {
        let applied = self.database.as_ref().map_or(0, |database| database.applied.index.0);
        self.log.filter(|log| log.first <= applied + 1).map_or(applied, |log| applied.max(log.last))
    }

    /// The flags that restore this member's identity.
    fn restore_flags(own: Option<&MemberRecord>) -> String {
        let name = own.map(|own| own.name.as_str()).filter(|name| !name.is_empty()).unwrap_or("NAME");
        let urls = own.map(|own| own.peer_urls.iter().map(ToString::to_string).collect::<Vec<_>>());
        let urls = urls.filter(|urls| !urls.is_empty()).unwrap_or_else(|| vec!["PEER-URL".to_owned()]);
        let pairs: Vec<String> = urls.iter().map(|url| format!("{name}={url}")).collect();
        format!(
            "--name {name} --initial-cluster {} --initial-advertise-peer-urls {} --data-dir NEW-DIR",
            pairs.join(","),
            urls.join(",")
        )
    }
}

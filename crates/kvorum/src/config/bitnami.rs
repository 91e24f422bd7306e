//! Recognizes a container that was set up for Bitnami's image of etcd, whose scripts do what Kvorum does not.

use std::io::ErrorKind;
use std::path::Path;

pub(super) const DATA_DIR: &str = "/bitnami/etcd/data";
const PASSWORD_VARIABLES: [&str; 2] = ["ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE"];

#[derive(Debug, thiserror::Error)]
enum IgnoredSetting<'a> {
    #[error(
        "{0} is a setting of Bitnami's image, and does not enable authentication in Kvorum. Remove it, and name a file with \
        root's password in ETCD_INITIAL_ROOT_PASSWORD_FILE, as docs/operations/users.md describes"
    )]
    Password(&'a str),
    #[error(
        "ETCD_START_FROM_SNAPSHOT is a setting of Bitnami's image, and restores nothing in Kvorum. Run `kvorum restore` with the \
        snapshot, and remove the variable"
    )]
    Snapshot,
    #[error(
        "{0} has data that this member does not use. To take it over, set ETCD_DATA_DIR={0}, and run the member as its owner, \
        who is user 1001 in Bitnami's image. Otherwise remove that volume"
    )]
    Data(std::path::Display<'a>),
    #[error(
        "{0} may have data, and cannot be read. To take it over, set ETCD_DATA_DIR={0}, and run the member as its owner, \
        who is user 1001 in Bitnami's image. Otherwise remove that volume"
    )]
    Unreadable(std::path::Display<'a>),
}

/// What a member with this data directory would ignore, and what to do about it.
pub(super) fn ignored_settings(
    data_dir: &Path,
    bitnami_dir: &Path,
    environment: &[(String, String)],
) -> Option<String> {
    let data = match bitnami_dir.join("member").try_exists() {
        _ if data_dir == bitnami_dir || datadir::is_same_file(data_dir, bitnami_dir) => None,
        Ok(true) => Some(IgnoredSetting::Data(bitnami_dir.display())),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            Some(IgnoredSetting::Unreadable(bitnami_dir.display()))
        }
        _ => None,
    };
    let password = environment
        .iter()
        .find(|(name, value)| PASSWORD_VARIABLES.contains(&name.as_str()) && !value.is_empty());
    let is_yes = |value: &str| ["yes", "true", "1"].contains(&value.to_ascii_lowercase().as_str());
    let restores =
        environment.iter().any(|(name, value)| name == "ETCD_START_FROM_SNAPSHOT" && is_yes(value));
    let ignored = data
        .into_iter()
        .chain(restores.then_some(IgnoredSetting::Snapshot))
        .chain(password.map(|(name, _)| IgnoredSetting::Password(name)));
    Some(ignored.map(|setting| setting.to_string()).collect::<Vec<_>>().join(". "))
        .filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unused_data_a_password_and_a_snapshot_count() {
        let (volume, other) = (tempfile::tempdir().expect("a directory"), Path::new("other"));
        let password = |value: &str| [("ETCD_ROOT_PASSWORD".to_owned(), value.to_owned())];
        assert_eq!(ignored_settings(other, volume.path(), &password("")), None);
        assert!(
            ignored_settings(other, volume.path(), &password("secret"))
                .is_some_and(|text| !text.contains("secret"))
        );
        for (value, counts) in [("yes", true), ("no", false)] {
            let snapshot = [("ETCD_START_FROM_SNAPSHOT".to_owned(), value.to_owned())];
            assert_eq!(ignored_settings(other, volume.path(), &snapshot).is_some(), counts);
        }
        std::fs::create_dir(volume.path().join("member")).expect("created");
        assert!(
            ignored_settings(other, volume.path(), &[]).is_some_and(|text| text.contains("ETCD_DATA_DIR="))
        );
        assert_eq!(ignored_settings(&volume.path().join("member/.."), volume.path(), &[]), None);
    }
}

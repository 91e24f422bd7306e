//! The format of users and roles on disk. docs/FORMATS.md describes it byte by byte.

use std::collections::BTreeSet;

use backend::{Batch, CHECKSUM_BYTES, Direction, Family, Span, Store, append_checksum, strip_checksum};
use types::v2auth::Rights;

use crate::OpenError;
use crate::accounts::{Accounts, UserEntry};

const USER: &str = "v2auth/user/";
const ROLE: &str = "v2auth/role/";
const STATE: &[u8] = b"v2auth/state";
/// The bounds of all keys.
const BEGIN: &[u8] = b"v2auth/";
const END: &[u8] = b"v2auth0";

const HAS_DIRS: u8 = 0b01;
const ENABLED: u8 = 0b10;

/// Flags for lists that exist, even if they are empty.
const HAS_FIRST_LIST: u8 = 0b01;
const HAS_SECOND_LIST: u8 = 0b10;

/// Why a row is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    /// The checksum does not match.
    #[error("the checksum does not match")]
    Checksum,
    /// The row is shorter or longer than its content requires.
    #[error("its length is wrong")]
    Length,
    /// An unknown flag is set.
    #[error("its flags are unknown")]
    Flags,
    /// A text is not UTF-8.
    #[error("its text is not valid UTF-8")]
    Text,
    /// The key belongs to no known kind of row.
    #[error("its key is unknown")]
    Key,
}

/// The rows that changes have outdated. [`crate::V2Auth::stage`] writes them.
///
/// A row holds a whole user or role, and one log entry can change the same one thousands of times. So changes only note
/// their rows, and each of those is encoded once.
#[derive(Debug, Default)]
pub struct ChangedRows {
    pub(crate) state: bool,
    pub(crate) users: BTreeSet<String>,
    pub(crate) roles: BTreeSet<String>,
}

impl ChangedRows {
    pub(crate) fn is_empty(&self) -> bool {
        !self.state && self.users.is_empty() && self.roles.is_empty()
    }

    pub(crate) fn stage(&self, accounts: &Accounts, batch: &mut Batch<'_>) {
        let mut stage = |key: &[u8], row: Option<Vec<u8>>| match row {
            Some(row) => batch.put(Family::Meta, key, &append_checksum(key, row)),
            None => batch.delete(Family::Meta, key),
        };
        if self.state {
            let flags =
                if accounts.has_dirs { HAS_DIRS } else { 0 } | if accounts.enabled { ENABLED } else { 0 };
            stage(STATE, Some(vec![flags]));
        }
        for name in &self.users {
            stage(row_key(USER, name).as_bytes(), accounts.users.get(name).map(encode_user));
        }
        for name in &self.roles {
            stage(row_key(ROLE, name).as_bytes(), accounts.roles.get(name).map(encode_role));
        }
    }
}

fn encode_user(user: &UserEntry) -> Vec<u8> {
    let mut row = vec![if user.roles.is_some() { HAS_FIRST_LIST } else { 0 }];
    encode_string(&mut row, &user.hash);
    encode_list(&mut row, user.roles.as_deref());
    row
}

fn encode_role(rights: &Rights) -> Vec<u8> {
    let flag = |list: &Option<Vec<String>>, flag: u8| if list.is_some() { flag } else { 0 };
    let mut row = vec![flag(&rights.read, HAS_FIRST_LIST) | flag(&rights.write, HAS_SECOND_LIST)];
    encode_list(&mut row, rights.read.as_deref());
    encode_list(&mut row, rights.write.as_deref());
    row
}

/// Loads all rows.
pub(crate) fn load_accounts(store: &Store) -> Result<Accounts, OpenError> {
    let mut accounts = Accounts::default();
    let span = Span { lower: Some(BEGIN.to_vec()), upper: Some(END.to_vec()) };
    let mut cursor = store.scan(Family::Meta, &span, Direction::Forward);
    while let Some((key, row)) = cursor.row() {
        let damaged = |damage| OpenError::Damaged { key: key.escape_ascii().to_string(), damage };
        load_row(&mut accounts, key, row).map_err(damaged)?;
        cursor.step();
    }
    cursor.finish()?;
    accounts.bytes = accounts.count_bytes();
    Ok(accounts)
}

fn load_row(accounts: &mut Accounts, key: &[u8], row: &[u8]) -> Result<(), Damage> {
    let damage = if row.len() < CHECKSUM_BYTES { Damage::Length } else { Damage::Checksum };
    let body = strip_checksum(key, row).ok_or(damage)?;
    let (flags, body) = body.split_first().ok_or(Damage::Length)?;
    let (flags, mut rest) = (*flags, RowReader(body));
    let text = std::str::from_utf8(key).map_err(|_| Damage::Text)?;
    if key == STATE {
        reject_unknown_flags(flags, HAS_DIRS | ENABLED)?;
        (accounts.has_dirs, accounts.enabled) = (flags & HAS_DIRS != 0, flags & ENABLED != 0);
    } else if let Some(name) = text.strip_prefix(USER) {
        reject_unknown_flags(flags, HAS_FIRST_LIST)?;
        let hash = rest.read_string()?.into();
        accounts
            .users
            .insert(name.to_owned(), UserEntry { hash, roles: rest.read_list(flags & HAS_FIRST_LIST != 0)? });
    } else if let Some(name) = text.strip_prefix(ROLE) {
        reject_unknown_flags(flags, HAS_FIRST_LIST | HAS_SECOND_LIST)?;
        let read = rest.read_list(flags & HAS_FIRST_LIST != 0)?;
        accounts
            .roles
            .insert(name.to_owned(), Rights { read, write: rest.read_list(flags & HAS_SECOND_LIST != 0)? });
    } else {
        return Err(Damage::Key);
    }
    if rest.0.is_empty() { Ok(()) } else { Err(Damage::Length) }
}

fn reject_unknown_flags(flags: u8, known: u8) -> Result<(), Damage> {
    if flags & !known == 0 { Ok(()) } else { Err(Damage::Flags) }
}

fn row_key(prefix: &str, name: &str) -> String {
    format!("{prefix}{name}")
}

fn encode_string(row: &mut Vec<u8>, text: &str) {
    let length = u32::try_from(text.len()).expect("a command is smaller than 4 GiB");
    row.extend_from_slice(&length.to_be_bytes());
    row.extend_from_slice(text.as_bytes());
}

/// Writes a list. A missing list takes no bytes; the flags tell it from an empty one.
fn encode_list(row: &mut Vec<u8>, list: Option<&[String]>) {
    let Some(list) = list else { return };
    let length = u32::try_from(list.len()).expect("a command is smaller than 4 GiB");
    row.extend_from_slice(&length.to_be_bytes());
    for text in list {
        encode_string(row, text);
    }
}

/// The rest of a row.
struct RowReader<'a>(&'a [u8]);

impl<'a> RowReader<'a> {
    fn read_u32(&mut self) -> Result<usize, Damage> {
        let (number, rest) = self.0.split_first_chunk::<4>().ok_or(Damage::Length)?;
        self.0 = rest;
        Ok(u32::from_be_bytes(*number) as usize)
    }

    fn read_string(&mut self) -> Result<&'a str, Damage> {
        let length = self.read_u32()?;
        let (text, rest) = self.0.split_at_checked(length).ok_or(Damage::Length)?;
        self.0 = rest;
        std::str::from_utf8(text).map_err(|_| Damage::Text)
    }

    fn read_list(&mut self, is_there: bool) -> Result<Option<Vec<String>>, Damage> {
        if !is_there {
            return Ok(None);
        }
        let length = self.read_u32()?;
        (0..length).map(|_| self.read_string().map(str::to_owned)).collect::<Result<_, _>>().map(Some)
    }
}

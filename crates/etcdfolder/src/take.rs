//! The import itself: first the database, then the v2 tree of the snapshot, then the log.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use apply::{Entry as OurEntry, Machine, Position};
use bolt::{BoltError, Reader, Seek};
use bytes::Bytes;
use command::Command;
use etcdfile::{IntakeError, Taken};
use prost::Message;
use store::{Store, StoreError};
use types::v2::{Get, Timestamp, Write};
use types::{Author, Identity, Index, Term};
use v2auth::V2Auth;
use v2store::V2Store;

use crate::folder::EtcdFolder;
use crate::log::{Log, LogError};
use crate::messages::{ConfChange, Entry, Internal, V2Request};
use crate::permission::author_for;
use crate::request::{self, V2};
use crate::snapshot;
use crate::tree::{self, TreeError};
use crate::users::Users;

/// Why an import failed. Any data written so far must be discarded.
#[derive(Debug, thiserror::Error)]
pub enum TakeError {
    /// A file cannot be read.
    #[error("cannot read {path}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// etcd's database cannot be read.
    #[error("cannot read its database")]
    File(#[from] BoltError),
    /// etcd's database cannot be imported.
    #[error("cannot import its database")]
    Intake(#[from] IntakeError),
    /// A snapshot was received from another member, but its database is missing.
    #[error(
        "its database ends at entry {database}, before its snapshot at entry {snapshot}, and {missing} does not exist"
    )]
    Older {
        /// The last entry applied to the database.
        database: u64,
        /// The last entry in the snapshot.
        snapshot: u64,
        /// The missing database of the snapshot.
        missing: PathBuf,
    },
    /// The end of the log is missing.
    #[error("its log ends at entry {log}, but its database already contains entry {database}")]
    Short {
        /// The last entry in the log.
        log: u64,
        /// The last entry applied to the database.
        database: u64,
    },
    /// The log cannot be read.
    #[error(transparent)]
    Log(#[from] LogError),
    /// An entry cannot be decoded by this version.
    #[error("entry {0} of its log cannot be decoded")]
    Entry(u64),
    /// The v2 tree cannot be imported.
    #[error(transparent)]
    Tree(#[from] TreeError),
    /// A v2 user or role is invalid.
    #[error("the v2 user or role {0} is invalid")]
    User(String),
    /// The new database cannot be written.
    #[error("cannot write the database")]
    Store(#[from] StoreError),
    /// The v2 keyspace cannot be written.
    #[error("cannot write the v2 keyspace")]
    V2(#[from] v2store::OpenError),
    /// The v2 users cannot be written.
    #[error("cannot write the v2 users")]
    V2Auth(#[from] v2auth::OpenError),
    /// The state machine cannot be opened.
    #[error("cannot open the state")]
    State(#[from] apply::OpenError),
    /// An entry cannot be applied.
    #[error("cannot apply its log")]
    Apply(#[from] apply::ApplyError),
}

/// The open database file and its size.
struct Database<'a>(&'a File, u64);

impl<'a> Database<'a> {
    fn open(path: &std::path::Path, file: &'a File) -> Result<Reader<Self>, TakeError> {
        let about = file.metadata().map_err(|source| TakeError::Io { path: path.to_owned(), source })?;
        Ok(Reader::open(Self(file, about.len()))?)
    }
}

impl Seek for Database<'_> {
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(into, offset)
    }

    fn bytes(&self) -> u64 {
        self.1
    }
}

/// Imports `folder` into an empty store, durably. Returns the last applied position.
pub fn take(folder: &EtcdFolder, store: &Arc<Store>) -> Result<Position, TakeError> {
    let failed = |(path, source)| TakeError::Io { path, source };
    let found = snapshot::newest(&folder.snapshots).map_err(failed)?;
    let log = Log::after(&folder.segments, &found)?;
    let Taken { index, term, .. } = take_database(folder, found.index, store)?;
    let mut version = etcdfile::cluster_version_in(&Database::open(&folder.database.0, &folder.database.1)?)?;
    let strict_since = strict_since(&log, term)?;
    let last = found.index + log.len() as u64;
    if last < index.0 {
        return Err(TakeError::Short { log: last, database: index.0 });
    }

    let mut users = Users::default();
    let mut batch = store.batch();
    tree::stage(&found.json, &mut users, &mut batch)?;
    store.write(batch)?;
    // The v2 tree is as old as the snapshot, so it needs the entries that the v3 database already contains.
    let done = index.0.max(found.index);
    let ahead = usize::try_from(done - found.index).unwrap_or(usize::MAX).min(log.len());
    let v2 = V2Store::open(store)?;
    let mut last_term = found.term;
    for at in 0..ahead {
        let Some(entry) = log.entry(at)? else { break };
        last_term = entry.term;
        version = version_in(&entry).unwrap_or(version);
        let mut batch = store.batch();
        match what(&entry)? {
            What::V2(V2::Keys(write, now)) => {
                if !(entry.index > strict_since && is_of_directory(&v2, &write, now)) {
                    let _refused_in_etcd_too = v2.apply(&write, now, &mut batch);
                }
            }
            other => v2.pass(own_indexes(&other, &mut users)),
        }
        v2.stage(&mut batch);
        store.write(batch)?;
    }
    drop(v2);

    let mut machine = Machine::open(Arc::clone(store))?;
    let term = term.0.max(last_term).max(1);
    machine.bootstrap(Position { index: Index(done), term: Term(term) }, &[])?;
    for at in ahead..log.len() {
        let Some(entry) = log.entry(at)? else { break };
        version = version_in(&entry).unwrap_or(version);
        if !go_on(&mut machine, &entry, entry.index > strict_since, &version, &mut users)? {
            return Err(undecided(folder, entry.index));
        }
    }
    let auth = V2Auth::open(store)?;
    let mut batch = store.batch();
    users.stage(&auth, &mut batch).map_err(TakeError::User)?;
    machine.v2().stage(&mut batch);
    store.write(batch)?;
    store.flush()?;
    Ok(machine.position())
}

/// Imports the database, which must include entry `snapshot`.
fn take_database(folder: &EtcdFolder, snapshot: u64, store: &Store) -> Result<Taken, TakeError> {
    let (path, file) = &folder.database;
    let reader = Database::open(path, file)?;
    let database = etcdfile::index_in(&reader)?.0;
    if database >= snapshot {
        return Ok(etcdfile::take_etcd(&reader, store)?);
    }
    // etcd received the database from another member, but stopped before putting it in place.
    let path = folder.snap.join(format!("{snapshot:016x}.snap.db"));
    let file = File::open(&path).map_err(|source| match source.kind() {
        io::ErrorKind::NotFound => TakeError::Older { database, snapshot, missing: path.clone() },
        _ => TakeError::Io { path: path.clone(), source },
    })?;
    Ok(etcdfile::take_etcd(&Database::open(&path, &file)?, store)?)
}

/// The index from which on the log was written by etcd 3.5 or later, which refuses to update v2 directories. `term` is
/// the one in the database, which only these versions have.
fn strict_since(log: &Log, term: Term) -> Result<u64, TakeError> {
    if term == Term::default() {
        return Ok(u64::MAX);
    }
    // If older versions have written a part of the log, the cluster's version was raised after it.
    let mut since = 0;
    for at in 0..log.len() {
        let Some(entry) = log.entry(at)? else { break };
        if matches!(Internal::decode(entry.data), Ok(Internal { cluster_version: Some(_), .. })) {
            since = entry.index;
        }
    }
    Ok(since)
}

/// Whether a write updates a directory.
fn is_of_directory(v2: &V2Store, write: &Write, now: Timestamp) -> bool {
    let Write::Update { path, .. } = write else { return false };
    let get = Get { path: path.clone(), recursive: false, sorted: false };
    v2.get(&get, now).is_ok_and(|event| event.node.dir)
}

/// The cluster version that an entry sets.
fn version_in(entry: &Entry) -> Option<String> {
    Some(Internal::decode(entry.data.clone()).ok()?.cluster_version?.version)
}

fn undecided(folder: &EtcdFolder, index: u64) -> TakeError {
    let text = format!(
        "entry {index} is a transaction without full permission, which some patch releases of etcd execute and others \
         deny, and the files do not name the release: start that etcd once, stop it with SIGTERM, and import again"
    );
    let path = folder.segments.last().cloned().unwrap_or_default();
    TakeError::Io { path, source: io::Error::other(text) }
}

/// Applies an entry to the complete state. `strict` means that etcd did not update v2 directories, and `version` is
/// the cluster's. Returns `false` if it cannot be told whether etcd executed the entry.
fn go_on(
    machine: &mut Machine,
    entry: &Entry,
    strict: bool,
    version: &str,
    users: &mut Users,
) -> Result<bool, TakeError> {
    let data = match what(entry)? {
        What::V2(V2::Keys(write, now)) if strict && is_of_directory(machine.v2(), &write, now) => {
            Bytes::new()
        }
        What::V2(V2::Keys(write, now)) => Command::V2 { write, now }.encode(),
        What::V3(request) => {
            let leases = Arc::clone(machine.leases());
            let author = request.header.as_ref().filter(|header| !header.user.is_empty());
            let author = author.map_or(Author::Nobody, |header| {
                Author::User(Identity { user: header.user.clone(), revision: header.auth_revision })
            });
            // Requests of etcd itself have no header.
            let author = if request.header.is_none() { Author::Member } else { author };
            match request::v3(*request, |id| leases.get(id).map(|terms| terms.born)) {
                Some(command) => match author_for(machine, &command, author, version) {
                    Some(author) => command.encode_by(&author),
                    None => return Ok(false),
                },
                None => Bytes::new(),
            }
        }
        other => {
            machine.v2().pass(own_indexes(&other, users));
            Bytes::new()
        }
    };
    let entry = OurEntry { index: Index(entry.index), term: Term(entry.term), data, awaited: Vec::new() };
    machine.apply(std::iter::once(&entry))?;
    Ok(true)
}

/// The content of an entry.
enum What {
    V2(V2),
    V3(Box<Internal>),
    /// An internal change of etcd, with the number of v2 indexes it uses up.
    Own(u64),
}

fn what(entry: &Entry) -> Result<What, TakeError> {
    let bad = |_| TakeError::Entry(entry.index);
    match entry.kind {
        0 if entry.data.is_empty() => Ok(What::Own(0)),
        0 => match Internal::decode(entry.data.clone()) {
            Ok(Internal { v2: Some(request), .. }) => Ok(What::V2(request::v2(&request))),
            Ok(request) if request.cluster_version.is_some() || request.member_attributes.is_some() => {
                Ok(What::Own(1))
            }
            Ok(request) => Ok(What::V3(Box::new(request))),
            Err(_) => {
                let request = V2Request::decode(entry.data.clone()).map_err(bad)?;
                Ok(What::V2(request::v2(&request)))
            }
        },
        // A removal uses up two indexes, because etcd also records the removed member.
        1 => match ConfChange::decode(entry.data.clone()).map_err(bad)?.kind {
            1 => Ok(What::Own(2)),
            _ => Ok(What::Own(1)),
        },
        _ => Err(TakeError::Entry(entry.index)),
    }
}

/// The number of v2 indexes used up by anything except changes of client keys.
fn own_indexes(what: &What, users: &mut Users) -> u64 {
    match what {
        What::V2(V2::Own) => 1,
        What::V2(V2::Users(path, request)) => u64::from(users.apply(path, request)),
        What::Own(indexes) => *indexes,
        What::V2(V2::Keys(..) | V2::Nothing) | What::V3(_) => 0,
    }
}

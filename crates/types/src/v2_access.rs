//! Who sends a v2 request, what it needs, and what it is granted. `apply::V2Users` decides with these values.
//!
//! v2's own roles have patterns for the text of a path. v3's permissions are for keys, in which a file is one key and a directory is
//! a range. A caller can have one without the other, and some requests work on both. Then the node at the path decides.

use bytes::Bytes;

use crate::v2::{Path, Write};
use crate::v2auth::Access;
use crate::{Author, Identity};

/// What a caller has proven. It has no password, so it can enter the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Principal {
    /// The credentials are wrong, or were not checked because authentication was disabled.
    #[default]
    Unverified,
    /// There are no credentials.
    Guest,
    /// The common name of a verified certificate. If there is no such user, the caller is a guest.
    Certificate(String),
    /// The password of a user of the API whose users count. Backups keep the hashes, so their replay decides the same.
    Password {
        /// The name.
        name: String,
        /// The checksum of the hash that the password has matched. A new password gets a new salt, and so another checksum.
        hash_checksum: u32,
    },
    /// The token of a v3 login. It counts only at its revision, because any later change may have been a logout.
    Token(Identity),
}

/// The author of a write that the rules of v2 govern, with the facts that the check needs and the command lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct V2Author {
    /// Who has sent it.
    pub principal: Principal,
    /// The path as it was sent, if it differs from that of the write. v2's own roles can tell a trailing slash.
    pub raw_path: Option<String>,
    /// Whether the request has asked for everything below its path.
    pub recursive: bool,
    /// For a write of a v3 client, the prefix of the bridge, whose keys v2's own users guard.
    pub bridge_prefix: Option<Bytes>,
}

impl V2Author {
    /// The user of v3 who has sent a v3 write to a member with the bridge.
    pub fn v3_user(&self) -> Option<Author> {
        match (&self.principal, &self.bridge_prefix) {
            (Principal::Token(login), Some(_)) => Some(Author::User(login.clone())),
            _ => None,
        }
    }
}

/// What a request can reach at its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// It fails on a directory.
    File,
    /// It fails on a file.
    Directory,
    /// The file or the directory, whichever is there.
    Node,
    /// Everything below the path, and the file if there is one.
    Subtree,
}

/// What a request for a key needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRequest {
    /// What it needs of v2's own roles.
    pub access: Access,
    /// Its node.
    pub path: Path,
    /// What it can reach there.
    pub reach: Reach,
    /// Whether its result depends on a stored value.
    pub reads: bool,
}

impl KeyRequest {
    /// A read or a wait.
    pub fn for_read(raw_path: &str, recursive: bool) -> Self {
        let access = Access::Key { path: raw_path.to_owned(), write: false, recursive };
        let reach = if recursive { Reach::Subtree } else { Reach::Node };
        Self { access, path: Path::clean(raw_path), reach, reads: true }
    }

    /// A write.
    pub fn for_write(write: &Write, author: &V2Author) -> Self {
        let path = write.path().cloned().unwrap_or_else(|| Path::clean("/"));
        let (reach, reads) = reach_of_write(write);
        let raw_path = author.raw_path.as_deref().unwrap_or(path.as_str()).to_owned();
        let access = Access::Key { path: raw_path, write: true, recursive: author.recursive };
        Self { access, path, reach, reads }
    }
}

/// Its reach, and whether its result depends on a stored value.
fn reach_of_write(write: &Write) -> (Reach, bool) {
    match write {
        // It replaces a file.
        Write::Set { dir: true, refresh, .. } => (Reach::Subtree, *refresh),
        Write::Create { dir, in_order, .. } if *dir || *in_order => (Reach::Directory, false),
        // Without a value, it can give a directory a TTL, whose end deletes all that it contains.
        Write::Update { value, refresh, .. } if value.is_empty() => (Reach::Node, *refresh),
        Write::Set { refresh, .. } | Write::Update { refresh, .. } => (Reach::File, *refresh),
        Write::CompareAndSwap { .. } | Write::CompareAndDelete { .. } => (Reach::File, true),
        Write::Delete { recursive: true, .. } | Write::Expire { .. } => (Reach::Subtree, false),
        Write::Delete { dir: true, .. } => (Reach::Node, false),
        Write::Create { .. } | Write::Delete { .. } => (Reach::File, false),
    }
}

/// The kinds of node for which a permission holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeKinds {
    /// A file at the path.
    pub file: bool,
    /// A directory at the path, with all that it can contain.
    pub directory: bool,
}

impl NodeKinds {
    /// Whatever is at the path.
    pub const BOTH: Self = Self { file: true, directory: true };

    /// Whether it holds for this kind of node.
    pub fn includes(self, is_directory: bool) -> bool {
        if is_directory { self.directory } else { self.file }
    }
}

/// What a permitted request may do at its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The nodes on which it may work. If there is no node at the path, it is permitted.
    pub kinds: NodeKinds,
    /// Whether its response may show the value of a file.
    pub may_read_file: bool,
}

impl Grant {
    /// No limit.
    pub const ALL: Self = Self { kinds: NodeKinds::BOTH, may_read_file: true };

    /// Whether it holds for only one of the kinds of node on which the request works.
    pub fn depends_on_node(self) -> bool {
        self.kinds != NodeKinds::BOTH
    }
}

//! What is known about one call, and the line that it becomes.
//!
//! A record is a task-local value, so that it reaches the member through every protocol. A write takes it through Raft.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::json::{Budget, push_address, push_name, push_number, push_string};
use crate::log::AuditLog;
use crate::refusals::RefusedCall;

/// The limit for the keys of a line that reports changes, and again for the changed keys.
const KEYS_BYTES_MAX: usize = 1 << 20;
/// The limit for the keys of any other line, which a caller without rights can cause.
const UNCHANGED_KEYS_BYTES_MAX: usize = 8 << 10;
/// The limit for any other field.
const FIELD_BYTES_MAX: usize = 1 << 10;

tokio::task_local! {
    static CURRENT: Arc<Record>;
}

/// The record of the running call; `None` without an audit log.
pub fn current() -> Option<Arc<Record>> {
    CURRENT.try_with(Arc::clone).ok()
}

/// Adds to the record of the running call, if there is one.
pub fn with_current<T>(add: impl FnOnce(&mut Entry) -> T) -> Option<T> {
    CURRENT.try_with(|record| add(&mut record.entry())).ok()
}

/// Keeps `future` a part of the running call, if it is spawned.
pub fn in_current_scope<F: Future>(future: F) -> impl Future<Output = F::Output> {
    Record::scope_if_any(current(), future)
}

/// Where a call comes from. A member's own work has none of it.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    /// `grpc`, `json`, `v2` or `http`.
    pub api: &'static str,
    /// Whether it came through a route of the console.
    pub is_console: bool,
    /// The other end of the connection; `None` for a Unix socket.
    pub address: Option<SocketAddr>,
    /// The header `X-Forwarded-For`, which anybody can send.
    pub forwarded_for: Option<Vec<u8>>,
    /// The verified common name of the client's certificate.
    pub certificate: Option<Arc<str>>,
}

/// How a call or its write has ended, with the text of an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It was executed.
    Ok,
    /// The caller has not proven a user who may do this.
    Denied(Cow<'static, str>),
    /// It was refused for another reason.
    Failed(Cow<'static, str>),
    /// An error that does not tell whether a write is executed.
    Unknown(Cow<'static, str>),
    /// The caller has left, or its deadline has passed.
    Canceled,
}

impl Verdict {
    fn result_and_error(&self) -> (&'static str, Option<&str>) {
        match self {
            Self::Ok => ("ok", None),
            Self::Denied(error) => ("denied", Some(error)),
            Self::Failed(error) => ("failed", Some(error)),
            Self::Unknown(error) => ("unknown", Some(error)),
            Self::Canceled => ("canceled", None),
        }
    }
}

/// The record of a call. Its line is queued when it is dropped, if it is due one.
#[derive(Debug)]
pub struct Record(Mutex<Entry>);

impl Record {
    /// Begins a record that is written only if the call is denied, until more is known.
    pub fn new(log: Arc<AuditLog>, origin: Origin) -> Arc<Self> {
        Arc::new(Self(Mutex::new(Entry::new(log, origin))))
    }

    /// Runs `future` as a part of this call.
    pub fn scope<F: Future>(self: Arc<Self>, future: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, future)
    }

    /// Like [`Self::scope`], where there may be no audit log.
    pub async fn scope_if_any<F: Future>(record: Option<Arc<Self>>, future: F) -> F::Output {
        match record {
            Some(record) => record.scope(future).await,
            None => future.await,
        }
    }

    /// What is known so far.
    pub fn entry(&self) -> MutexGuard<'_, Entry> {
        self.0.lock()
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        self.0.get_mut().write_if_due();
    }
}

/// The contents of a record.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Entry {
    log: Arc<AuditLog>,
    origin: Origin,
    operation: Cow<'static, str>,
    /// Whether it gets a line even if it changes no key, and is not denied.
    is_required: bool,
    is_login: bool,
    waits_after_write: bool,
    /// Whether it may have had an effect, although it has failed and has no write.
    may_have_acted: bool,
    is_truncated: bool,
    user: Option<String>,
    claimed_user: Option<String>,
    keys: Vec<(Bytes, Bytes)>,
    /// Further fields, as JSON.
    fields: String,
    changes: Option<Changes>,
    revision: Option<u64>,
    answer: Option<Verdict>,
    write_outcome: Option<Verdict>,
}

/// The keys that a call has changed, as the items of JSON lists.
#[derive(Debug)]
struct Changes {
    written: String,
    deleted: String,
    deleted_count: u64,
    budget: Budget,
}

impl Entry {
    fn new(log: Arc<AuditLog>, origin: Origin) -> Self {
        Self {
            log,
            origin,
            operation: Cow::Borrowed(""),
            is_required: false,
            is_login: false,
            waits_after_write: false,
            may_have_acted: false,
            is_truncated: false,
            user: None,
            claimed_user: None,
            keys: Vec::new(),
            fields: String::new(),
            changes: None,
            revision: None,
            answer: None,
            write_outcome: None,
        }
    }

    /// For corrections.
    pub fn origin_mut(&mut self) -> &mut Origin {
        &mut self.origin
    }

    /// Names the operation.
    pub fn set_operation(&mut self, operation: impl Into<Cow<'static, str>>) {
        self.operation = operation.into();
    }

    /// Whether the request has got as far as an operation.
    pub fn has_operation(&self) -> bool {
        !self.operation.is_empty()
    }

    /// Makes it due a line, whatever its result.
    pub fn require_line(&mut self) {
        self.is_required = true;
    }

    /// For a lock or an election: that its write was executed does not mean that it has succeeded.
    pub fn mark_waits_after_write(&mut self) {
        self.waits_after_write = true;
    }

    /// For a call that acts without a write, such as a defragmentation: unless it is denied, it keeps its line whatever its result.
    pub fn mark_acts_without_write(&mut self) {
        self.may_have_acted = true;
    }

    /// Sets the user, whose credentials must have been verified.
    pub fn set_user(&mut self, name: &str) {
        if !self.is_login && self.user.as_deref() != Some(name) {
            self.user = Some(name.to_owned());
        }
    }

    /// Whether it is due a line, but has no user yet.
    pub fn lacks_user(&self) -> bool {
        self.user.is_none() && self.is_required
    }

    /// Sets the name that came with a password. It is shown unless a user is verified.
    pub fn set_claimed_user(&mut self, name: &str) {
        self.claimed_user = Some(name[..name.floor_char_boundary(FIELD_BYTES_MAX)].to_owned());
    }

    /// Makes it a login, which verifies the claimed user if it succeeds, and nobody else.
    pub fn mark_login(&mut self) {
        (self.is_login, self.is_required, self.user) = (true, true, None);
    }

    /// Adds a key of the request, or a range as etcd's requests have it.
    pub fn add_key(&mut self, key: Bytes, range_end: Bytes) {
        self.is_required = self.is_required || self.log.records_read(&key, &range_end);
        self.keys.push((key, range_end));
    }

    /// Adds a path of v2, which may be a directory.
    pub fn add_v2_path(&mut self, path: &str) {
        let directory = path.trim_end_matches('/');
        let below = || (format!("{directory}/"), format!("{directory}0"));
        let reads_below =
            |(first, end): (String, String)| self.log.records_read(first.as_bytes(), end.as_bytes());
        self.is_required = self.is_required || reads_below(below());
        self.add_key(Bytes::copy_from_slice(path.as_bytes()), Bytes::new());
    }

    /// Adds a field with text.
    pub fn add_text(&mut self, name: &'static str, text: impl AsRef<[u8]>) {
        let mut budget = Budget::new(FIELD_BYTES_MAX);
        push_name(&mut self.fields, name);
        budget.push_string(&mut self.fields, text.as_ref());
        self.is_truncated |= budget.is_exceeded;
    }

    /// Adds a field with a list of texts, unless that is empty.
    pub fn add_texts(&mut self, name: &'static str, texts: &[String]) {
        let mut budget = Budget::new(UNCHANGED_KEYS_BYTES_MAX);
        let mut items = String::new();
        for text in texts {
            push_item(&mut items, &mut budget, text.as_bytes());
        }
        push_list(&mut self.fields, name, &items);
        self.is_truncated |= budget.is_exceeded;
    }

    /// Adds a field with a number.
    pub fn add_number(&mut self, name: &'static str, number: i64) {
        let _ = write!(self.fields, ",\"{name}\":{number}");
    }

    /// Adds a field with the id of a lease or a member, as etcdctl shows it.
    pub fn add_id(&mut self, name: &'static str, id: u64) {
        let _ = write!(self.fields, ",\"{name}\":\"{id:x}\"");
    }

    /// Adds a key that was changed at `revision`.
    pub fn add_change(&mut self, key: &[u8], is_deletion: bool, revision: u64) {
        let changes = self.changes.get_or_insert_with(|| Changes {
            written: String::new(),
            deleted: String::new(),
            deleted_count: 0,
            budget: Budget::new(KEYS_BYTES_MAX),
        });
        changes.deleted_count += u64::from(is_deletion);
        let list = if is_deletion { &mut changes.deleted } else { &mut changes.written };
        push_item(list, &mut changes.budget, key);
        self.revision = Some(revision);
    }

    /// Sets the revision of a call that has changed no key.
    pub fn set_revision(&mut self, revision: u64) {
        if self.changes.is_none() {
            self.revision = Some(revision);
        }
    }

    /// Sets what is known about its write. That counts if the caller does not learn it.
    pub fn set_write_outcome(&mut self, outcome: Verdict) {
        self.write_outcome = Some(outcome);
    }

    /// Sets what the caller is told. Only the first answer counts.
    pub fn answer(&mut self, answer: Verdict) {
        self.answer.get_or_insert(answer);
    }

    /// For a stream that has begun to answer: writes its line now, and a further one only if it is denied later.
    pub fn report_start(&mut self) {
        self.answer = Some(Verdict::Ok);
        self.write_if_due();
        (self.answer, self.is_required) = (None, false);
    }

    /// For a stream that ends for lack of a permission, whatever its caller was told.
    pub fn deny_running_stream(&mut self, reason: impl Into<Cow<'static, str>>) {
        self.answer = Some(Verdict::Denied(reason.into()));
    }

    /// Writes the line of one watch of a stream, if it is due one. Locks and elections watch too, within their own line.
    pub fn report_watch(&self, key: &[u8], range_end: &[u8], answer: Verdict) {
        if self.operation != "Watch" {
            return;
        }
        let mut part = Self::new(Arc::clone(&self.log), self.origin.clone());
        (part.operation, part.user, part.answer) = (self.operation.clone(), self.user.clone(), Some(answer));
        part.add_key(Bytes::copy_from_slice(key), Bytes::copy_from_slice(range_end));
        part.write_if_due();
    }

    /// What happened, and whether the caller has not learned it.
    fn verdict(&self) -> (Verdict, bool) {
        let outcome = self.write_outcome.as_ref().filter(|_| !self.waits_after_write);
        match (self.answer.as_ref().unwrap_or(&Verdict::Canceled), outcome) {
            (Verdict::Unknown(_) | Verdict::Canceled, Some(outcome)) => (outcome.clone(), true),
            (Verdict::Unknown(error), None) => (Verdict::Failed(error.clone()), false),
            (answer, _) => (answer.clone(), false),
        }
    }

    fn write_if_due(&self) {
        // Some calls only show less for a wrong password.
        let is_unproven = self.claimed_user.is_some() && self.user.is_none();
        let is_denied = is_unproven || matches!(self.answer, Some(Verdict::Denied(_)));
        if self.is_required || self.changes.is_some() || is_denied {
            self.log.write(self.as_refused_call(), |line| self.push_fields(line));
        }
    }

    /// The call for a summary, if it was certainly not executed.
    fn as_refused_call(&self) -> Option<RefusedCall> {
        let may_have_written = self.changes.is_some()
            || !matches!(self.write_outcome, None | Some(Verdict::Denied(_) | Verdict::Failed(_)));
        if may_have_written {
            return None;
        }
        let (verdict, _) = self.verdict();
        let is_refused = match verdict {
            Verdict::Denied(_) => true,
            Verdict::Failed(_) | Verdict::Canceled => !self.may_have_acted,
            Verdict::Ok | Verdict::Unknown(_) => false,
        };
        let (result, address) =
            (verdict.result_and_error().0, self.origin.address.map(|address| address.ip()));
        is_refused.then(|| RefusedCall::new(&self.operation, result, self.user.as_deref(), address))
    }

    fn push_fields(&self, line: &mut String) {
        let ((verdict, is_unanswered), origin) = (self.verdict(), &self.origin);
        let (user, claimed_user) = match (&self.user, &self.claimed_user) {
            (None, claimed) if self.is_login && verdict == Verdict::Ok => (claimed, None),
            (None, claimed) => (&None, claimed.as_deref().map(without_password)),
            (user, _) => (user, None),
        };
        let (result, error) = verdict.result_and_error();
        let mut is_truncated = self.is_truncated;
        for (name, text) in [
            ("operation", Some(self.operation.as_bytes())),
            ("result", Some(result.as_bytes())),
            ("error", error.map(str::as_bytes)),
            ("user", user.as_deref().map(str::as_bytes)),
            ("claimed_user", claimed_user.as_deref().map(str::as_bytes)),
            ("certificate", origin.certificate.as_deref().map(str::as_bytes)),
            ("forwarded_for", origin.forwarded_for.as_deref()),
            ("api", Some(origin.api.as_bytes())),
        ] {
            if let Some(text) = text.filter(|text| !text.is_empty()) {
                push_name(line, name);
                push_string(line, text.get(..FIELD_BYTES_MAX).unwrap_or(text));
                is_truncated |= text.len() > FIELD_BYTES_MAX;
            }
        }
        if let Some(address) = origin.address {
            push_name(line, "address");
            push_address(line, address);
        }
        if let Some(revision) = self.revision {
            push_name(line, "revision");
            push_number(line, revision, 1);
        }
        line.push_str(&self.fields);
        is_truncated |= self.push_keys(line);
        for (name, is_set) in
            [("console", origin.is_console), ("unanswered", is_unanswered), ("truncated", is_truncated)]
        {
            if is_set {
                line.extend([",\"", name, "\":true"]);
            }
        }
    }

    /// Returns whether some are left out.
    fn push_keys(&self, line: &mut String) -> bool {
        let mut budget =
            Budget::new(if self.changes.is_some() { KEYS_BYTES_MAX } else { UNCHANGED_KEYS_BYTES_MAX });
        for (at, (key, range_end)) in self.keys.iter().enumerate() {
            if !budget.admits_item() {
                break;
            }
            line.push_str(if at == 0 { r#","keys":[{"key":"# } else { r#"},{"key":"# });
            budget.push_string(line, key);
            if !range_end.is_empty() {
                push_name(line, "range_end");
                budget.push_string(line, range_end);
            }
        }
        if !self.keys.is_empty() {
            line.push_str("}]");
        }
        let Some(changes) = &self.changes else { return budget.is_exceeded };
        push_list(line, "written", &changes.written);
        push_list(line, "deleted", &changes.deleted);
        if changes.deleted_count > 0 {
            let _ = write!(line, ",\"deleted_count\":{}", changes.deleted_count);
        }
        budget.is_exceeded || changes.budget.is_exceeded
    }
}

/// With `--user=NAME:PASSWORD` beside `--password`, etcdctl sends the whole of the first as the name.
fn without_password(claimed: &str) -> Cow<'_, str> {
    claimed.split_once(':').map_or(claimed.into(), |(name, _)| format!("{name}:***").into())
}

fn push_item(items: &mut String, budget: &mut Budget, text: &[u8]) {
    if budget.admits_item() {
        items.reserve(text.len() + 3);
        items.extend((!items.is_empty()).then_some(','));
        budget.push_string(items, text);
    }
}

fn push_list(line: &mut String, name: &str, items: &str) {
    if !items.is_empty() {
        push_name(line, name);
        line.extend(["[", items, "]"]);
    }
}

/// Writes a line for a change of this member's history, which has no caller, if there is a `log`.
pub fn record_history_change(log: Option<&Arc<AuditLog>>, operation: &'static str, cause: &str) {
    let Some(log) = log else { return };
    let record = Record::new(Arc::clone(log), Origin { api: "recover", ..Origin::default() });
    let mut entry = record.entry();
    entry.set_operation(operation);
    entry.add_text("cause", cause);
    entry.answer(Verdict::Ok);
    entry.require_line();
}

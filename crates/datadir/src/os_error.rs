//! Errors of the operating system that say nothing about the data, and what to do about each.

const FREE_SPACE: &str = "; free some space on the disk, and start again";
const CHECK_DISK: &str = "; the disk or its file system has failed, and the data may be intact: check the kernel's log and the \
                          mount, and start again. If the error stays, see docs/operations/failures.md";
const RAISE_LIMIT: &str = "; raise that limit for this process, and start again";
const CHANGE_OWNER: &str = "; the directory must belong to the user of this process (check with `ls -ld` and `id`), with all \
                            its files; `chown -R` corrects that";

const HINTS: [(&str, &str); 13] = [
    ("No space left on device", FREE_SPACE),
    ("Disk quota exceeded", FREE_SPACE),
    ("Permission denied", CHANGE_OWNER),
    // It has too many causes for a hint.
    ("Operation not permitted", ""),
    ("Input/output error", CHECK_DISK),
    ("Read-only file system", "; mount it for writing, and repair it first if the kernel's log shows errors"),
    ("Structure needs cleaning", CHECK_DISK),
    ("Stale file handle", CHECK_DISK),
    ("Transport endpoint is not connected", CHECK_DISK),
    ("No such device", CHECK_DISK),
    ("Too many open files", RAISE_LIMIT),
    ("File too large", RAISE_LIMIT),
    ("Cannot allocate memory", RAISE_LIMIT),
];

/// Such an error in `message`, and the hint to append. It takes a text, because RocksDB reports no error numbers.
pub fn find_os_error(message: &str) -> Option<(&'static str, &'static str)> {
    HINTS.into_iter().find(|(error, _)| message.contains(error))
}

//! Errors as returned by etcd's lock and election services.

use api::{Code, Fault};

/// etcd's services are clients of their own member. They keep the text of its errors but lose the code.
/// A member that stops keeps its code, so that clients repeat the call.
pub(crate) fn passed_on(fault: Fault) -> Fault {
    if fault.code() == Code::Unknown || fault == Fault::Stopped {
        fault
    } else {
        Fault::Broken(fault.text().to_owned())
    }
}

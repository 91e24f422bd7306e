//! The note stored with each change of a v3 key. It describes the v2 request that made the change.
//!
//! The numbers are listed in docs/FORMATS.md and must never change.

use mvcc::ChangeTag;
use types::v2::Action;

/// How a change is reported to v2 watchers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventHint {
    /// The change was made by a v3 client or has no note.
    Plain,
    /// A v2 request made the change without an event: a refresh, or the marker that keeps an empty directory.
    Silent,
    /// A v2 request did this to the node of the key.
    Node(Action),
    /// A v2 request did this to the directory with this many components of the key's path.
    Directory(Action, usize),
}

const SILENT: u16 = 15;
/// The bits above the action: the number of components of the directory's path, at most 256.
const DEPTH_SHIFT: u32 = 4;
const ACTIONS: [(u16, Action); 7] = [
    (1, Action::Set),
    (2, Action::Create),
    (3, Action::Update),
    (4, Action::Delete),
    (5, Action::Expire),
    (6, Action::CompareAndSwap),
    (7, Action::CompareAndDelete),
];

impl EventHint {
    pub(crate) fn to_change_tag(self) -> ChangeTag {
        let number = |action| {
            let known = ACTIONS.iter().find(|(_, known)| *known == action);
            known.map_or(SILENT, |(number, _)| *number)
        };
        ChangeTag(match self {
            Self::Plain => 0,
            Self::Silent => SILENT,
            Self::Node(action) => number(action),
            Self::Directory(action, depth) => {
                number(action) | u16::try_from(depth).unwrap_or(0) << DEPTH_SHIFT
            }
        })
    }

    /// Unknown notes are silent.
    pub(crate) fn from_change_tag(note: ChangeTag) -> Self {
        let (number, depth) = (note.0 & SILENT, usize::from(note.0 >> DEPTH_SHIFT));
        let action = ACTIONS.iter().find(|(known, _)| *known == number).map(|(_, action)| *action);
        match action {
            _ if note.0 == 0 => Self::Plain,
            None => Self::Silent,
            Some(action) if depth == 0 => Self::Node(action),
            Some(action) => Self::Directory(action, depth),
        }
    }
}

#[cfg(test)]
mod tests {
    use types::v2::PATH_DEPTH_MAX;

    use super::*;

    #[test]
    fn event_hint_round_trips_through_change_tag() {
        for (_, action) in ACTIONS {
            for hint in [
                EventHint::Plain,
                EventHint::Silent,
                EventHint::Node(action),
                EventHint::Directory(action, 1),
                EventHint::Directory(action, PATH_DEPTH_MAX),
            ] {
                assert_eq!(EventHint::from_change_tag(hint.to_change_tag()), hint);
            }
        }
        assert_eq!(
            (EventHint::Directory(Action::Delete, 2).to_change_tag().0, EventHint::Silent.to_change_tag().0),
            (36, 15)
        );
    }
}

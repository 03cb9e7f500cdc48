//! The keys of a replicated command, from the source's own COMMAND and COMMAND GETKEYS.

use std::collections::HashMap;

use super::feed::Listener;
use crate::client::Reply;
use crate::command_line::admin::AdminError;

/// Where a command's keys stand. A negative `last` counts from the end.
struct KeyRange {
    first: usize,
    last: isize,
    step: usize,
}

/// The commands whose keys always stand at the same positions.
pub(super) struct CommandKeys(HashMap<Vec<u8>, KeyRange>);

impl CommandKeys {
    pub(super) fn load(listener: &mut Listener) -> Result<Self, AdminError> {
        match listener.ask(&[b"COMMAND"])? {
            Reply::Array(commands) => Ok(Self(commands.iter().filter_map(fixed_range).collect())),
            reply => Err(AdminError::Refused(format!("{} (COMMAND at {})", reply.describe(), listener.endpoint))),
        }
    }

    /// `None` if the command may have changed any key. Its name must be in lower case.
    pub(super) fn keys_of(
        &self,
        listener: &mut Listener,
        words: &[Vec<u8>],
    ) -> Result<Option<Vec<Vec<u8>>>, AdminError> {
        if let Some(KeyRange { first, last, step }) = self.0.get(&words[0]) {
            let last = usize::try_from(*last).unwrap_or_else(|_| words.len().saturating_add_signed(*last));
            return Ok(Some(words.iter().take(last + 1).skip(*first).step_by(*step).cloned().collect()));
        }
        // Old servers replicate a script itself, which may write keys that it does not name.
        if words[0].starts_with(b"eval") {
            return Ok(None);
        }
        let question: Vec<&[u8]> =
            [&b"COMMAND"[..], b"GETKEYS"].into_iter().chain(words.iter().map(Vec::as_slice)).collect();
        Ok(listener.ask(&question)?.into_strings().filter(|keys| !keys.is_empty()))
    }
}

fn fixed_range(command: &Reply) -> Option<(Vec<u8>, KeyRange)> {
    use Reply::{Array, Bytes, Integer};
    let Array(fields) = command else { return None };
    let [Bytes(name), _, Array(flags), Integer(first @ 1..), Integer(last), Integer(step @ 1..), ..] = &fields[..]
    else {
        return None;
    };
    let range =
        KeyRange { first: (*first).try_into().ok()?, last: (*last).try_into().ok()?, step: (*step).try_into().ok()? };
    (!flags.contains(&Bytes(b"movablekeys".to_vec()))).then(|| (name.to_ascii_lowercase(), range))
}

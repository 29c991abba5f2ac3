//! Decides what an authenticated record means, under the rules and limits of rustls. They stop a
//! peer from keeping a connection busy without sending data. `differential` compares the two.

use rustls::{AlertDescription, ContentType, Error, InvalidMessage, PeerMisbehaved};

use super::{FATAL, KEY_UPDATE, WARNING};
use crate::tls::record::HANDSHAKE_MAX;

/// The most consecutive records without content.
const EMPTY_RECORDS_MAX: u8 = 32;

/// The most key updates between two records of application data.
const KEY_UPDATES_MAX: u8 = 32;

/// The most warning alerts after the handshake.
const WARNINGS_MAX: u8 = 4;

/// What a record asks of the stream.
pub(super) enum Action {
    Deliver,
    Ignore,
    Close,
    /// The peer's next record has a new key.
    UpdateKey {
        /// Whether the peer asks for a new key in the other direction too.
        is_requested: bool,
    },
}

/// What the peer has sent besides data.
#[derive(Default)]
pub(super) struct Guard {
    empty_records: u8,
    key_updates: u8,
    warnings: u8,
    /// The bytes of an incomplete key update, and the length of the records that carried them.
    update_len: usize,
    update_records_len: usize,
}

impl Guard {
    /// Checks the content of the next record, which took `record_len` bytes on the wire.
    pub(super) fn admit(
        &mut self,
        kind: ContentType,
        content: &[u8],
        record_len: usize,
    ) -> Result<Action, Error> {
        if self.update_len > 0 && kind != ContentType::Handshake {
            return Err(PeerMisbehaved::MessageInterleavedWithHandshakeMessage.into());
        }
        if content.is_empty() {
            let excess = PeerMisbehaved::TooManyEmptyFragments;
            count(&mut self.empty_records, EMPTY_RECORDS_MAX, excess)?;
        } else {
            self.empty_records = 0;
        }
        match kind {
            ContentType::ApplicationData => {
                self.key_updates = 0;
                Ok(Action::Deliver)
            }
            ContentType::Alert => self.alert(content),
            ContentType::Handshake => self.handshake(content, record_len),
            ContentType::ChangeCipherSpec => {
                Err(PeerMisbehaved::IllegalMiddleboxChangeCipherSpec.into())
            }
            _ => Err(InvalidMessage::InvalidContentType.into()),
        }
    }

    fn alert(&mut self, content: &[u8]) -> Result<Action, Error> {
        let &[level, description] = content else {
            return Err(InvalidMessage::UnexpectedMessage("a malformed alert").into());
        };
        match (level, description.into()) {
            (WARNING | FATAL, AlertDescription::CloseNotify) => Ok(Action::Close),
            // The only warning of TLS 1.3. A close_notify should follow.
            (WARNING, AlertDescription::UserCanceled) => {
                let excess = PeerMisbehaved::TooManyWarningAlertsReceived;
                count(&mut self.warnings, WARNINGS_MAX, excess)?;
                Ok(Action::Ignore)
            }
            (_, description) => Err(Error::AlertReceived(description)),
        }
    }

    /// Only a key update may follow the handshake, so any other message is refused at its first
    /// differing byte, and nothing is buffered. RFC 8446, section 5.4, forbids an empty fragment.
    fn handshake(&mut self, content: &[u8], record_len: usize) -> Result<Action, Error> {
        let expected = &KEY_UPDATE[self.update_len..];
        let (header, body) = content.split_at(content.len().min(expected.len()));
        if content.is_empty() || !expected.starts_with(header) {
            return Err(InvalidMessage::UnexpectedMessage("after the handshake").into());
        }
        self.update_len += header.len();
        self.update_records_len += record_len;
        if self.update_records_len > HANDSHAKE_MAX {
            return Err(InvalidMessage::HandshakePayloadTooLarge.into());
        }
        let is_requested = match body {
            [] => return Ok(Action::Ignore),
            [request @ (0 | 1)] => *request == 1,
            [_] => return Err(InvalidMessage::InvalidKeyUpdate.into()),
            // The rest would have been encrypted with the old key.
            _ => return Err(PeerMisbehaved::KeyEpochWithPendingFragment.into()),
        };
        (self.update_len, self.update_records_len) = (0, 0);
        let excess = PeerMisbehaved::TooManyKeyUpdateRequests;
        count(&mut self.key_updates, KEY_UPDATES_MAX, excess)?;
        Ok(Action::UpdateKey { is_requested })
    }
}

fn count(counter: &mut u8, max: u8, excess: PeerMisbehaved) -> Result<(), Error> {
    if *counter == max {
        return Err(excess.into());
    }
    *counter += 1;
    Ok(())
}

#[cfg(test)]
mod tests;

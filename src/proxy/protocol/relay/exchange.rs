//! One command and its response, while they are passed on.

use std::sync::Arc;

use mysql_common::constants::StatusFlags;

use crate::protocol::{
    HEADER, PAYLOAD_MAX,
    effects::{Access, Analyzer, Effects},
    header,
    response::Response,
    snapshot::Request,
    statements::TEXT_MAX,
};

/// What must be recorded when a command's response is complete.
#[derive(Debug)]
pub enum Kind {
    /// A request, with its text if that changes settings.
    Statement(Option<Request>),
    Prepare {
        id: u32,
        text: Option<Vec<u8>>,
    },
    Execute(u32),
    Fetch(u32),
    ResetStatement(u32),
    SetMultiStatements(bool),
    ResetConnection,
    /// A command without a response.
    Silent,
    /// A command that servers refuse, unless they are newer than the proxy.
    Unknown,
    /// A command after which MySQL may have a warning that its response does not count.
    Deprecated,
    Other,
}

/// The part of a command, or of the file of `LOAD DATA LOCAL`, that the client has yet to send.
#[derive(Debug, Default)]
pub struct Upload {
    /// The bytes that are left of the current packet.
    pub remaining: usize,
    /// The next packet continues the current one.
    pub is_continued: bool,
    /// Packets follow up to an empty one.
    pub is_file: bool,
}

impl Upload {
    pub fn is_complete(&self) -> bool {
        self.remaining == 0 && !self.is_continued && !self.is_file
    }
}

/// The SQL text of a command.
#[derive(Debug)]
pub enum Text {
    None,
    Partial(Box<Analyzer>),
    Analyzed(Arc<Effects>),
}

impl Text {
    pub fn effects(&self) -> Option<&Effects> {
        match self {
            Self::None => None,
            Self::Partial(analyzer) => Some(analyzer.effects()),
            Self::Analyzed(effects) => Some(effects),
        }
    }
}

/// A command and its response.
#[derive(Debug)]
pub struct Exchange {
    pub kind: Kind,
    pub text: Text,
    pub upload: Upload,
    pub response: Response,
    /// Why a `KILL` in the part of the text that has yet to arrive would be refused.
    pub kill_refusal: Option<String>,
    /// Whether a `KILL` has been sent for this command to a MariaDB server.
    pub is_interrupted: bool,
}

/// What a command may do to data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Impact {
    None,
    /// It may commit what earlier commands have written.
    Commits,
    Writes,
}

impl Exchange {
    pub fn impact(&self) -> Impact {
        let effects = match (&self.kind, &self.text) {
            (Kind::Statement(_) | Kind::Execute(_), Text::Analyzed(effects)) => effects,
            (Kind::Statement(_) | Kind::Execute(_) | Kind::Unknown | Kind::Deprecated, _) => {
                return Impact::Writes;
            }
            _ => return Impact::None,
        };
        let Effects { doubts, transaction, .. } = &**effects;
        let is_plain = effects.obstacle.is_none()
            && !(effects.uses.sequences
                || doubts.is_unknown
                || doubts.depends_on_charset
                || doubts.depends_on_quotes);
        match effects.access {
            _ if !is_plain || effects.statements > 1 => Impact::Writes,
            Access::Writes | Access::Calls => Impact::Writes,
            // Every `SET` that changes an account, or has a statement in it, is unrepeatable.
            _ if effects.expected_changes > 0 && effects.replay.is_unrepeatable && !transaction.sets_next => {
                Impact::Writes
            }
            Access::Expressions | Access::Reads
                if effects.locks_tables.is_none() && effects.expected_changes == 0 =>
            {
                Impact::None
            }
            _ => Impact::Commits,
        }
    }

    /// Returns whether the response is complete, and shows that one plain statement has left its transaction open.
    pub fn stays_in_transaction(&self) -> bool {
        let summary = &self.response.summary;
        let is_change = |effects: &Effects| {
            effects.statements == 1
                && effects.access == Access::Writes
                && effects.table.is_some()
                && effects.obstacle.is_none()
        };
        self.response.is_complete()
            && summary.error.is_none()
            && self.text.effects().is_some_and(is_change)
            && summary.status.is_some_and(|status| status.contains(StatusFlags::SERVER_STATUS_IN_TRANS))
    }

    /// Returns whether the response may report a commit whose wait for a semi-sync acknowledgement a `KILL QUERY` has ended.
    pub fn confirms_interrupted_commit(&self) -> bool {
        let summary = &self.response.summary;
        let may_commit = |effects: &Effects| !matches!(effects.access, Access::Expressions | Access::Reads);
        self.is_interrupted
            && self.response.is_complete()
            && matches!(self.kind, Kind::Statement(_) | Kind::Execute(_))
            && self.text.effects().is_some_and(may_commit)
            && summary.error.is_none()
            && summary.status.is_some_and(|status| !status.contains(StatusFlags::SERVER_STATUS_IN_TRANS))
    }

    /// Follows the client's packets, and returns how much of `input` belongs to this exchange.
    ///
    /// A client with compression numbers its packets loosely, whereas the server checks them without compression.
    pub fn scan_upload(&mut self, input: &mut [u8], renumbers: bool) -> usize {
        let mut at = 0;
        loop {
            let piece = &input[at..][..self.upload.remaining.min(input.len() - at)];
            at += piece.len();
            self.upload.remaining -= piece.len();
            self.read_more_text(piece);
            let next = header(&input[at..]).filter(|_| !self.upload.is_complete());
            let Some((length, _)) = next else { return at };
            at += HEADER;
            if renumbers {
                self.response.sequence = self.response.sequence.wrapping_add(1);
                input[at - 1] = self.response.sequence;
            }
            self.upload.is_file &= length > 0 || self.upload.is_continued;
            (self.upload.remaining, self.upload.is_continued) = (length, length == PAYLOAD_MAX);
        }
    }

    fn read_more_text(&mut self, piece: &[u8]) {
        let Text::Partial(analyzer) = &mut self.text else { return };
        analyzer.feed(piece);
        if let Kind::Prepare { text, .. } = &mut self.kind {
            text.take_if(|text| text.len() + piece.len() > TEXT_MAX);
            text.iter_mut().for_each(|text| text.extend_from_slice(piece));
        }
        if self.upload.remaining == 0
            && !self.upload.is_continued
            && let Text::Partial(analyzer) = std::mem::replace(&mut self.text, Text::None)
        {
            self.text = Text::Analyzed(Arc::new(analyzer.finish()));
        }
    }
}

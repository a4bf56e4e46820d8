//! The steps of a promotion by binlog file and position.

use serde::{Deserialize, Serialize};

use super::{Coordinates, SourceOptions};
use crate::structure::Target;
use quorate_model::{address::Address, facts::Channel, gtid::GtidSet};

/// One moment of the old primary's history, with its coordinates in the binlogs of several servers.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Junction {
    /// The origin comes first: the old primary, or the intermediate source whose binlogs were compared.
    pub coordinates: Vec<(Target, Coordinates)>,
    /// The old primary's own transactions up to that moment, where the servers have GTIDs.
    pub written: Option<GtidSet>,
}

/// The coordinates of a junction that is not known. Everything lies beyond them.
pub const UNKNOWN: Coordinates = (String::new(), 0);

impl Junction {
    pub fn on(&self, address: &Address) -> Option<&Coordinates> {
        self.coordinates.iter().find(|(server, _)| server.address == *address).map(|(_, at)| at)
    }

    /// Returns the channel's source with its coordinates. The address decides first, because a channel reports its
    /// previous source's identity until it has connected.
    pub fn source_of(&self, channel: &Channel) -> Option<&(Target, Coordinates)> {
        let mut all = self.coordinates.iter();
        let by_address = all.clone().find(|(server, _)| server.address == channel.source);
        by_address.or_else(|| all.find(|(server, _)| channel.is_from(&server.identity, &server.address)))
    }

    pub(crate) fn set(&mut self, server: &Target, at: Coordinates) {
        match self.coordinates.iter_mut().find(|(other, _)| other.server == server.server) {
            Some(entry) => *entry = (server.clone(), at),
            None => self.coordinates.push((server.clone(), at)),
        }
    }

    /// Returns the server's coordinates if it is the origin. The new primary lacks whatever it has written after them.
    pub fn on_origin(&self, address: &Address) -> Option<&Coordinates> {
        self.coordinates.first().filter(|(origin, _)| origin.address == *address).map(|(_, at)| at)
    }
}

/// Points a server at a source, exactly where its data ends. A channel that uses GTIDs keeps using them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Follow {
    pub channel: String,
    pub options: SourceOptions,
    pub semi_sync_replica: Option<bool>,
    /// Whether the step waits until the receiver has connected.
    pub wait: bool,
    pub junction: Junction,
    /// Whether GTIDs can place a server without a channel. It gets them unless it is known to replicate by position, and
    /// that position is found.
    pub new_channel_by_gtid: bool,
}

/// Returns the key that orders coordinates on one server. `binlog.999999` comes before `binlog.1000000`.
pub fn order(at: &Coordinates) -> (usize, &Coordinates) {
    (at.0.len(), at)
}

/// Returns the number at the end of a binlog's name.
pub fn binlog_number(file: &str) -> Option<u32> {
    file.rsplit_once('.')?.1.parse().ok()
}

/// Returns how far a channel has got in its source's binlogs. After a crash, MariaDB's read position can be older than
/// its executed position.
pub fn received(channel: &Channel) -> &Coordinates {
    std::cmp::max_by_key(&channel.executed_position, &channel.read_position, |at| order(at))
}

/// Returns the name of the binlog after `file`.
pub fn next_binlog_name(file: &str) -> Option<String> {
    let (base, number) = file.rsplit_once('.')?;
    Some(format!("{base}.{:06}", number.parse::<u64>().ok()?.checked_add(1)?))
}

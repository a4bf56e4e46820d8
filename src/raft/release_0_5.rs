//! For 0.5.0, whose appends have their flags in gRPC metadata.

use tonic::metadata::MetadataMap;

use quorate_proto::raft::v1::AppendFlags;

const PIPELINED: &str = "quorate-pipelined";
const NO_QUORUM: &str = "quorate-no-quorum";
const LOST_INDEX: &str = "quorate-lost-index";
const ORDERS_APPENDS: &str = "quorate-orders-appends";

/// Repeats the flags of an append for a follower that runs 0.5.0.
pub(crate) fn write_flags(flags: AppendFlags, metadata: &mut MetadataMap) {
    if flags.is_pipelined {
        metadata.insert(PIPELINED, 1.into());
    }
    if flags.lacks_quorum {
        metadata.insert(NO_QUORUM, 1.into());
    }
    if let Some(index) = flags.lost_index {
        metadata.insert(LOST_INDEX, index.into());
    }
}

/// Returns the flags of an append from a leader that runs 0.5.0.
pub(crate) fn read_flags(metadata: &MetadataMap) -> AppendFlags {
    AppendFlags {
        is_pipelined: metadata.contains_key(PIPELINED),
        lacks_quorum: metadata.contains_key(NO_QUORUM),
        lost_index: metadata.get(LOST_INDEX).and_then(|index| index.to_str().ok()?.parse().ok()),
    }
}

/// Marks the response to an append. Without the mark, a leader that runs 0.5.0 sends one append at a time.
pub(crate) fn allow_pipelining(metadata: &mut MetadataMap) {
    metadata.insert(ORDERS_APPENDS, 1.into());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flags_travel_under_the_keys_of_0_5() {
        let flags = AppendFlags { is_pipelined: true, lacks_quorum: true, lost_index: Some(7) };
        let mut metadata = MetadataMap::new();
        write_flags(AppendFlags::default(), &mut metadata);
        assert!(metadata.is_empty());
        assert_eq!(read_flags(&metadata), AppendFlags::default());
        write_flags(flags, &mut metadata);
        for (key, value) in
            [("quorate-pipelined", "1"), ("quorate-no-quorum", "1"), ("quorate-lost-index", "7")]
        {
            assert_eq!(metadata.get(key).expect(key), value);
        }
        assert_eq!(read_flags(&metadata), flags);
    }
}

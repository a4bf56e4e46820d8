//! Compares the settings of a donor and a recipient, as CLONE does, or as the recipient would when it starts on the
//! copy. CLONE checks the data files and the encryption only after it has erased the recipient.

use quorate_model::{
    copy::CopyAccess,
    server::{Flavor, Version},
};

/// The settings with which data files are created.
const SHARED: &[&str] = &["innodb_page_size", "lower_case_table_names"];
/// The further settings that CLONE wants to be equal.
const SHARED_FOR_CLONE: &[&str] = &[
    "version_compile_os",
    "version_compile_machine",
    "character_set_server",
    "character_set_filesystem",
    "collation_server",
];
/// The smallest `max_allowed_packet` that CLONE accepts, on either side.
const PACKET_MIN: u64 = 2 << 20;
/// Before this release, MariaDB does not start with fewer undo tablespaces than it is configured for.
const FIRST_TO_ADD_UNDO_TABLESPACES: (u16, u16, u16) = (10, 11, 0);

/// Returns a setting that keeps the recipient from using the donor's data, with the donor's and the recipient's value.
pub(super) fn mismatch<'a>(
    (flavor, version): (Flavor, &Version),
    donor: &'a CopyAccess,
    recipient: &'a CopyAccess,
) -> Option<(&'static str, &'a str, &'a str)> {
    let values = |name: &'static str| Some((name, donor.setting(name)?, recipient.setting(name)?));
    let for_clone = SHARED_FOR_CLONE.iter().filter(|_| flavor == Flavor::MySql);
    let mut shared = SHARED.iter().chain(for_clone).copied().filter_map(values);
    let files =
        values("innodb_data_file_path").filter(|(_, sent, kept)| !fits_data_files(flavor, sent, kept));
    let undo = values("innodb_undo_tablespaces").filter(|(_, sent, kept)| {
        flavor == Flavor::MariaDb
            && !version.at_least(FIRST_TO_ADD_UNDO_TABLESPACES)
            && sent.parse::<u32>().ok() < kept.parse::<u32>().ok()
    });
    shared.find(|(_, sent, kept)| sent != kept).or(files).or(undo)
}

/// Returns whether a server's `max_allowed_packet` is too small for CLONE.
pub(super) fn has_small_packets(access: &CopyAccess) -> bool {
    let bytes = access.setting("max_allowed_packet").and_then(|bytes| bytes.parse::<u64>().ok());
    bytes.is_some_and(|bytes| bytes < PACKET_MIN)
}

/// One entry of `innodb_data_file_path`, such as `ibdata1:12M:autoextend`.
struct DataFile<'a> {
    name: &'a str,
    bytes: Option<u64>,
    grows: bool,
}

fn data_files(path: &str) -> Vec<DataFile<'_>> {
    path.split_terminator(';').map(data_file).collect()
}

fn data_file(entry: &str) -> DataFile<'_> {
    let mut parts = entry.split(':');
    let (name, size) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let number = size.trim_end_matches(char::is_alphabetic);
    let unit: u64 = match size[number.len()..].to_ascii_uppercase().as_str() {
        "K" => 1 << 10,
        "M" => 1 << 20,
        "G" => 1 << 30,
        _ => 1,
    };
    let bytes = number.parse::<u64>().ok().map(|number| number.saturating_mul(unit));
    DataFile { name, bytes, grows: parts.next() == Some("autoextend") }
}

/// Returns whether the recipient's `innodb_data_file_path` can describe the donor's files. Only CLONE renames them.
fn fits_data_files(flavor: Flavor, donor: &str, recipient: &str) -> bool {
    let (donor, recipient) = (data_files(donor), data_files(recipient));
    donor.len() == recipient.len()
        && donor.iter().zip(&recipient).all(|(sent, kept)| {
            let fits_size =
                if kept.grows { kept.bytes <= sent.bytes } else { !sent.grows && kept.bytes == sent.bytes };
            fits_size && (flavor == Flavor::MySql || kept.name == sent.name)
        })
}

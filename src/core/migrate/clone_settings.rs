//! The stored form of [`CloneSettings`], for `#[serde(with)]`. It lists the running value of the donor list among the
//! persisted variables. The log, the snapshots and the state's hash of release 0.5.0 have that form.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use quorate_model::copy::CloneSettings;

#[derive(Serialize, Deserialize)]
struct Stored {
    persisted: BTreeMap<String, String>,
    is_scheduler_on: bool,
}

pub(crate) fn serialize<S: Serializer>(settings: &Option<CloneSettings>, to: S) -> Result<S::Ok, S::Error> {
    let stored = settings.clone().map(|CloneSettings { mut persisted, donor_list, is_scheduler_on }| {
        persisted.extend(donor_list.map(|list| (CloneSettings::DONOR_LIST.to_owned(), list)));
        Stored { persisted, is_scheduler_on }
    });
    stored.serialize(to)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<CloneSettings>, D::Error> {
    Ok(Option::deserialize(from)?.map(|Stored { mut persisted, is_scheduler_on }| {
        let donor_list = persisted.remove(CloneSettings::DONOR_LIST);
        CloneSettings { persisted, donor_list, is_scheduler_on }
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Serialize, Deserialize)]
    #[serde(transparent)]
    struct Field(#[serde(with = "super")] Option<CloneSettings>);

    #[test]
    fn the_bytes_of_release_0_5_0_are_read_and_written_unchanged() {
        let cases: [(&[u8], _); 3] = [
            (
                b"\x82\xa9persisted\x82\xb6clone_valid_donor_list\xa8db9:3306\xa9read_only\xa2ON\xafis_scheduler_on\xc3",
                Some("db9:3306"),
            ),
            (b"\x82\xa9persisted\x82\xb6clone_valid_donor_list\xa0\xa9read_only\xa2ON\xafis_scheduler_on\xc3", Some("")),
            (b"\x82\xa9persisted\x81\xa9read_only\xa2ON\xafis_scheduler_on\xc3", None),
        ];
        for (bytes, donor_list) in cases {
            let field: Field = rmp_serde::from_slice(bytes).unwrap();
            let persisted = [("read_only".to_owned(), "ON".to_owned())].into();
            let donor_list = donor_list.map(str::to_owned);
            assert_eq!(field.0, Some(CloneSettings { persisted, donor_list, is_scheduler_on: true }));
            assert_eq!(rmp_serde::to_vec_named(&field).unwrap(), bytes);
        }
    }
}

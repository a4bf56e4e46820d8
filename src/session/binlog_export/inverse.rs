//! Turns a row event into the one that undoes it.

use std::{collections::BTreeSet, ops::Range};

use crate::binlog_event::{CHECKSUM, EVENT_HEADER, number};
use quorate_model::rewind::Inexact;

/// The offsets of an event's type and length, and of a row event's table id and flags.
const KIND: usize = 4;
const LENGTH: usize = 9;
const TABLE_ID: Range<usize> = EVENT_HEADER..EVENT_HEADER + 6;
const FLAGS: usize = TABLE_ID.end;
const ENDS_STATEMENT: u8 = 1;
const NO_FOREIGN_KEY_CHECKS: u8 = 2;
const NO_UNIQUE_CHECKS: u8 = 4;
/// The event types that write rows, in the two versions. Those that update and delete rows follow each.
const WRITE_V1: u8 = 23;
const WRITE_V2: u8 = 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RowChange {
    Insert,
    Update,
    Delete,
}

impl RowChange {
    pub(super) fn of(kind: u8) -> Option<Self> {
        let first = if kind < WRITE_V2 { WRITE_V1 } else { WRITE_V2 };
        [Self::Insert, Self::Update, Self::Delete].get(usize::from(kind.checked_sub(first)?)).copied()
    }
}

/// How a value's size in a row is found.
#[derive(Debug, Clone, Copy)]
enum Size {
    Fixed(usize),
    /// The value follows its length, which has this many bytes.
    Prefixed(usize),
}

/// The event that names a table and the types of its columns.
pub(super) struct TableMap {
    pub(super) schema: String,
    pub(super) table: String,
    /// `None` if a type is not understood.
    columns: Option<Vec<Size>>,
    /// The event without its checksum.
    event: Vec<u8>,
}

/// An undone row event.
pub(super) struct Inverse {
    /// The table map and the row event, which together are one statement.
    pub(super) events: Vec<u8>,
    pub(super) rows: u64,
    pub(super) columns: usize,
    /// The indexes of the columns that an update has changed.
    pub(super) changed: BTreeSet<usize>,
}

/// Returns the table id of a table map or a row event.
pub(super) fn table_id(event: &[u8]) -> Option<u64> {
    number(event, TABLE_ID.start, TABLE_ID.len())
}

struct Cursor<'a>(&'a [u8]);

impl<'a> Cursor<'a> {
    fn take(&mut self, bytes: usize) -> Option<&'a [u8]> {
        self.0.split_off(..bytes)
    }

    fn number(&mut self, bytes: usize) -> Option<usize> {
        usize::try_from(number(self.take(bytes)?, 0, bytes)?).ok()
    }

    fn packed_number(&mut self) -> Option<usize> {
        match self.number(1)? {
            252 => self.number(2),
            small => Some(small).filter(|small| *small < 251),
        }
    }

    fn name(&mut self) -> Option<String> {
        let length = self.number(1)?;
        String::from_utf8(self.take(length + 1)?[..length].to_vec()).ok()
    }
}

/// Reads the metadata of a column of this type. MariaDB's old temporal types do not show their size.
fn column_size(kind: u8, metadata: &mut Cursor<'_>) -> Option<Size> {
    let string = |length: usize| Size::Prefixed(if length < 256 { 1 } else { 2 });
    let digits = |count: usize| count / 9 * 4 + [0, 1, 1, 2, 2, 3, 3, 4, 4][count % 9];
    Some(match kind {
        // TINYINT and YEAR, SMALLINT, MEDIUMINT and DATE, INT, BIGINT.
        1 | 13 => Size::Fixed(1),
        2 => Size::Fixed(2),
        9 | 10 | 14 => Size::Fixed(3),
        3 => Size::Fixed(4),
        8 => Size::Fixed(8),
        // FLOAT and DOUBLE.
        4 | 5 => Size::Fixed(metadata.number(1)?),
        // TIMESTAMP, DATETIME and TIME, with their fractions.
        17..=19 => Size::Fixed([4, 5, 3][usize::from(kind - 17)] + metadata.number(1)?.div_ceil(2)),
        // VARCHAR
        15 => string(metadata.number(2)?),
        // BIT
        16 => Size::Fixed(metadata.number(1)?.min(1) + metadata.number(1)?),
        // DECIMAL
        246 => {
            let (precision, scale) = (metadata.number(1)?, metadata.number(1)?);
            Size::Fixed(digits(precision.checked_sub(scale)?) + digits(scale))
        }
        // VECTOR, JSON, BLOB and GEOMETRY.
        242 | 245 | 252 | 255 => Size::Prefixed(Some(metadata.number(1)?).filter(|bytes| *bytes <= 4)?),
        // ENUM and SET, or else CHAR, whose type has two more bits of its length.
        254 => match (metadata.number(1)?, metadata.number(1)?) {
            (247 | 248, bytes) => Size::Fixed(bytes),
            (real_type, low) => string((real_type & 0x30 ^ 0x30) << 4 | low),
        },
        _ => return None,
    })
}

impl TableMap {
    /// Parses the event without its checksum.
    pub(super) fn parse(event: &[u8]) -> Option<Self> {
        let mut body = Cursor(event.get(FLAGS + 2..)?);
        let (schema, table, count) = (body.name()?, body.name()?, body.packed_number()?);
        let (kinds, length) = (body.take(count)?, body.packed_number()?);
        let mut metadata = Cursor(body.take(length)?);
        let columns: Option<Vec<_>> = kinds.iter().map(|kind| column_size(*kind, &mut metadata)).collect();
        let columns = columns.filter(|columns| !columns.is_empty() && metadata.0.is_empty());
        Some(Self { schema, table, columns, event: event.to_vec() })
    }

    fn name(&self) -> String {
        format!("{}.{}", self.schema, self.table)
    }

    /// Returns the inverse of a row event of this table, which is given without its checksum. Its rows are in reverse order,
    /// and foreign keys are not checked, so that nothing cascades.
    pub(super) fn invert(
        &self,
        event: &[u8],
        change: RowChange,
        has_checksums: bool,
    ) -> Result<Inverse, Inexact> {
        let columns = self.columns.as_deref().ok_or_else(|| Inexact::ColumnType(self.name()))?;
        let damaged = || Inexact::Damaged(format!("a row event of {}", self.name()));
        let (head, body) = event.split_at_checked(FLAGS + 2).ok_or_else(damaged)?;
        let (mut body, mut inverse) = (Cursor(body), head.to_vec());
        if head[KIND] >= WRITE_V2 {
            // The extra data names partitions, which the server finds by itself.
            body.number(2).and_then(|length| body.take(length.checked_sub(2)?)).ok_or_else(damaged)?;
            inverse.extend(2_u16.to_le_bytes());
        }
        let layout = body.0;
        body.packed_number().filter(|count| *count == columns.len()).ok_or_else(damaged)?;
        let images_per_row = if change == RowChange::Update { 2 } else { 1 };
        for _ in 0..images_per_row {
            let present = body.take(columns.len().div_ceil(8)).ok_or_else(damaged)?;
            if !(0..columns.len()).all(|column| has_bit(present, column)) {
                return Err(Inexact::PartialRows(self.name()));
            }
        }
        inverse.extend(&layout[..layout.len() - body.0.len()]);

        let (mut images, mut changed) = (Vec::new(), BTreeSet::new());
        while !body.0.is_empty() {
            let (image, before) = read_image(&mut body, columns).ok_or_else(damaged)?;
            images.push(image);
            if change == RowChange::Update {
                let (image, after) = read_image(&mut body, columns).ok_or_else(damaged)?;
                images.push(image);
                changed.extend((0..columns.len()).filter(|column| before[*column] != after[*column]));
            }
        }
        // That also exchanges the two images of each update.
        images.iter().rev().for_each(|image| inverse.extend(*image));
        inverse[KIND] = match change {
            RowChange::Insert => head[KIND] + 2,
            RowChange::Update => head[KIND],
            RowChange::Delete => head[KIND] - 2,
        };
        inverse[FLAGS] = head[FLAGS] & !NO_UNIQUE_CHECKS | ENDS_STATEMENT | NO_FOREIGN_KEY_CHECKS;
        let events = [seal(self.event.clone(), has_checksums), seal(inverse, has_checksums)].concat();
        Ok(Inverse { events, rows: (images.len() / images_per_row) as u64, columns: columns.len(), changed })
    }
}

fn has_bit(bits: &[u8], index: usize) -> bool {
    bits[index / 8] >> (index % 8) & 1 == 1
}

/// A row's bytes, and its values.
type Image<'a> = (&'a [u8], Vec<Option<&'a [u8]>>);

fn read_image<'a>(body: &mut Cursor<'a>, columns: &[Size]) -> Option<Image<'a>> {
    let start = body.0;
    let nulls = body.take(columns.len().div_ceil(8))?;
    let read_value = |(column, size): (usize, &Size)| match *size {
        _ if has_bit(nulls, column) => Some(None),
        Size::Fixed(bytes) => body.take(bytes).map(Some),
        Size::Prefixed(bytes) => body.number(bytes).and_then(|length| body.take(length)).map(Some),
    };
    let values = columns.iter().enumerate().map(read_value).collect::<Option<_>>()?;
    Some((&start[..start.len() - body.0.len()], values))
}

/// Completes an event with its length and its checksum.
fn seal(mut event: Vec<u8>, has_checksum: bool) -> Vec<u8> {
    let length = event.len() + if has_checksum { CHECKSUM } else { 0 };
    event[LENGTH..LENGTH + 4].copy_from_slice(&(length as u32).to_le_bytes());
    if has_checksum {
        event.extend(crc32fast::hash(&event).to_le_bytes());
    }
    event
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    fn event(kind: u8, body: &[u8]) -> Vec<u8> {
        let mut event = [&[0; FLAGS + 2][..], body].concat();
        event[KIND] = kind;
        event
    }

    /// `a.t (TINYINT, VARCHAR(9))`
    const TABLE: &[u8] = b"\x01a\0\x01t\0\x02\x01\x0f\x02\x09\0\x03";

    fn invert(kind: u8, body: &[u8]) -> Result<Inverse, Inexact> {
        TableMap::parse(&event(19, TABLE)).unwrap().invert(
            &event(kind, body),
            RowChange::of(kind).unwrap(),
            false,
        )
    }

    #[test]
    fn an_update_gets_its_rows_and_their_images_in_reverse_order() {
        let inverse = invert(24, b"\x02\x03\x03\0\x01\x01x\0\x01\x01y\x02\x02\0\x02\0").unwrap();
        assert!(inverse.events.ends_with(b"\x03\0\x02\x03\x03\0\x02\0\x02\x02\0\x01\x01y\0\x01\x01x"));
        assert_eq!((inverse.rows, inverse.changed), (2, [1].into()));
    }

    #[test]
    fn a_row_without_all_columns_is_refused() {
        assert_eq!(invert(25, b"\x02\x01\0\x01").err(), Some(Inexact::PartialRows("a.t".into())));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, cases: 2_000, ..Default::default() })]
        #[test]
        fn no_bytes_make_it_panic(
            kind in prop::sample::select(&[23_u8, 24, 25, 30, 31, 32][..]),
            damage in (0..TABLE.len(), any::<u8>()),
            rows in prop::collection::vec(0_u8..5, 0..16),
        ) {
            let mut table = TABLE.to_vec();
            table[damage.0] = damage.1;
            if let Some(map) = TableMap::parse(&event(19, &table)) {
                let inverse = map.invert(&event(kind, &rows), RowChange::of(kind).unwrap(), true);
                prop_assert!(inverse.is_err() || inverse.is_ok_and(|it| it.rows <= rows.len() as u64));
            }
        }
    }
}

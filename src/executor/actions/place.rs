//! The same place in the binlogs of two servers that have no GTIDs in common (Pseudo-GTID): behind a mark that the primary wrote and all
//! who log what they apply have, so many of its transactions on. What a server wrote itself counts nowhere; behind what a third one
//! wrote (a new primary, before its first mark) no place is known.

use crate::{
    core::step::{Place, StepEnd, StepReport},
    executor::batch::{Run, done},
    session::{Row, literal},
};

/// Older binlogs than so many are not looked through.
const FILES_MAX: usize = 10;
/// Events in one answer.
const AT_ONCE: usize = 5_000;
/// The statement of a mark.
const DROP: &str = "drop view if exists ";
/// How the names of marks begin, with what stands before them: this group's, orchestrator's own, and those of its recipes for an event.
const MARKS: [(&str, &str); 3] =
    [("quorate.", "mark_"), ("_pseudo_gtid_.", "_asc:"), (".", "_pseudo_gtid_hint__")];

/// A statement that is logged as it stands, whatever the format, and does nothing.
pub(super) async fn mark(run: &mut Run<'_>, name: &str) -> Result<StepEnd, StepEnd> {
    let facts = run.facts().await?;
    if !facts.writable() {
        return Err(run.refuse("marks are written by a primary that takes writes"));
    }
    if !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
        return Err(run.refuse("no mark is called so"));
    }
    Ok(done(run.change_all(&[format!("DROP VIEW IF EXISTS quorate.`mark_{name}`")]).await?))
}

/// What is known while events go by.
#[derive(Default)]
struct Walk {
    /// The last mark, and how many transactions of who wrote it came behind.
    last: Option<(String, u64)>,
    /// `server_id` of who wrote it.
    writer: u32,
    /// `server_id` of whose binlogs these are.
    own: u32,
    /// Where the last event ended; `None` if the server did not say.
    end: Option<u64>,
}

/// Where a walk may end.
enum Step {
    On,
    Found(u64),
}

impl Walk {
    /// `wanted`: a mark, and how many transactions behind it.
    fn take(&mut self, event: &Event, wanted: Option<&(String, u64)>) -> Step {
        let at_goal = |last: &Option<(String, u64)>| wanted.is_some() && last.as_ref() == wanted;
        if event.begins {
            // The one behind the place begins here.
            if at_goal(&self.last) {
                return Step::Found(event.position);
            }
            match &mut self.last {
                Some((_, behind)) if event.server_id == self.writer => *behind += 1,
                _ if event.server_id == self.own => {}
                last => *last = None,
            }
        }
        if let Some(mark) = &event.mark {
            (self.last, self.writer) = (Some((mark.clone(), 0)), event.server_id);
        }
        self.end = event.end;
        Step::On
    }
}

/// An event, as far as it matters here.
struct Event {
    position: u64,
    /// `None` if `End_log_pos` is 0, as it is for most events inside a transaction on MariaDB 11.4 and later.
    end: Option<u64>,
    server_id: u32,
    /// A transaction begins with it.
    begins: bool,
    mark: Option<String>,
}

impl Event {
    fn read(row: &Row<'_>) -> Option<Self> {
        let kind = row.get("event_type")?.to_ascii_lowercase();
        Some(Self {
            position: row.number("pos")?,
            end: row.number("end_log_pos").filter(|end| *end != 0),
            server_id: row.number("server_id")?,
            begins: matches!(kind.as_str(), "gtid" | "anonymous_gtid") || kind.starts_with("gtid_tagged"),
            mark: (kind == "query").then(|| marked(row.get("info")?)).flatten(),
        })
    }
}

/// The name of the mark that a statement writes. No two may be called alike: a place would be found behind the wrong one.
fn marked(statement: &str) -> Option<String> {
    let statement = match statement.strip_prefix("use ") {
        Some(rest) => rest.split_once("; ")?.1,
        None => statement,
    };
    let (verb, rest) = statement.split_at_checked(DROP.len())?;
    let view = rest.split_whitespace().next().filter(|_| verb.eq_ignore_ascii_case(DROP))?.replace('`', "");
    let (schema, name) = view.split_at(view.find('.')? + 1);
    let is_mark = MARKS.iter().any(|(ends, begins)| schema.ends_with(ends) && name.starts_with(begins));
    is_mark.then(|| name.to_owned())
}

/// Looks from the newest binlog backwards, each from its beginning.
pub(super) async fn find(run: &mut Run<'_>, wanted: Option<&(String, u64)>) -> Result<StepEnd, StepEnd> {
    let facts = run.facts().await?;
    if !facts.log_bin || !facts.log_replica_updates && !facts.channels.is_empty() {
        return Err(run.refuse("it does not log what it applies: it has no marks"));
    }
    let files = run.ask("SHOW BINARY LOGS").await?;
    let rows = files.iter().flat_map(|set| set.rows());
    let files: Vec<String> = rows.filter_map(|row| row.get("log_name").map(str::to_owned)).collect();
    // Transactions in files behind the one that is looked at: a mark may stand before them.
    let mut found = None;
    let mut newer: Vec<(String, u64)> = Vec::new();
    for file in files.iter().rev().take(FILES_MAX) {
        newer.insert(0, (file.clone(), 4));
        let mut walk = Walk { own: facts.identity.server_id, ..Walk::default() };
        found = through(run, &newer, wanted, &mut walk).await?;
        if found.is_some() || walk.last.is_some() && wanted.is_none_or(|(mark, _)| knows(&walk, mark)) {
            break;
        }
    }
    let mut end = done(facts);
    if let StepEnd::Done(StepReport { place, .. }) = &mut end {
        *place = found;
    }
    Ok(end)
}

/// The mark was passed: what is looked for is behind the end.
fn knows(walk: &Walk, mark: &str) -> bool {
    walk.last.as_ref().is_some_and(|(last, _)| last == mark)
}

/// The start of one `SHOW BINLOG EVENTS` query.
#[derive(Debug, PartialEq)]
struct Page {
    from: u64,
    /// Whether the first event is the last one of the previous page.
    repeats_first: bool,
}

impl Page {
    /// Returns the page that continues after `last`. If the end of that event is not known, the page starts with the event again.
    fn after(last: &Event) -> Self {
        Self { from: last.end.unwrap_or(last.position), repeats_first: last.end.is_none() }
    }
}

/// Through these binlogs, one after the other, to the place or to their end.
async fn through(
    run: &mut Run<'_>,
    files: &[(String, u64)],
    wanted: Option<&(String, u64)>,
    walk: &mut Walk,
) -> Result<Option<Place>, StepEnd> {
    let place = |walk: &Walk, file: &str, position: u64| {
        let (mark, behind) = walk.last.clone()?;
        Some(Place { mark, behind, file: file.to_owned(), position })
    };
    let mut last_file = "";
    for (file, from) in files {
        let mut page = Page { from: *from, repeats_first: false };
        last_file = file;
        loop {
            let sql = format!("SHOW BINLOG EVENTS IN {} FROM {} LIMIT {AT_ONCE}", literal(file), page.from);
            let sets = run.ask(&sql).await?;
            let events: Vec<Event> =
                sets.iter().flat_map(|set| set.rows()).filter_map(|row| Event::read(&row)).collect();
            for event in events.iter().skip(usize::from(page.repeats_first)) {
                if let Step::Found(position) = walk.take(event, wanted) {
                    return Ok(place(walk, file, position));
                }
            }
            match events.last() {
                Some(last) if events.len() == AT_ONCE => page = Page::after(last),
                _ => break,
            }
        }
    }
    let at_end = wanted.is_none() || walk.last.as_ref() == wanted;
    Ok(walk.end.and_then(|end| place(walk, last_file, end)).filter(|_| at_end))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(position: u64, server_id: u32, begins: bool, mark: Option<&str>) -> Event {
        Event { position, end: Some(position + 10), server_id, begins, mark: mark.map(str::to_owned) }
    }

    /// A mark of server 1, then two transactions of its with one of server 2 between them.
    fn log() -> Vec<Event> {
        vec![
            event(100, 1, true, None),
            event(110, 1, false, Some("mark_7")),
            event(120, 1, true, None),
            event(130, 2, true, None),
            event(140, 1, true, None),
        ]
    }

    fn on(own: u32) -> Walk {
        Walk { own, ..Walk::default() }
    }

    #[test]
    fn behind_what_a_third_server_wrote_no_place_is_known() {
        let mut walk = on(3);
        log().iter().for_each(|event| assert!(matches!(walk.take(event, None), Step::On)));
        assert_eq!(walk.last, None);
    }

    #[test]
    fn a_place_is_found_again_where_the_server_itself_has_written_between() {
        let mut walk = on(2);
        log().iter().for_each(|event| assert!(matches!(walk.take(event, None), Step::On)));
        assert_eq!((walk.last.clone(), walk.end), (Some(("mark_7".into(), 2)), Some(150)));
        let at = |behind| {
            let (mut walk, wanted) = (on(2), ("mark_7".to_owned(), behind));
            log().iter().find_map(|event| match walk.take(event, Some(&wanted)) {
                Step::Found(position) => Some(position),
                Step::On => None,
            })
        };
        assert_eq!((at(0), at(1), at(2)), (Some(120), Some(130), None), "the last place is the end");
    }

    fn read(kind: &str, position: &str, end: &str) -> Event {
        let columns = ["Event_type", "Pos", "End_log_pos", "Server_id", "Info"].map(str::to_owned);
        let row = [kind, position, end, "1", ""].map(|value| Some(value.to_owned()));
        let answer = crate::session::ResultSet::new(columns.into(), vec![row.into()]);
        Event::read(&answer.first().unwrap()).unwrap()
    }

    #[test]
    fn paging_advances_past_an_event_without_an_end_position() {
        assert_eq!(Page::after(&read("Write_rows_v1", "900", "0")), Page { from: 900, repeats_first: true });
        assert_eq!(Page::after(&read("Xid", "900", "931")), Page { from: 931, repeats_first: false });
    }

    #[test]
    fn a_tagged_gtid_begins_a_transaction() {
        assert!(read("Gtid_tagged_log_event", "900", "980").begins);
        assert!(!read("Gtid_list", "256", "285").begins);
    }

    #[test]
    fn marks_of_others_are_known() {
        assert_eq!(marked("use `quorate`; DROP VIEW IF EXISTS `quorate`.`mark_17`"), Some("mark_17".into()));
        let theirs = "drop view if exists `meta`.`_pseudo_gtid_hint__asc:5:6`";
        assert_eq!(marked(theirs), Some("_pseudo_gtid_hint__asc:5:6".into()));
        let automatic = "drop view if exists `_pseudo_gtid_`.`_asc:5a64a70e:00000001:c7b8`";
        assert_eq!(marked(automatic), Some("_asc:5a64a70e:00000001:c7b8".into()), "not by its schema");
    }

    #[test]
    fn what_may_be_written_twice_is_no_mark() {
        for statement in [
            "BEGIN",
            "use `shop`; UPDATE mail SET `mark_read`=1",
            "DROP VIEW IF EXISTS `shop`.`mark_sheet`",
            "drop view if exists `meta`.`_pseudo_gtid_view`",
            "INSERT INTO notes VALUES ('DROP VIEW IF EXISTS quorate.`mark_1`')",
        ] {
            assert_eq!(marked(statement), None, "{statement}");
        }
    }
}
